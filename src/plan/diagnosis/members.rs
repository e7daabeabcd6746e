//! The findings about the quorum and the members.

use std::time::Duration;

use etcd_operator_types::{EtcdVersion, MemberId, Syncs, quorum_of};

use super::Severity::{Advice, Critical, Warning};
use super::{Facts, Finding, Listing, Member, Problem, Repair};
use crate::base::quorum::{is_healthy, leaves_a_quorum};
use crate::base::{leads, removal_command};
use crate::maintenance::leader::is_only_slow_voter;
use crate::{EtcdHealth, ListedMember, Tolerance};

/// Half of etcd's default heartbeat interval. A write needs a round trip to a quorum.
const SLOW_LINK: Duration = Duration::from_millis(50);
/// A rolling restart of five members takes fewer.
const FREQUENT_ELECTIONS: u64 = 6;
/// etcd warns of one second, and each of two readings may be half a second off.
const CLOCK_SKEW_MS: i64 = 2000;
/// The first patch releases in which a watch that changes members cannot go backwards (etcd#20221),
/// and a defragmentation cannot corrupt a member that receives a snapshot (etcd#20271).
const FIXED_VERSIONS: [EtcdVersion; 2] = [EtcdVersion::new(3, 5, 23), EtcdVersion::new(3, 6, 5)];

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let listed = facts.listed();
    let mut all = Vec::from_iter(quorum(facts, &listed));
    for member in &facts.members {
        if facts.listing == Listing::Linearizable {
            all.extend(absent(facts, member, &listed).or_else(|| lags(member)));
        }
        all.extend(peer_url(facts, member));
        all.extend(slow_disk(member, &listed));
        all.extend(slow_link(facts, member));
    }
    all.extend([elections(facts), clock_skew(facts), known_bug(facts)].into_iter().flatten());
    all
}

fn quorum(facts: &Facts, listed: &[ListedMember]) -> Option<Finding> {
    let unreachable =
        |evidence, next| Some(Finding::new(Problem::Unreachable, Critical, evidence, next));
    let why = match &facts.listing {
        Listing::Linearizable => return None,
        Listing::Failed(why) => why,
        Listing::Denied(why) => {
            let next = "renew any certificate that has expired, or give other credentials with \
                        --cacert, --cert and --key, or --user";
            return unreachable(format!("the health of etcd is unknown: {why}"), next);
        }
    };
    let voters = Vec::from_iter(facts.members.iter().filter(|it| !it.listed.is_learner));
    if voters.len() <= 1 && facts.node.as_ref().is_some_and(|node| !node.faults.is_empty()) {
        return None;
    }
    if voters.is_empty() {
        let next = "check the endpoints, or run this command on a machine of etcd";
        return unreachable(format!("no member responds: {why}"), next);
    }
    if Tolerance::of(listed) >= Tolerance(0) {
        let next = "look for an overloaded or stalled leader in its log, and run this again";
        return unreachable(format!("a quorum has a leader, but reads fail: {why}"), next);
    }
    let silent = voters.iter().filter(|it| it.listed.health == EtcdHealth::Unknown);
    let silent = Vec::from_iter(silent.map(|it| facts.name(it.listed.id)));
    let (count, needed) = (voters.len(), quorum_of(voters.len()));
    let evidence =
        format!("{} of {count} voters respond, and a quorum is {needed}", count - silent.len());
    let page = if facts.is_managed { "runbooks/quorum-lost.md" } else { "doctor.md#a-lost-quorum" };
    let next = if count - silent.len() >= needed {
        "they cannot elect a leader; check the network, the firewall and the certificates between \
         their peer URLs"
            .to_owned()
    } else {
        format!(
            "start etcd on {}; this command says there why it does not run. Remove no member and \
             no data. If the machines are gone for good, see docs/{page}",
            silent.join(" or ")
        )
    };
    Some(Finding::new(Problem::QuorumLost, Critical, evidence, next))
}

