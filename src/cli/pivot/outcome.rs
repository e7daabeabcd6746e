//! When the command exits, and with which outcome.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_types::HoldReason;

use crate::clock::Instant;

/// How long the pivot must be blocked before the command exits. Short blocks clear by themselves.
const HOLD_COUNTS_AFTER: Duration = Duration::from_secs(5);
/// The same for nodes. A starting kubelet may report NotReady first, and reports every 10 s (its `nodeStatusUpdateFrequency`).
const WANT_OF_NODES_COUNTS_AFTER: Duration = Duration::from_secs(30);
/// The same for an unreachable etcd.
const SILENCE_COUNTS_AFTER: Duration = Duration::from_secs(60);

/// The outcome of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Boot etcd is removed. With --abort it is the only member again; with --check all checks passed.
    Done { what: &'static str },
    /// The pivot is blocked.
    Held { reason: String, next_step: String },
    /// Boot etcd is still a member.
    TimedOutBootInCharge {
        /// The last status.
        waiting_for: String,
        /// Whether `holdBootRemoval` was set.
        is_held: bool,
    },
    /// Boot etcd was stopped, and the remaining steps have not finished.
    TimedOutBootStopped { waiting_for: String },
    /// The removal could not be paused: boot etcd may be removed at any time, or be gone already.
    TimedOutUnknown { why: String, waiting_for: String },
    /// The API or the operator rejected the request.
    Refused { why: String },
    /// By a signal.
    Interrupted,
}

impl End {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Done { .. } => 0,
            Self::TimedOutUnknown { .. } => 1,
            Self::Held { .. } => 3,
            Self::TimedOutBootInCharge { .. } => 4,
            Self::TimedOutBootStopped { .. } => 5,
            Self::Refused { .. } => 6,
            // What a shell reports after SIGINT.
            Self::Interrupted => 130,
        }
    }
}

/// Decides from successive statuses whether there is an outcome.
pub(super) struct Judge {
    check: bool,
    abort: bool,
    generation: i64,
    deadline: Instant,
    held: Option<(String, Instant)>,
    boot_stopped: bool,
    waiting_for: String,
}

impl Judge {
    pub(super) fn new(
        check: bool,
        abort: bool,
        generation: i64,
        now: Instant,
        timeout: Duration,
    ) -> Self {
        let waiting_for =
            "the controller has not reconciled the EtcdCluster; check that it is running"
                .to_owned();
        Self {
            check,
            abort,
            generation,
            deadline: now + timeout,
            held: None,
            boot_stopped: false,
            waiting_for,
        }
    }

    pub(super) fn judge(&mut self, cluster: &EtcdCluster) -> Option<End> {
        let status = cluster.status.clone().unwrap_or_default();
        if status.observed_generation < self.generation {
            return None;
        }
        if status.reason == "WrongNamespace" {
            return Some(End::Refused { why: status.message });
        }
        let pivot = status.pivot.clone().unwrap_or_default();
        self.boot_stopped = Self::is_boot_stopped(cluster);
        self.waiting_for = format!(
            "{}: {}",
            pivot.phase,
            if status.message.is_empty() { &status.reason } else { &status.message }
        );
        let ready = status.conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True");
        let boot = cluster
            .spec
            .self_hosted
            .as_ref()
            .map(|s| s.boot_member_client_endpoint.clone())
            .unwrap_or_default();
        match pivot.phase.as_str() {
            "PreflightPassed" if self.check => {
                return Some(End::Done { what: "all checks passed; nothing was changed" });
            }
            "Aborted" if self.abort => {
                return Some(End::Done { what: "boot etcd is the only member again" });
            }
            "Complete" if self.abort => {
                return Some(End::Refused {
                    why: "boot etcd has already been removed, so the pivot cannot be aborted"
                        .into(),
                });
            }
            // The phase is not enough: boot etcd must be gone from the member list and the endpoints, and all members ready.
            "Complete"
                if ready && pivot.boot_removed.is_some() && !status.endpoints.contains(&boot) =>
            {
                return Some(End::Done {
                    what: "boot etcd is removed and all members are healthy",
                });
            }
            "BootKept"
                if cluster
                    .spec
                    .self_hosted
                    .as_ref()
                    .is_some_and(|s| s.skip_boot_member_removal) =>
            {
                return Some(End::Done {
                    what: "all members have joined; boot etcd stays a member because spec.selfHosted.skipBootMemberRemoval is \
                         set",
                });
            }
            _ => {}
        }
        self.held(&status.reason, &status.message, crate::clock::instant())
    }

    /// Whether boot etcd has been removed.
    pub(super) fn is_boot_removed(cluster: &EtcdCluster) -> bool {
        cluster
            .status
            .as_ref()
            .and_then(|s| s.pivot.as_ref())
            .is_some_and(|p| p.boot_removed.is_some())
    }

