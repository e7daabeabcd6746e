//! When the command exits, and with which outcome.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::EtcdClusterStatus;
use etcd_operator_api::condition::{ConditionReason, ConditionType, is_true};
use etcd_operator_client::clock;
use etcd_operator_command::output::with_detail;
use etcd_operator_command::progress::BlockTimer;
use etcd_operator_types::{HoldReason, PivotPhase};

use super::stage::Goal;
use crate::boot_stopper::is_boot_removed;

/// The outcome of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Boot etcd is removed. With --abort it is the only member again; with --check all checks
    /// passed.
    Done { what: &'static str },
    /// The pivot is blocked.
    Blocked { reason: String, next_step: String },
    /// Boot etcd is still a member. `waiting_for` is the last status.
    TimedOutBootMember { waiting_for: String },
    /// Boot etcd was stopped, and the remaining steps have not finished.
    TimedOutBootStopped { waiting_for: String },
    /// The removal could not be paused: boot etcd may be removed at any time, or be gone already.
    TimedOutUnknown { why: String, waiting_for: String },
    /// The API or the operator rejected the request.
    Refused { why: String },
    /// The command received a signal.
    Interrupted,
}

impl Outcome {
    pub(super) fn exit_code(&self) -> u8 {
        self.describe().0
    }

    /// The last status, if this is a timeout.
    pub(super) fn waiting_for(&mut self) -> Option<&mut String> {
        match self {
            Self::TimedOutBootMember { waiting_for }
            | Self::TimedOutBootStopped { waiting_for }
            | Self::TimedOutUnknown { waiting_for, .. } => Some(waiting_for),
            Self::Done { .. } | Self::Blocked { .. } | Self::Refused { .. } | Self::Interrupted => {
                None
            }
        }
    }

    /// The exit code, the name in JSON, and the words in the last line of text.
    pub(super) fn describe(&self) -> (u8, &'static str, &'static str) {
        match self {
            Self::Done { .. } => (0, "done", "complete in"),
            Self::TimedOutUnknown { .. } => (1, "timedOutUnknown", "timed out after"),
            Self::Blocked { .. } => (3, "held", "blocked after"),
            Self::TimedOutBootMember { .. } => (4, "timedOut", "timed out after"),
            Self::TimedOutBootStopped { .. } => (5, "timedOutBootStopped", "timed out after"),
            Self::Refused { .. } => (6, "refused", "refused after"),
            // A shell reports this code after SIGINT.
            Self::Interrupted => (130, "interrupted", "interrupted after"),
        }
    }
}

/// Decides from successive statuses whether there is an outcome.
pub(super) struct OutcomeTracker {
    goal: Goal,
    generation: i64,
    block: BlockTimer,
    boot_stopped: bool,
    waiting_for: String,
}

impl OutcomeTracker {
    pub(super) fn new(goal: Goal, generation: i64) -> Self {
        let waiting_for =
            "the controller has not reconciled the EtcdCluster; see `kubectl etcd status`"
                .to_owned();
        Self { goal, generation, block: BlockTimer::default(), boot_stopped: false, waiting_for }
    }

    pub(super) fn observe(&mut self, cluster: &EtcdCluster) -> Option<Outcome> {
        let status = cluster.status.clone().unwrap_or_default();
        if status.observed_generation < self.generation {
            return None;
        }
        if status.reason == <&str>::from(ConditionReason::WrongNamespace) {
            return Some(Outcome::Refused { why: status.message });
        }
        let phase = status.pivot.as_ref().map(|pivot| pivot.phase.as_str()).unwrap_or_default();
        let detail = if status.message.is_empty() { &status.reason } else { &status.message };
        self.boot_stopped = is_boot_stopped(cluster);
        self.waiting_for = with_detail(phase, detail);
        self.finished(cluster, &status).or_else(|| {
            let is_blocked = self.block.observe(&status.reason, clock::instant(), grace_period);
            is_blocked
                .then_some(Outcome::Blocked { reason: status.reason, next_step: status.message })
        })
    }

    /// The outcome, if the pivot has reached a final phase for this command's goal.
    fn finished(&self, cluster: &EtcdCluster, status: &EtcdClusterStatus) -> Option<Outcome> {
        let hosted = cluster.spec.self_hosted.as_ref();
        let boot =
            hosted.map(|hosted| hosted.boot_member_client_endpoint.clone()).unwrap_or_default();
        let what = match status.pivot.as_ref()?.phase()? {
            PivotPhase::PreflightPassed if self.goal == Goal::Check => {
                "all checks passed; nothing was changed"
            }
            PivotPhase::Aborted if self.goal == Goal::Abort => "boot etcd is the only member again",
            PivotPhase::Complete if self.goal == Goal::Abort => {
                let why = "boot etcd has already been removed, so the pivot cannot be aborted";
                return Some(Outcome::Refused { why: why.into() });
            }
            // The phase is not enough: boot etcd must be gone from the member list and the
            // endpoints, and all members must be ready.
            PivotPhase::Complete
                if is_true(&status.conditions, ConditionType::Ready)
                    && is_boot_removed(cluster)
                    && !status.endpoints.contains(&boot) =>
            {
                "boot etcd is removed and all members are healthy"
            }
            PivotPhase::BootKept
                if hosted.is_some_and(|hosted| hosted.skip_boot_member_removal) =>
            {
                "all members have joined; boot etcd stays a member because \
                 spec.selfHosted.skipBootMemberRemoval is set"
            }
            _ => return None,
        };
        Some(Outcome::Done { what })
    }

