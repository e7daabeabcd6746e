//! What was checked, and the verdict. What could not be observed is never healthy.
//!
//! A check fails if one of the findings belongs to it. Otherwise it passes only with [`Evidence`]: if
//! one member's metrics cannot be read, Disks is reported as not checked, with that reason.

use etcd_operator_types::Bytes;
use strum::{Display, VariantArray};

use super::evidence::{Evidence, Missing};
use super::{
    Answer, Disk, Facts, Fault, Finding, Listing, Member, Node, Problem, Severity, data, identity,
};
use crate::EtcdHealth;

const ELSEWHERE: &str = "run this command as root on a machine of etcd";
const NO_MEMBER: &str = "no member is listed";

/// The subjects of a diagnosis. The names are part of `doctor -o json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display, VariantArray)]
#[allow(missing_docs, reason = "the manual documents them")]
pub enum Check {
    OneCluster,
    Quorum,
    SameData,
    Members,
    Files,
    Space,
    Disks,
    Network,
    Clocks,
    Certificates,
    Machine,
    Version,
    Backup,
}

/// How a check has ended.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Outcome {
    /// This was observed, and there is no finding.
    Passed(Evidence),
    /// There is a finding.
    Failed,
    /// Evidence is missing, for this reason.
    NotChecked(String),
}

/// The result of a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Verdict {
    /// The members are one cluster with a quorum and the same data, and there is only advice.
    Healthy,
    /// There is a finding other than advice.
    Unhealthy,
    /// There is at most advice, but `OneCluster`, `Quorum` or `SameData` could not be checked.
    Unknown,
}

impl Verdict {
    /// The verdict that follows from these checks and findings.
    #[must_use]
    pub fn of(checks: &[(Check, Outcome)], findings: &[Finding]) -> Self {
        if findings.iter().any(|finding| finding.severity != Severity::Advice) {
            return Self::Unhealthy;
        }
        let mut essential = checks.iter().filter(|(check, _)| check.is_essential());
        let have_passed = essential.all(|(_, outcome)| matches!(outcome, Outcome::Passed(_)));
        if have_passed { Self::Healthy } else { Self::Unknown }
    }
}

/// The outcome of every check.
#[must_use]
pub fn checks(facts: &Facts, findings: &[Finding]) -> Vec<(Check, Outcome)> {
    // Damage that keeps etcd from running is part of the finding NotRunning.
    let mut faults = facts.node.iter().flat_map(|node| &node.faults);
    let is_damaged = faults.any(|fault| matches!(fault, Fault::Damaged(_)));
    let failed = findings.iter().map(|finding| check_of(finding.problem));
    let failed = Vec::from_iter(failed.chain(is_damaged.then_some(Check::Files)));
    let outcome = |check: Check| {
        if failed.contains(&check) {
            Outcome::Failed
        } else {
            check.evidence(facts).map_or_else(Outcome::NotChecked, Outcome::Passed)
        }
    };
    Check::VARIANTS.iter().map(|check| (*check, outcome(*check))).collect()
}

fn check_of(problem: Problem) -> Check {
    match problem {
        Problem::Split => Check::OneCluster,
        Problem::QuorumLost | Problem::Unreachable => Check::Quorum,
        Problem::DataDiffers | Problem::Corrupt => Check::SameData,
        Problem::NotRunning
        | Problem::MemberDown
        | Problem::MemberNeverStarted
        | Problem::MemberLags
        | Problem::FrequentElections => Check::Members,
        Problem::DataDamaged => Check::Files,
        Problem::NoSpace | Problem::NearQuota | Problem::UnusedPages => Check::Space,
        Problem::SlowDisk => Check::Disks,
        Problem::WrongPeerUrl | Problem::WrongClientUrl | Problem::SlowLink => Check::Network,
        Problem::ClockSkew => Check::Clocks,
        Problem::CertificateExpires => Check::Certificates,
        Problem::DiskFull
        | Problem::DiskReadOnly
        | Problem::ApiServerNotRunning
        | Problem::KubeletCannotConnect
        | Problem::InvalidConfiguration
        | Problem::ApiServerCannotConnect
        | Problem::DuplicateManifest
        | Problem::RepairUnfinished => Check::Machine,
        Problem::KnownBug => Check::Version,
        Problem::NoBackup => Check::Backup,
    }
}