    /// Whether boot etcd is being stopped or has been removed.
    pub(super) fn is_boot_stopped(cluster: &EtcdCluster) -> bool {
        let pivot = cluster.status.clone().unwrap_or_default().pivot.unwrap_or_default();
        pivot.boot_removed.is_some() || pivot.phase == "RemovingBoot"
    }

    fn held(&mut self, reason: &str, message: &str, now: Instant) -> Option<End> {
        let Ok(hold) = reason.parse::<HoldReason>() else {
            self.held = None;
            return None;
        };
        let since = match &self.held {
            Some((known, since)) if known == reason => *since,
            _ => {
                self.held = Some((reason.to_owned(), now));
                now
            }
        };
        let limit = match hold {
            HoldReason::EtcdUnreachable
            | HoldReason::BootUnreachable
            | HoldReason::ToleranceTooLow => SILENCE_COUNTS_AFTER,
            HoldReason::NotEnoughNodes => WANT_OF_NODES_COUNTS_AFTER,
            _ => HOLD_COUNTS_AFTER,
        };
        (now - since >= limit)
            .then(|| End::Held { reason: reason.to_owned(), next_step: message.to_owned() })
    }

    pub(super) fn out_of_time(&self) -> Option<End> {
        if crate::clock::instant() < self.deadline {
            return None;
        }
        let waiting_for = self.waiting_for.clone();
        Some(if self.boot_stopped {
            End::TimedOutBootStopped { waiting_for }
        } else {
            End::TimedOutBootInCharge { waiting_for, is_held: false }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etcd_operator_api::cluster::{EtcdClusterStatus, PivotStatus};
    use etcd_operator_api::condition::Condition;

    fn cluster(phase: &str, ready: bool, removed: bool) -> EtcdCluster {
        let text = r#"{"apiVersion":"etcd.database.coreos.com/v1beta2","kind":"EtcdCluster","metadata":{"name":"e"},"spec":{"size":3,"selfHosted":{"bootMemberClientEndpoint":"https://10.0.0.1:12379"}}}"#;
        let mut cluster: EtcdCluster = serde_json::from_str(text).unwrap();
        let condition = Condition {
            type_: "Ready".into(),
            status: if ready { "True" } else { "False" }.into(),
            reason: "x".into(),
            message: String::new(),
            last_transition_time: String::new(),
            observed_generation: 1,
        };
        cluster.status = Some(EtcdClusterStatus {
            observed_generation: 1,
            pivot: Some(PivotStatus {
                phase: phase.into(),
                boot_removed: removed.then(|| "t".into()),
                ..PivotStatus::default()
            }),
            conditions: vec![condition],
            ..EtcdClusterStatus::default()
        });
        cluster
    }

    fn judge() -> Judge {
        Judge::new(false, false, 1, crate::clock::instant(), Duration::from_secs(60))
    }

    #[test]
    fn it_is_done_only_when_boot_is_out_and_all_serve() {
        assert_eq!(judge().judge(&cluster("Complete", false, true)), None);
        assert_eq!(judge().judge(&cluster("Complete", true, false)), None);
        assert_eq!(judge().judge(&cluster("Complete", true, true)).unwrap().exit_code(), 0);
        let mut published = cluster("Complete", true, true);
        published.status.as_mut().unwrap().endpoints = vec!["https://10.0.0.1:12379".into()];
        assert_eq!(judge().judge(&published), None);
    }

    #[test]
    fn a_status_of_an_older_generation_is_no_outcome() {
        let mut judge =
            Judge::new(false, false, 2, crate::clock::instant(), Duration::from_secs(60));
        assert_eq!(judge.judge(&cluster("Complete", true, true)), None);
    }

    #[test]
    fn a_hold_is_no_outcome_while_it_may_pass_by_itself() {
        for (reason, too_early, late) in
            [("InvalidSpec", 4, 5), ("NotEnoughNodes", 29, 30), ("BootUnreachable", 59, 60)]
        {
            let (mut judge, start) = (judge(), crate::clock::instant());
            let after = |seconds| {
                judge
                    .held(reason, "", start + Duration::from_secs(seconds))
                    .map(|end| end.exit_code())
            };
            assert_eq!([0, too_early, late].map(after), [None, None, Some(3)], "{reason}");
        }
    }

    #[test]
    fn a_timeout_says_whether_boot_was_stopped() {
        for (phase, removed, code) in
            [("Joining", false, 4), ("RemovingBoot", false, 5), ("Tombstone", true, 5)]
        {
            let mut judge = Judge::new(false, false, 1, crate::clock::instant(), Duration::ZERO);
            assert_eq!(judge.judge(&cluster(phase, false, removed)), None);
            assert_eq!(judge.out_of_time().unwrap().exit_code(), code, "{phase}");
        }
    }
}
