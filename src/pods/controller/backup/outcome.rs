//! What a run has produced or why it has failed, and the reason and the message that say so.

use std::fmt;

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::{BackupReason, Copy, Recording};
use etcd_operator_api::member::BackupReport;
use etcd_operator_backup::FailureReason;
use etcd_operator_types::NodeName;
use strum::Display;

use super::ready;
use crate::stores::StoreError;
use crate::uploads::UploadResult;

/// The longest message in a status or an Event.
const MESSAGE_CHARS: usize = 1024;

/// Any reason in the status, by its origin.
#[derive(Clone, Debug, Display)]
pub(super) enum Reason {
    #[strum(to_string = "{0}")]
    Controller(BackupReason),
    #[strum(to_string = "{0}")]
    Upload(FailureReason),
    /// This is text, because a newer agent may know further reasons.
    #[strum(to_string = "{0}")]
    Agent(String),
}

/// What a run has produced.
pub(super) struct Outcome {
    pub(super) copies: Vec<Copy>,
    pub(super) failures: Vec<Failure>,
}

impl Outcome {
    pub(super) fn of_upload(result: UploadResult) -> Self {
        match result {
            Ok(copy) => Self { copies: vec![*copy], failures: Vec::new() },
            Err(error) => Failure::from(&*error).into(),
        }
    }

    /// Whether the run took no backup, and found a member unavailable or no member to ask.
    pub(super) fn has_missed_etcd(&self) -> bool {
        let is_unavailable = |failure: &Failure| match &failure.reason {
            Reason::Controller(reason) => *reason == BackupReason::NoHealthyMember,
            Reason::Upload(reason) => *reason == FailureReason::SourceUnavailable,
            Reason::Agent(reason) => reason == <&str>::from(FailureReason::SourceUnavailable),
        };
        self.copies.is_empty()
            && (self.failures.is_empty() || self.failures.iter().any(is_unavailable))
    }
}

/// When a run is repeated if it has taken no backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    /// The run counts as a failure.
    AfterBackoff,
    /// The operator itself was restarting etcd, so the run does not count.
    Soon,
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        Self { copies: Vec::new(), failures: vec![failure] }
    }
}

/// Why a run, or one of its nodes, took no backup.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    node: Option<NodeName>,
    pub(super) reason: Reason,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(reason: BackupReason, message: String) -> Self {
        Self { node: None, reason: Reason::Controller(reason), message }
    }

    pub(super) fn no_cluster(backup: &EtcdBackup) -> Self {
        let name = &backup.spec.cluster_name;
        let message = format!("spec.clusterName: EtcdCluster {name} not found in this namespace");
        Self::new(BackupReason::ClusterNotFound, message)
    }

    pub(super) fn only_external() -> Self {
        let message = "spec.clusterName: this installation runs no EtcdClusters; create an \
                       EtcdBackup with spec.etcdEndpoints instead";
        Self::new(BackupReason::ClusterNotFound, message.to_owned())
    }

    pub(super) fn encryption_of_cluster(cluster: &str) -> Self {
        let message = format!(
            "spec.encryption: allowed only with an object store; to encrypt the backups on nodes, \
             set spec.backupEncryption of EtcdCluster {cluster}"
        );
        Self::new(BackupReason::SourceInvalid, message)
    }

    pub(super) fn unavailable(message: String) -> Self {
        Self { node: None, reason: Reason::Upload(FailureReason::SourceUnavailable), message }
    }

    /// The report of a copy that is not being recorded because of this failure.
    pub(super) fn stopped(&self, last: Recording) -> Recording {
        Recording { reason: self.reason.to_string(), message: truncate(&self.message), ..last }
    }

    pub(super) fn no_healthy_member(backup: &EtcdBackup) -> Self {
        let name = &backup.spec.cluster_name;
        let message =
            format!("EtcdCluster {name} has no healthy voting member; see its status.memberStates");
        Self::new(BackupReason::NoHealthyMember, message)
    }

    pub(super) fn agent_silent(node: NodeName) -> Self {
        let message = "the agent did not respond in time; check that it is running and that the \
                       node still has a member";
        Self { node: Some(node), ..Self::new(BackupReason::AgentSilent, message.to_owned()) }
    }

    pub(super) fn reported(node: NodeName, report: &BackupReport) -> Self {
        Self {
            node: Some(node),
            reason: Reason::Agent(report.reason.clone()),
            message: report.message.clone(),
        }
    }
}

impl From<&StoreError> for Failure {
    fn from(error: &StoreError) -> Self {
        Self { node: None, reason: Reason::Upload(error.reason()), message: error.to_string() }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::from(&error)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{node}: {}: {}", self.reason, self.message),
            None => f.write_str(&self.message),
        }
    }
}

pub(super) fn describe_success(
    newest: &Copy,
    outcome: &Outcome,
    requested_copies: usize,
) -> (Reason, String) {
    let place = |copy: &Copy| {
        if copy.node.is_empty() { copy.taken.path.clone() } else { copy.node.clone() }
    };
    let places: Vec<String> = outcome.copies.iter().map(place).collect();
    let mut message = format!("revision {} on {}", newest.taken.revision, places.join(", "));
    if newest.is_unencrypted_in_bucket() {
        message = format!("{message}; {}", ready::UNENCRYPTED);
    }
    for copy in outcome.copies.iter().filter(|copy| !copy.taken.prune_error.is_empty()) {
        let (place, error) = (place(copy), &copy.taken.prune_error);
        message = format!("{message}; failed to delete older backups from {place}: {error}");
    }
    if !newest.taken.ambiguity.is_empty() {
        message = format!("{message}; {}", newest.taken.ambiguity);
    }
    if places.len() >= requested_copies {
        return (Reason::Controller(BackupReason::Verified), message);
    }
    let cause = match outcome.failures.as_slice() {
        [] => "no other healthy member".to_owned(),
        failures => join(failures),
    };
    let message = format!("{message}; {requested_copies} copies were requested: {cause}");
    (Reason::Controller(BackupReason::FewerCopies), message)
}

pub(super) fn describe_failure(backup: &EtcdBackup, failures: &[Failure]) -> (Reason, String) {
    let Some(first) = failures.first() else {
        let Failure { reason, message, .. } = Failure::no_healthy_member(backup);
        return (reason, message);
    };
    (first.reason.clone(), join(failures))
}

fn join(failures: &[Failure]) -> String {
    failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

pub(super) fn truncate(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_of_the_source_can_be_blamed_on_a_restart_of_etcd() {
        let reported = |reason: FailureReason| {
            let failure = Failure::unavailable(String::new());
            Outcome::from(Failure { reason: Reason::Agent(reason.to_string()), ..failure })
        };
        assert!(reported(FailureReason::SourceUnavailable).has_missed_etcd());
        assert!(Outcome::from(Failure::unavailable(String::new())).has_missed_etcd());
        assert!(Outcome { copies: Vec::new(), failures: Vec::new() }.has_missed_etcd());
        assert!(!reported(FailureReason::NoRoom).has_missed_etcd());
        assert!(!reported(FailureReason::StoreDenied).has_missed_etcd());
    }
}