impl Check {
    /// Whether this check must pass for the verdict `Healthy`.
    #[must_use]
    pub fn is_essential(self) -> bool {
        matches!(self, Self::OneCluster | Self::Quorum | Self::SameData)
    }

    fn evidence(self, facts: &Facts) -> Result<Evidence, Missing> {
        if facts.node.as_ref().is_some_and(|node| node.stray.is_some()) {
            return Err("another etcd runs in the place of the configured one".into());
        }
        match self {
            Self::OneCluster => quorum(facts).and_then(|_| identity::evidence(facts)),
            Self::Quorum => quorum(facts),
            Self::SameData => same_data(facts),
            Self::Members => members(facts),
            Self::Files => files(facts),
            Self::Space => space(facts),
            Self::Disks => disks(facts),
            Self::Network => network(facts),
            Self::Clocks => clocks(facts),
            Self::Certificates => certificates(facts),
            Self::Machine => machine(facts),
            Self::Version => versions(facts),
            Self::Backup => backup(facts),
        }
    }
}

fn quorum(facts: &Facts) -> Result<Evidence, Missing> {
    match &facts.listing {
        Listing::Linearizable => Evidence::of_each(&facts.members, NO_MEMBER, |member| {
            Ok(format!("a linearizable read lists {}", facts.name(member.listed.id)))
        }),
        Listing::Denied(why) => Err(format!(
            "this command has no access to etcd ({why}); give it credentials with --cacert, --cert \
             and --key, or --user"
        )),
        Listing::Failed(why) if facts.members.is_empty() && facts.node.is_none() => Err(format!(
            "no member responds ({why}); check the endpoints, or run this command on a machine of etcd"
        )),
        Listing::Failed(_) if facts.members.is_empty() => {
            node_with_etcd(facts).and(Err("no member responds".into()))
        }
        Listing::Failed(_) => Err("etcd does not serve".into()),
    }
}

fn same_data(facts: &Facts) -> Result<Evidence, Missing> {
    quorum(facts)?;
    of_each_member(facts, |member, name| data::observation(facts, member, name))
}

fn members(facts: &Facts) -> Result<Evidence, Missing> {
    quorum(facts)?;
    of_each_member(facts, |member, name| match member.listed.health {
        EtcdHealth::Healthy { .. } => Ok(format!("{name} has a leader, and reports no error")),
        EtcdHealth::Unhealthy | EtcdHealth::Unknown => {
            Err(format!("{name} reports: {}", member.error))
        }
    })
}

fn files(facts: &Facts) -> Result<Evidence, Missing> {
    let node = node_with_etcd(facts)?;
    let data_dir = &node.data_dir;
    Evidence::of_each(node.database.clone(), "its database was not read", |read| {
        read.map(|()| format!("the database in {data_dir} was read, and has no damage"))
    })
}

fn space(facts: &Facts) -> Result<Evidence, Missing> {
    of_each_member(facts, |member, name| match facts.space.of(member.listed.id) {
        Some(database) => Ok(format!("the database of {name} has {}", Bytes(database.size))),
        None => Err(format!("no size can be read of {name}")),
    })
}

fn disks(facts: &Facts) -> Result<Evidence, Missing> {
    of_each_member(facts, |member, name| match member.syncs.filter(|syncs| syncs.count > 0) {
        Some(syncs) => Ok(format!("a sync of {name} takes {:.1?} on average", syncs.mean())),
        None => Err(format!("the metrics of {name} can be read only on its own machine")),
    })
}

