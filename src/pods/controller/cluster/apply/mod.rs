//! Carries out what the planner has decided.

pub(super) mod alarm;
mod boot;
pub(super) mod ca_keys;
pub(super) mod ca_rotation;
pub(super) mod certificates;
pub(super) mod confirm;
pub(super) mod default_backup;
pub(super) mod deletion;
mod drain;
mod etcd;
pub(super) mod growth;
mod hashes;
pub(super) mod intent;
pub(super) mod kubeadm;
pub(super) mod kubeadm_cleanup;
mod leader;
pub(super) mod member_sync;
mod membership;
pub(super) mod ownership;
pub(super) mod preflight;
pub(super) mod recovery;
pub(super) mod relays;
pub(super) mod rollout;
mod seats;
mod space;
pub(super) mod standalone;
mod step;

use std::time::Duration;

use etcd_operator_plan::SLOW_REQUEUE;

use crate::metrics::Outcome;

/// How a reconcile ends.
#[derive(Clone, Copy)]
pub(crate) struct End {
    pub(crate) outcome: Outcome,
    /// `None` means the usual resync interval.
    pub(crate) requeue_after: Option<Duration>,
}

impl End {
    pub(crate) const SETTLED: Self = Self { outcome: Outcome::Settled, requeue_after: None };
    pub(crate) const BLOCKED: Self =
        Self { outcome: Outcome::Holds, requeue_after: Some(SLOW_REQUEUE) };
    /// Something was written, so the view is outdated.
    pub(crate) const CHANGED: Self = Self::changed(Duration::from_millis(50));

    const fn changed(requeue_after: Duration) -> Self {
        Self { outcome: Outcome::Step, requeue_after: Some(requeue_after) }
    }

    pub(crate) const fn waiting(requeue_after: Duration) -> Self {
        Self { outcome: Outcome::Waits, requeue_after: Some(requeue_after) }
    }
}
