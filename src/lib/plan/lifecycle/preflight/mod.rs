//! The checks before anything is changed: of the cluster's objects, of boot etcd, and of each node
//! by its agent.

mod boot;
mod cluster;

use std::time::Duration;

pub use boot::{ApiServerClient, BootEtcd, BootProcess, BootStatus};
pub use cluster::{ClusterFacts, EligibleNode};
use etcd_operator_types::Timestamp;

use crate::{HoldReason, Persistence, Preflight};

/// How far a node's clock may be from the controller's. etcd itself warns at 1 s, and a
/// certificate is valid from a day before it was signed.
const CLOCK_SKEW: Duration = Duration::from_secs(10);
/// How long an agent may take before it is reported as silent.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How soon failed checks are repeated, because their cause may have been fixed.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// The agents' checks that judge a configuration. The others measure what can change by itself.
const CONFIGURATION_CHECKS: [&str; 3] = ["BootData", "Image", "StaticPodPath"];

/// Everything that the checks judge.
#[derive(Clone, Debug)]
pub struct Checks<'a> {
    /// The time of the observation.
    pub now: Timestamp,
    /// The cluster's objects.
    pub cluster: ClusterFacts<'a>,
    /// Boot etcd, if it responds.
    pub boot: Option<BootEtcd<'a>>,
    /// What the agent on boot etcd's node has found, unless a command stops boot etcd.
    pub boot_process: Option<BootProcess<'a>>,
    /// When this controller last asked the agents.
    pub requested_at: Option<Timestamp>,
    /// What failed in the run that is being repeated.
    pub previous_failure: Option<Preflight>,
    /// The agents on boot etcd's node and on the eligible nodes that are Ready.
    pub agents: Vec<Agent<'a>>,
}

/// One agent's part in the current run.
#[derive(Clone, Debug)]
pub struct Agent<'a> {
    /// Its node.
    pub node: &'a str,
    /// Whether the request has reached its EtcdMember.
    pub is_asked: bool,
    /// The time on its node when it ran the checks, if it has.
    pub clock: Option<Timestamp>,
    /// The checks that failed.
    pub failed_checks: Vec<FailedCheck<'a>>,
    /// The problem that it has reported since it was asked.
    pub problem: Option<String>,
}

/// A check that has failed on a node.
#[derive(Clone, Copy, Debug)]
pub struct FailedCheck<'a> {
    /// Its name, such as `Disk`.
    pub name: &'a str,
    /// The cause and the remedy.
    pub message: &'a str,
}

impl Checks<'_> {
    /// Decides the state of the checks.
    #[must_use]
    pub fn judge(&self) -> Preflight {
        if let Some(failure) = self.cluster.failure().or_else(|| self.boot.as_ref()?.failure()) {
            return failure;
        }
        let Some(requested_at) = self.requested_at else { return Preflight::NotRun };
        // A repeated run changes nothing until all agents have answered.
        let previous = self.previous_failure.clone();
        if !self.agents.iter().all(|agent| agent.is_asked) {
            return previous.unwrap_or(Preflight::NotRun);
        }
        let failures =
            sorted(self.agents.iter().flat_map(|agent| agent.failures(requested_at, self.now)));
        if !failures.is_empty() {
            let message = failures.join("; ");
            if self.agents.iter().any(Agent::is_misconfigured) {
                return permanent_failure(HoldReason::PreflightFailed, message);
            }
            return failed(message);
        }
        let silent = self.agents.iter().filter(|agent| agent.clock.is_none());
        let missing = sorted(silent.map(|agent| agent.node.to_owned())).join(", ");
        if missing.is_empty() {
            return self
                .boot_process
                .and_then(|process| process.failure())
                .unwrap_or(Preflight::Passed);
        }
        if self.now.since(requested_at) > AGENT_TIMEOUT {
            let namespace = self.cluster.namespace;
            return failed(format!(
                "the agent on {missing} does not respond; check its pod (kubectl -n {namespace} \
                 get pods -l app.kubernetes.io/component=agent -o wide)"
            ));
        }
        previous.unwrap_or(Preflight::Pending { missing })
    }
}

impl Agent<'_> {
    fn is_misconfigured(&self) -> bool {
        self.failed_checks.iter().any(|check| CONFIGURATION_CHECKS.contains(&check.name))
    }

    fn failures(&self, requested_at: Timestamp, now: Timestamp) -> Vec<String> {
        let plausible = requested_at - CLOCK_SKEW..=now + CLOCK_SKEW;
        let clock = self.clock.filter(|clock| !plausible.contains(clock)).map(|clock| {
            let seconds = clock.since(now).max(now.since(clock)).as_secs();
            format!(
                "Clock: its clock differs from the controller's by {seconds} s; set up time \
                 synchronisation (chrony)"
            )
        });
        let checks =
            self.failed_checks.iter().map(|check| format!("{}: {}", check.name, check.message));
        let all = checks.chain(clock).chain(self.problem.clone());
        all.map(|why| format!("{}: {why}", self.node)).collect()
    }
}

/// A node appears twice if it also runs boot etcd.
fn sorted(texts: impl Iterator<Item = String>) -> Vec<String> {
    texts.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

fn failed(message: impl Into<String>) -> Preflight {
    failure(HoldReason::PreflightFailed, message.into())
}

fn failure(reason: HoldReason, message: String) -> Preflight {
    Preflight::Failed { reason, message, persistence: Persistence::of(reason) }
}

/// A failure with a permanent cause, for a reason that also has transient ones.
fn permanent_failure(reason: HoldReason, message: String) -> Preflight {
    Preflight::Failed { reason, message, persistence: Persistence::Permanent }
}

/// Whether it is time to ask the agents again after this result.
#[must_use]
pub fn repeats(result: &Preflight, requested_at: Timestamp, now: Timestamp) -> bool {
    matches!(result, Preflight::Failed { reason: HoldReason::PreflightFailed, .. })
        && now.since(requested_at) > REPEAT_AFTER
}

/// The disk space that a member needs, in bytes: the database, a snapshot of it that is being
/// received, and some 64 MB segments of the write-ahead log.
#[must_use]
pub fn space_for(database: i64) -> i64 {
    database.saturating_mul(2).saturating_add(256 << 20)
}

#[cfg(test)]
mod tests;