/// Requires each member to respond at its peer URL, of which a response to clients says nothing.
fn network(facts: &Facts) -> Result<Evidence, Missing> {
    of_each_member(facts, |member, name| {
        let contact = facts.peer(member.listed.id).ok_or(ELSEWHERE)?;
        let url = &contact.url;
        if !matches!(&contact.answer, Answer::Etcd(etcd) if Some(etcd.cluster) == facts.cluster) {
            let why = contact.answer.error().unwrap_or("another cluster responds there");
            return Err(format!("{name} is not confirmed at its peer URL {url}: {why}"));
        }
        let round_trip = member.round_trip.ok_or(format!("no round trip to {name} was timed"))?;
        Ok(format!("{name} responds at {url}, and to clients within {round_trip:.1?}"))
    })
}

fn clocks(facts: &Facts) -> Result<Evidence, Missing> {
    of_each_member(facts, |member, name| match member.clock_offset_ms {
        Some(offset) => Ok(format!("the clock of {name} is about {offset:+} ms from this one")),
        None if facts.members.len() == 1 => Ok(format!("{name} lists no other member")),
        None => Err(format!("no time can be read of {name}")),
    })
}

fn certificates(facts: &Facts) -> Result<Evidence, Missing> {
    if let Some(file) = node_with_etcd(facts)?.unread_certificates.first() {
        return Err(format!("no certificate can be read from {file}"));
    }
    Evidence::of_each(&facts.certificates, "no certificate is configured", |certificate| {
        Ok(format!("{} is valid until {}", certificate.name, certificate.expires))
    })
}

fn machine(facts: &Facts) -> Result<Evidence, Missing> {
    let node = node_with_etcd(facts)?;
    node.disk.as_ref().ok_or(ELSEWHERE)?;
    Evidence::of_each(node.disks(), ELSEWHERE, Disk::observation)
}

fn versions(facts: &Facts) -> Result<Evidence, Missing> {
    of_each_member(facts, |member, name| match &member.version {
        Some(version) => Ok(format!("{name} runs {version}")),
        None => Err(format!("no version can be read of {name}")),
    })
}

fn backup(facts: &Facts) -> Result<Evidence, Missing> {
    let found = facts.has_backup.filter(|has_backup| *has_backup);
    Evidence::of_each(found, "no metrics can be read", |_| {
        Ok("a member has sent a snapshot, or there is an EtcdBackup or a backup's file".into())
    })
}

/// Needs every member to respond. `observe` gets a member and its name.
fn of_each_member(
    facts: &Facts,
    observe: impl Fn(&Member, &str) -> Result<String, Missing>,
) -> Result<Evidence, Missing> {
    let is_silent = |member: &Member| member.listed.health == EtcdHealth::Unknown;
    if facts.members.iter().all(is_silent) {
        // The failed listing explains why none responds.
        quorum(facts)?;
    }
    Evidence::of_each(&facts.members, NO_MEMBER, |member| {
        let name = facts.name(member.listed.id);
        if member.is_silent_but_may_run() {
            Err(format!(
                "{name} may be running, but does not respond here ({}); name a URL that reaches it \
                 with --endpoints, or run this command on its machine",
                member.error
            ))
        } else if is_silent(member) {
            Err(format!("{name} does not respond"))
        } else {
            observe(member, &name)
        }
    })
}

/// This machine, if an etcd was found on it. Otherwise the error says where to look.
fn node_with_etcd(facts: &Facts) -> Result<&Node, Missing> {
    let node = facts.node.as_ref().ok_or(ELSEWHERE)?;
    match node.nodes_in_containers.first() {
        _ if node.has_etcd => Ok(node),
        _ if !facts.members.is_empty() => Err(ELSEWHERE.into()),
        Some(first) => Err(format!(
            "the control plane on this machine is in a node that is a container, as with kind ({}); \
             run this command there: copy this binary with `docker cp etcd-operator \
             {first}:/usr/local/bin/`, and run `docker exec {first} etcd-operator doctor`",
            node.nodes_in_containers.join(", ")
        )),
        None => Err("no etcd runs on this machine; if its container has stopped, find that with \
                     `docker ps -a` and read `docker logs NAME`, or do so with podman. A pod's log is \
                     in /var/log/pods. For an etcd elsewhere, give --endpoints"
            .into()),
    }
}
