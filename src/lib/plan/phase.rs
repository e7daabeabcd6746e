//! The phases that belong to a plan.

use etcd_operator_types::{ClusterPhase, PivotPhase};

use crate::base::seat_of;
use crate::{
    Boot, Etcd, HoldReason, Observed, Persistence, Plan, Preflight, Step, Tombstone, WaitFor,
};

/// A plan, with the phases in which it leaves the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// What happens next.
    pub plan: Plan,
    /// The cluster's phase. One that has been `Running` stays so, whatever this says.
    pub phase: ClusterPhase,
    /// The pivot's phase, or `None` if it does not change.
    pub pivot_phase: Option<PivotPhase>,
}

impl Decision {
    /// Plans the next step.
    #[must_use]
    pub fn of(o: &Observed) -> Self {
        Self::with(o, crate::plan(o))
    }

    /// The decision for a plan that an earlier rule has made.
    #[must_use]
    pub fn with(o: &Observed, plan: Plan) -> Self {
        Self { phase: cluster_phase(o, &plan), pivot_phase: pivot_phase(o, &plan), plan }
    }
}

fn cluster_phase(o: &Observed, plan: &Plan) -> ClusterPhase {
    if let Etcd::Known { members, .. } = &o.etcd
        && members.iter().any(|m| !m.is_learner && seat_of(o, m).is_some())
    {
        return ClusterPhase::Running;
    }
    match plan {
        Plan::Do(_) | Plan::Wait { .. } | Plan::Done => ClusterPhase::Creating,
        Plan::Hold { reason, .. } => match persistence_of_hold(o, *reason) {
            Persistence::Transient => ClusterPhase::Creating,
            Persistence::Permanent => ClusterPhase::Failed,
        },
    }
}

/// A preflight check knows its cause, of which a reason may have several.
fn persistence_of_hold(o: &Observed, hold: HoldReason) -> Persistence {
    if let Preflight::Failed { reason, persistence, .. } = &o.preflight
        && *reason == hold
    {
        return *persistence;
    }
    Persistence::of(hold)
}

/// Once boot etcd is removed and archived, no later step is part of the pivot.
fn pivot_phase(o: &Observed, plan: &Plan) -> Option<PivotPhase> {
    let phase = match plan {
        Plan::Do(step) => of_step(o, step),
        Plan::Wait { what, .. } => of_wait(*what)?,
        Plan::Hold { reason: HoldReason::ApiServerOnBootMember, .. } => {
            PivotPhase::WaitingForClients
        }
        Plan::Hold { reason: HoldReason::HashMismatch, .. } => PivotPhase::Gate,
        Plan::Hold { .. } => return None,
        Plan::Done if o.spec.preflight_only => PivotPhase::PreflightPassed,
        Plan::Done if o.spec.abort => PivotPhase::Aborted,
        Plan::Done => PivotPhase::BootKept,
    };
    Some(match (&o.boot, &o.etcd) {
        (Boot::None, _) => PivotPhase::Complete,
        (Boot::Member { id: Some(id), tombstone, .. }, Etcd::Known { members, .. })
            if !members.iter().any(|m| m.id == *id) =>
        {
            match tombstone {
                Tombstone::None | Tombstone::Pending => PivotPhase::Tombstone,
                Tombstone::Set | Tombstone::Impossible => PivotPhase::Complete,
            }
        }
        (Boot::Member { .. }, _) => phase,
    })
}

fn of_step(o: &Observed, step: &Step) -> PivotPhase {
    match step {
        Step::RunPreflight => PivotPhase::Preflight,
        Step::SnapshotBoot => PivotPhase::Snapshot,
        Step::AssignSeats { .. } => PivotPhase::Preparing,
        Step::Unseat { .. } | Step::MoveLeader { .. } if o.spec.abort => PivotPhase::Aborting,
        Step::RemoveMember { cause, .. } if !cause.is_loss() => PivotPhase::Aborting,
        Step::Found { .. }
        | Step::AddLearner { .. }
        | Step::StartMember { .. }
        | Step::Promote { .. }
        | Step::Evict { .. }
        | Step::Unseat { .. }
        | Step::Readdress { .. }
        | Step::RemoveMember { .. } => PivotPhase::Joining,
        Step::CountClients => PivotPhase::WaitingForClients,
        Step::CheckGate => PivotPhase::Gate,
        Step::MoveLeader { .. } => PivotPhase::MovingLeader,
        Step::RemoveBoot { .. } | Step::WithdrawBootDrain => PivotPhase::RemovingBoot,
        Step::TombstoneBoot => PivotPhase::Tombstone,
        Step::CompareStores
        | Step::Compact
        | Step::Defragment { .. }
        | Step::DisarmNoSpace { .. }
        | Step::RemoveCorrupt { .. }
        | Step::DisarmCorrupt { .. }
        | Step::PrepareRollOut
        | Step::EnableDowngrade
        | Step::CancelDowngrade
        | Step::RollOut { .. }
        | Step::RollBack { .. }
        | Step::CancelRollOut { .. }
        | Step::SeatVoter { .. }
        | Step::EvictKubeadmLearner { .. }
        | Step::BackUp { .. }
        | Step::AdoptMember { .. }
        | Step::ReleaseMember { .. }
        | Step::LeaveToKubeadm { .. }
        | Step::UpgradeKeeper { .. }
        | Step::CancelKeeperUpgrade { .. } => PivotPhase::Complete,
    }
}

fn of_wait(what: WaitFor) -> Option<PivotPhase> {
    Some(match what {
        WaitFor::PreflightChecks => PivotPhase::Preflight,
        WaitFor::BootSnapshot => PivotPhase::Snapshot,
        WaitFor::MembersPrepared | WaitFor::Agents => PivotPhase::Preparing,
        WaitFor::FirstMember
        | WaitFor::LearnerStarts
        | WaitFor::LearnerCatchesUp
        | WaitFor::VotersHealthy => PivotPhase::Joining,
        WaitFor::ApiServersConnect => PivotPhase::WaitingForClients,
        WaitFor::BootRemovalGate => PivotPhase::Gate,
        WaitFor::BootDrain => PivotPhase::RemovingBoot,
        WaitFor::BootTombstone => PivotPhase::Tombstone,
        WaitFor::RollOutPrepared | WaitFor::MemberRestart | WaitFor::KeeperHandOver => {
            PivotPhase::Complete
        }
        WaitFor::ClientCertificate
        | WaitFor::AdoptionBackup
        | WaitFor::MemberHandOver
        | WaitFor::MembersSettle
        | WaitFor::KubeadmChanges
        | WaitFor::Unpause
        | WaitFor::MemberDrain
        | WaitFor::ApiServersReconnect => return None,
    })
}