/// A member that takes no part in a cluster that has a quorum.
fn absent(facts: &Facts, member: &Member, all: &[ListedMember]) -> Option<Finding> {
    let (listed, error) = (&member.listed, &member.error);
    let (id, name) = (listed.id, facts.name(listed.id));
    if is_healthy(listed) || facts.corrupt.contains(&id) && listed.health != EtcdHealth::Unknown {
        return None;
    }
    if listed.health == EtcdHealth::Unknown && member.is_connected {
        let evidence =
            format!("{name} is connected to its peers, but does not respond here: {error}");
        let next = "run this command on its machine; check its client URL, the firewall, and \
                    whether its disk has stalled";
        return Some(Finding::new(Problem::Unreachable, Warning, evidence, next));
    }
    let (problem, evidence) = match listed.health {
        _ if listed.name.is_empty() => (
            Problem::MemberNeverStarted,
            format!(
                "member {id} ({}) was added, but has never started",
                listed.peer_urls.join(",")
            ),
        ),
        EtcdHealth::Unknown => (Problem::MemberDown, format!("{name} does not respond: {error}")),
        EtcdHealth::Unhealthy | EtcdHealth::Healthy { .. } => {
            (Problem::MemberDown, format!("{name} reports: {error}"))
        }
    };
    let is_removable = may_remove_dead(member, all) && !facts.is_managed;
    let mut next = "run this command on its machine, to see why".to_owned();
    if is_removable {
        next += &format!(". If that is gone for good: `etcd-operator doctor --fix --dead {name}`");
    }
    let is_last = !listed.is_learner && Tolerance::of(all) <= Tolerance(0);
    let finding = Finding::new(problem, if is_last { Critical } else { Warning }, evidence, next);
    let is_declared = is_removable && facts.declared_dead.contains(&id);
    Some(finding.with(is_declared.then_some(Repair::Remove { member: id })))
}

/// Whether nothing is heard of a member, and the others have a quorum without it.
pub(super) fn may_remove_dead(member: &Member, all: &[ListedMember]) -> bool {
    let is_silent = member.listed.health == EtcdHealth::Unknown && !member.is_connected;
    is_silent && !member.is_connection_unknown && leaves_a_quorum(all, member.listed.id)
}

/// The command that removes a member, if that is down and the others keep a quorum.
pub(crate) fn removal(member: &ListedMember, all: &[ListedMember]) -> Option<String> {
    removal_command(all, member.id).filter(|_| !is_healthy(member))
}

fn lags(member: &Member) -> Option<Finding> {
    let (name, entries) = (&member.listed.name, member.overdue_entries);
    (entries > 0).then(|| {
        let evidence =
            format!("{name} has not applied {entries} entries that were committed seconds ago");
        let next = "unless it has just started, check its disk, its CPU and its link to the leader";
        Finding::new(Problem::MemberLags, Warning, evidence, next)
    })
}

fn peer_url(facts: &Facts, member: &Member) -> Option<Finding> {
    let listed = &member.listed;
    let own = facts.node.as_ref().filter(|node| node.member == Some(listed.id));
    if let Some(url) = own.and_then(|node| node.actual_peer_url.as_ref()) {
        // Before 3.5.31 and 3.6.12, the update would make a learner a voter.
        let repair = Repair::UpdatePeerUrl { member: listed.id, url: url.clone() };
        return Some(misaddressed(listed, url).with((!listed.is_learner).then_some(repair)));
    }
    let why = member.peer_error.as_ref().filter(|_| listed.health != EtcdHealth::Unknown)?;
    let urls = listed.peer_urls.join(",");
    let evidence =
        format!("{} responds to clients, but not at its peer URL {urls}: {why}", listed.name);
    let next = "run this command on its machine; if the URL is right, check the firewall";
    Some(Finding::new(Problem::WrongPeerUrl, Warning, evidence, next))
}

/// A member that is configured with `url`, and listed with another.
pub(crate) fn misaddressed(member: &ListedMember, url: &str) -> Finding {
    let (name, id, listed) = (&member.name, member.id, member.peer_urls.join(","));
    let evidence = format!("etcd lists {name} at {listed}, and its configuration says {url}");
    let next = format!("run `etcdctl member update {id} --peer-urls={url}`");
    Finding::new(Problem::WrongPeerUrl, Warning, evidence, next)
}

fn slow_disk(member: &Member, all: &[ListedMember]) -> Option<Finding> {
    let (listed, syncs) = (&member.listed, member.syncs.filter(|_| member.listed.is_slow)?);
    let evidence = format!(
        "{}{} took {} ms on average for its last {} syncs, and more than {} ms for most; etcd \
         needs 10 ms",
        listed.name,
        if leads(listed) { ", the leader," } else { "" },
        syncs.mean().as_millis(),
        syncs.count,
        Syncs::SLOW.as_millis()
    );
    let next = "find what else uses that disk (`iostat -x 1`), or give etcd a faster one";
    let moves = leads(listed) && is_only_slow_voter(listed, all);
    Some(
        Finding::new(Problem::SlowDisk, Warning, evidence, next)
            .with(moves.then_some(Repair::MoveLeader)),
    )
}