    /// The outcome after the timeout.
    pub(super) fn timed_out(self) -> Outcome {
        let waiting_for = self.waiting_for;
        if self.boot_stopped {
            Outcome::TimedOutBootStopped { waiting_for }
        } else {
            Outcome::TimedOutBootMember { waiting_for }
        }
    }
}

/// How long the pivot must be blocked before the command exits.
fn grace_period(reason: HoldReason) -> Duration {
    use HoldReason::{BootUnreachable, EtcdUnreachable, NotEnoughNodes, ToleranceTooLow};
    Duration::from_secs(match reason {
        EtcdUnreachable | BootUnreachable | ToleranceTooLow => 60,
        // A starting kubelet may report NotReady first, and reports every 10 s (its
        // `nodeStatusUpdateFrequency`).
        NotEnoughNodes => 30,
        // The CA's key may be on its way to the controller's node.
        HoldReason::CaSecretUnusable => 15,
        _ => 5,
    })
}

/// Whether boot etcd is being stopped or has been removed.
pub(super) fn is_boot_stopped(cluster: &EtcdCluster) -> bool {
    let phase = cluster.status.as_ref().and_then(|status| status.pivot.as_ref()?.phase());
    is_boot_removed(cluster) || phase == Some(PivotPhase::RemovingBoot)
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::cluster::PivotStatus;
    use etcd_operator_api::condition::Condition;

    use super::*;

    const REMOVED: Option<&str> = Some("t");

    fn cluster(phase: &str, ready: &str, removed: Option<&str>) -> EtcdCluster {
        let object = serde_json::json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2",
            "kind": "EtcdCluster",
            "metadata": {"name": "e"},
            "spec": {
                "size": 3,
                "selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.1:12379"},
            },
        });
        let mut cluster: EtcdCluster = serde_json::from_value(object).unwrap();
        let condition = Condition {
            type_: "Ready".into(),
            status: ready.into(),
            reason: "x".into(),
            message: String::new(),
            last_transition_time: String::new(),
            observed_generation: 1,
        };
        cluster.status = Some(EtcdClusterStatus {
            observed_generation: 1,
            pivot: Some(PivotStatus {
                phase: phase.into(),
                boot_removed: removed.map(str::to_owned),
                ..PivotStatus::default()
            }),
            conditions: vec![condition],
            ..EtcdClusterStatus::default()
        });
        cluster
    }

    fn tracker() -> OutcomeTracker {
        OutcomeTracker::new(Goal::Pivot, 1)
    }

    #[test]
    fn it_is_done_only_when_boot_etcd_is_removed_and_all_members_are_ready() {
        assert_eq!(tracker().observe(&cluster("Complete", "False", REMOVED)), None);
        assert_eq!(tracker().observe(&cluster("Complete", "True", None)), None);
        assert_eq!(
            tracker().observe(&cluster("Complete", "True", REMOVED)).unwrap().exit_code(),
            0
        );
        let mut published = cluster("Complete", "True", REMOVED);
        published.status.as_mut().unwrap().endpoints = vec!["https://10.0.0.1:12379".into()];
        assert_eq!(tracker().observe(&published), None);
    }

    #[test]
    fn a_status_of_an_older_generation_is_no_outcome() {
        let mut tracker = OutcomeTracker::new(Goal::Pivot, 2);
        assert_eq!(tracker.observe(&cluster("Complete", "True", REMOVED)), None);
    }

    #[test]
    fn a_block_is_no_outcome_during_its_grace_period() {
        for (reason, too_early, late) in
            [("InvalidSpec", 4, 5), ("NotEnoughNodes", 29, 30), ("BootUnreachable", 59, 60)]
        {
            let mut block = BlockTimer::default();
            let start = clock::instant();
            let after =
                |seconds| block.observe(reason, start + Duration::from_secs(seconds), grace_period);
            assert_eq!([0, too_early, late].map(after), [false, false, true], "{reason}");
        }
    }

    #[test]
    fn a_timeout_says_whether_boot_was_stopped() {
        for (phase, removed, code) in
            [("Joining", None, 4), ("RemovingBoot", None, 5), ("Tombstone", REMOVED, 5)]
        {
            let mut tracker = OutcomeTracker::new(Goal::Pivot, 1);
            assert_eq!(tracker.observe(&cluster(phase, "False", removed)), None);
            assert_eq!(tracker.timed_out().exit_code(), code, "{phase}");
        }
    }
}
