//! What is wrong with an etcd, and what can be done about it (see `docs/doctor.md`).
//!
//! `doctor` applies all of these rules, to any etcd. `kubectl etcd status` and `adopt --check` apply
//! those for which they have the facts. An administrator may follow the advice to the letter, so it
//! never removes a member that may be running, and never deletes data.

mod checks;
mod control_plane;
mod data;
mod disks;
mod evidence;
mod facts;
mod faults;
mod identity;
pub(crate) mod members;
pub mod node;
mod quorum;
pub mod repair;
pub(crate) mod space;
mod stray;

use std::fmt;

pub use checks::{Check, Outcome, Verdict, checks};
pub use control_plane::{ApiServerFault, KubeletFault};
pub use disks::{Content, Disk, Mount};
pub use evidence::Evidence;
pub use facts::{
    Answer, Certificate, Contact, Etcd, Facts, Fault, Listing, Member, Node, Process, Role,
    Sampled, Signer, Starter,
};
pub use members::fixed_in;
pub use repair::Repair;
pub use stray::{Instance, Stray};
use strum::{Display, VariantArray};

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What kind of problem it is.
    pub problem: Problem,
    /// How urgent it is.
    pub severity: Severity,
    /// What was observed.
    pub evidence: String,
    /// What the administrator should do.
    pub next: String,
    /// What `doctor --fix` does about it.
    pub repair: Option<Repair>,
}

/// The kinds of findings. The names are part of `doctor -o json`, and `docs/doctor.md` explains
/// each. Causes come before their effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, VariantArray)]
#[allow(missing_docs, reason = "the manual documents them")]
pub enum Problem {
    CertificateExpires,
    DiskFull,
    DiskReadOnly,
    Split,
    NotRunning,
    DataDamaged,
    DataDiffers,
    RepairUnfinished,
    QuorumLost,
    Unreachable,
    ApiServerCannotConnect,
    ApiServerNotRunning,
    KubeletCannotConnect,
    NoSpace,
    Corrupt,
    MemberDown,
    MemberNeverStarted,
    WrongPeerUrl,
    WrongClientUrl,
    MemberLags,
    NearQuota,
    UnusedPages,
    SlowDisk,
    SlowLink,
    FrequentElections,
    ClockSkew,
    InvalidConfiguration,
    DuplicateManifest,
    KnownBug,
    NoBackup,
}

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum Severity {
    /// etcd does not serve, or one more failure will stop it.
    Critical,
    /// It serves, but is degraded or heading for an outage.
    Warning,
    /// It is healthy.
    Advice,
}

impl Finding {
    fn new(
        problem: Problem,
        severity: Severity,
        evidence: String,
        next: impl Into<String>,
    ) -> Self {
        Self { problem, severity, evidence, next: next.into(), repair: None }
    }

    fn with(self, repair: Option<Repair>) -> Self {
        Self { repair, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.evidence, self.next)
    }
}

/// The advice for what the operator handles in a cluster that it runs.
const LEFT_TO_OPERATOR: &str =
    "the operator runs this cluster and handles this; see `kubectl etcd status`";

/// The operator corrects a peer URL only once it reaches the member, which may take new certificates.
const AFTER_ADDRESS_CHANGE: &str = "see `kubectl etcd status`; if the node's address has changed, \
                                    follow docs/runbooks/addresses-changed.md";

/// The flags of the command stay the same, so that the repair is of the same etcd.
const FIX: &str = "run this command again with `--fix`";
const QUORUM_LOST: &str = "docs/runbooks/quorum-lost.md";
const MANUAL: &str = "docs/doctor.md";

/// All findings, the most urgent first.
#[must_use]
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    // Any other advice, and every repair, would be for the wrong etcd.
    if let Some(stray) = facts.node.as_ref().and_then(|node| node.stray.as_ref()) {
        return vec![stray.finding()];
    }
    let rules = [
        disks::findings,
        control_plane::findings,
        node::findings,
        faults::findings,
        identity::findings,
        data::findings,
        members::findings,
        space::findings,
    ];
    let mut all = Vec::from_iter(rules.iter().flat_map(|rule| rule(facts)));
    let has = |problems: &[Problem]| all.iter().any(|finding| problems.contains(&finding.problem));
    // A compaction or a defragmentation destroys what a salvage or a comparison needs.
    let is_in_doubt = has(&[Problem::DataDamaged, Problem::DataDiffers]);
    let is_split = has(&[Problem::Split]);
    for finding in &mut all {
        let obstacle = match finding.repair {
            None | Some(Repair::Salvage) => continue,
            Some(Repair::UpdatePeerUrl { .. }) if facts.is_managed => AFTER_ADDRESS_CHANGE,
            Some(_) if facts.is_managed => LEFT_TO_OPERATOR,
            // Nothing can be changed, nor is it known what would be safe.
            Some(_) if facts.listing != Listing::Linearizable => {
                "run this command again once there is a quorum"
            }
            Some(Repair::Remove { .. }) => continue,
            Some(_) if is_in_doubt => "run this command again once the data is sound",
            // The cure of a split needs this: no member can join one that is listed at a wrong URL.
            Some(Repair::UpdatePeerUrl { .. }) => continue,
            Some(_) if is_split => "run this command again once the members are one cluster",
            Some(_) => continue,
        };
        (finding.next, finding.repair) = (obstacle.into(), None);
    }
    all.sort_by_key(|finding| (finding.severity, finding.problem));
    all
}

#[cfg(test)]
mod tests;