/// The nearest member is the measure, so that this machine's own distance does not count.
fn slow_link(facts: &Facts, member: &Member) -> Option<Finding> {
    let nearest =
        facts.members.iter().filter_map(|it| Some((it.round_trip?, &it.listed.name))).min()?;
    let own = member.round_trip.filter(|own| *own > nearest.0 + SLOW_LINK)?;
    let evidence = format!(
        "a round trip to {} takes {} ms, and to {} {} ms",
        member.listed.name,
        own.as_millis(),
        nearest.1,
        nearest.0.as_millis()
    );
    let next = "check the network and that machine's load; for a long distance, raise \
                --heartbeat-interval and --election-timeout on all members";
    Some(Finding::new(Problem::SlowLink, Warning, evidence, next))
}

fn elections(facts: &Facts) -> Option<Finding> {
    let most = facts.members.iter().max_by_key(|member| member.elections_per_hour)?;
    (most.elections_per_hour >= FREQUENT_ELECTIONS).then(|| {
        let (name, count) = (&most.listed.name, most.elections_per_hour);
        let evidence = format!("{name} has seen the leader change {count} times in an hour");
        let next =
            "look for a slow disk, a member that is short of CPU or restarts, and packet loss";
        Finding::new(Problem::FrequentElections, Warning, evidence, next)
    })
}

fn clock_skew(facts: &Facts) -> Option<Finding> {
    let clocks = facts.members.iter().filter_map(|it| Some((it.clock_offset_ms?, &it.listed.name)));
    let ((early, behind), (late, ahead)) = (clocks.clone().min()?, clocks.max()?);
    (late - early > CLOCK_SKEW_MS).then(|| {
        let seconds = (late - early + 500) / 1000;
        let evidence = format!("the clock of {ahead} is {seconds} s ahead of that of {behind}");
        let next = "check the time service on both (`timedatectl`, `chronyc tracking`)";
        Finding::new(Problem::ClockSkew, Warning, evidence, next)
    })
}

/// The next release without a known bug that can corrupt a member, if this one has such a bug.
#[must_use]
pub fn fixed_in(version: &EtcdVersion) -> Option<EtcdVersion> {
    let next = FIXED_VERSIONS.into_iter().find(|fixed| fixed.minor() >= version.minor());
    next.filter(|fixed| version < fixed)
}

fn known_bug(facts: &Facts) -> Option<Finding> {
    let versions = facts.members.iter().filter_map(|member| member.version.as_ref());
    let (runs, fixed) = versions.filter_map(|runs| Some((runs, fixed_in(runs)?))).min()?;
    // A member of these may silently skip a write after a crash (etcd#13766).
    let loses_writes = (EtcdVersion::new(3, 5, 0)..EtcdVersion::new(3, 5, 3)).contains(runs);
    let (severity, what) = match loses_writes {
        true => (Warning, "can lose writes on a member that crashes"),
        false => (Advice, "has known bugs that can corrupt a member or a watch"),
    };
    let next =
        format!("take a backup, and upgrade to {fixed} or later, one minor version at a time");
    Some(Finding::new(Problem::KnownBug, severity, format!("etcd {runs} {what}"), next))
}

/// Why a member that the administrator has declared dead is not removed.
pub(super) fn not_dead(facts: &Facts, id: MemberId) -> Option<String> {
    let member = facts.members.iter().find(|member| member.listed.id == id)?;
    let why = match member.listed.health {
        _ if facts.listing != Listing::Linearizable => "the cluster has no quorum",
        _ if may_remove_dead(member, &facts.listed()) => return None,
        EtcdHealth::Healthy { .. } | EtcdHealth::Unhealthy => "it responds",
        EtcdHealth::Unknown if member.is_connected => "its peers are connected to it",
        EtcdHealth::Unknown if member.is_connection_unknown => {
            "its peers may be connected to it; run this command on the machine of one of them"
        }
        EtcdHealth::Unknown => "the members that respond would have no quorum without it",
    };
    Some(format!("{} is not removed, because {why}", facts.name(id)))
}
