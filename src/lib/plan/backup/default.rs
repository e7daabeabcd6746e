//! When a datastore gets its default backup.
//!
//! The status records that the backup is due while the pivot or the adoption is under way. A cluster
//! that is first seen after that stage, as when its EtcdCluster was re-created, gets none.

use etcd_operator_types::{AdoptionPhase, DefaultBackupPhase, PivotPhase};

use crate::{Boot, Decision, Etcd, Observed, kubeadm};

/// What the rule needs beside the cluster's observation.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// `spec.defaultBackup`.
    pub wanted: Option<bool>,
    /// `status.defaultBackup`.
    pub recorded: Option<DefaultBackupPhase>,
    /// Whether the data comes from a restore or a recovery, and so has had its EtcdBackups.
    pub is_restored: bool,
}

/// What to do about the default backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Leave the status as it is.
    Keep,
    /// Record that the backup is due.
    RecordPending,
    /// Record that it is not due.
    Decline,
    /// Create the EtcdBackup, and record that.
    Create,
}

/// Decides in the same reconcile as `decision`, so that the EtcdBackup exists when the status says
/// that the pivot or the adoption is complete.
#[must_use]
pub fn decide(facts: Facts, o: &Observed, decision: &Decision) -> Action {
    let (is_new, is_complete) = match kubeadm::phase(o, &decision.plan) {
        Some(phase) => (kubeadm::is_under_way(o), phase == AdoptionPhase::Adopted),
        None => (
            is_pivoting(o),
            matches!(decision.pivot_phase, Some(PivotPhase::Complete | PivotPhase::BootKept)),
        ),
    };
    match (facts.recorded, facts.wanted) {
        (Some(DefaultBackupPhase::Created), _) => Action::Keep,
        (_, Some(false)) => Action::Decline,
        (None, None) if !is_new || facts.is_restored => Action::Keep,
        _ if is_complete && !o.spec.paused => Action::Create,
        _ => Action::RecordPending,
    }
}

/// Whether etcd lists boot etcd, and not as a permanent member.
fn is_pivoting(o: &Observed) -> bool {
    let (Boot::Member { id, .. }, Etcd::Known { members, .. }) = (&o.boot, &o.etcd) else {
        return false;
    };
    members.iter().any(|member| Some(member.id) == *id)
        && (members.len() == 1 || !o.spec.skip_boot_removal)
}
