//! Carries out one step.

use etcd_operator_plan::Step;
use etcd_operator_plan::backup::pre_change;

use super::etcd::{Applied, StepResult};
use super::{
    boot, hashes, kubeadm, leader, membership, preflight, rollout, seats, space, standalone,
};
use crate::cluster::observe::admission;
use crate::cluster::view::View;
use crate::context::Context;
use crate::objects::Request;
use crate::state::ClusterState;

/// Carries out a step, and counts it in the metrics.
pub(super) async fn run(
    context: &Context,
    view: &View,
    state: &mut ClusterState,
    step: &Step,
) -> StepResult {
    if let Step::RemoveMember { .. } | Step::Evict { .. } | Step::Unseat { .. } = step {
        // The clients are counted again once a replacement is listening.
        (state.pivot.attempt.listening_since, state.pivot.attempt.count) = (None, None);
    }
    if pre_change::is_loss(step, &admission::silent(view)) {
        state.membership.lost_at = Some(view.now);
    }
    let result = dispatch(context, view, state, step).await;
    // Each cause of a transfer has its own cooldown, and a failed transfer may have taken effect.
    if let Step::MoveLeader { from, .. } = step
        && !matches!(result, Ok(Applied::NotYet))
    {
        let repairs = &mut state.maintenance.repairs;
        if crate::cluster::observe::maintenance::slow_members(view).contains(from) {
            repairs.leader_moved_at = Some(view.now);
        }
        if !crate::cluster::observe::api_servers::local_members(view).contains(from)
            && !view.is_pivoting()
        {
            repairs.leader_returned_at = Some(view.now);
        }
    }
    let outcome = match &result {
        Ok(Applied::Done) => "done",
        Ok(Applied::NotYet) => "not_yet",
        Err(_) => "error",
    };
    context.args.metrics.step(&view.name(), step.kind(), outcome);
    result
}

async fn dispatch(
    context: &Context,
    view: &View,
    state: &mut ClusterState,
    step: &Step,
) -> StepResult {
    let ClusterState { connections, health, lifecycle, membership, pivot, maintenance, .. } = state;
    match step {
        Step::RunPreflight => preflight::start(context, view, &mut pivot.attempt).await,
        Step::SnapshotBoot => boot::snapshot(context, view).await,
        Step::CountClients => boot::count_clients(context, view, &mut pivot.attempt).await,
        Step::CheckGate => {
            pivot.attempt.gate =
                Some(hashes::check_gate(view, health, connections, maintenance).await?);
            Ok(Applied::Done)
        }
        Step::RemoveBoot { boot, how } => {
            boot::remove(context, view, connections, pivot, *boot, *how).await
        }
        Step::WithdrawBootDrain => boot::withdraw(context, view).await,
        Step::TombstoneBoot => boot::tombstone(context, view).await,
        Step::Found { node } => standalone::bootstrap(context, view, node).await,
        Step::AssignSeats { nodes } => seats::assign(context, view, nodes).await,
        Step::StartMember { node, member } => seats::start(context, view, node, *member).await,
        Step::Unseat { node } | Step::LeaveToKubeadm { node } => {
            seats::unseat(context, view, membership, node).await
        }
        Step::AddLearner { node } => membership::add_learner(view, connections, node).await,
        Step::Promote { member, .. } => membership::promote(view, connections, *member).await,
        Step::RemoveMember { node, member, .. } => {
            let failed_drains = &mut membership.failed_drains;
            membership::remove(context, view, connections, failed_drains, node, *member).await
        }
        Step::Evict { node, member } => {
            membership::evict(context, view, connections, node, *member).await
        }
        Step::EvictKubeadmLearner { member } => {
            membership::remove_idle(view, connections, *member).await
        }
        Step::Readdress { node, member } => {
            membership::readdress(context, view, connections, membership, node, *member).await
        }
        Step::MoveLeader { from, to } => leader::transfer(view, connections, *from, *to).await,
        Step::CompareStores => hashes::compare(view, connections, maintenance).await,
        Step::RemoveCorrupt { member, .. } => {
            membership.corrupt = Some(*member);
            membership::remove_corrupt(view, connections, *member).await
        }
        Step::DisarmCorrupt { member } => hashes::disarm(view, connections, *member).await,
        Step::Compact => space::compact(view, connections, maintenance).await,
        Step::Defragment { member } => {
            space::defragment(view, connections, maintenance, *member).await
        }
        Step::DisarmNoSpace { member } => {
            space::disarm(view, connections, maintenance, *member).await
        }
        Step::PrepareRollOut => rollout::prepare(context, view, lifecycle).await,
        Step::EnableDowngrade => rollout::enable_downgrade(view, connections).await,
        Step::CancelDowngrade => rollout::cancel_downgrade(view, connections).await,
        Step::RollOut { node, restart } => rollout::start(context, view, node, *restart).await,
        Step::RollBack { node } => rollout::roll_back(context, view, node).await,
        Step::CancelRollOut { node } => rollout::cancel(context, view, node).await,
        Step::SeatVoter { node, member } => kubeadm::seat_voter(context, view, node, *member).await,
        Step::BackUp { node } => kubeadm::back_up(context, view, node).await,
        Step::AdoptMember { node, restart } => {
            kubeadm::request_transfer(context, view, node, Request::Adopt, *restart).await
        }
        Step::ReleaseMember { node, restart } => {
            kubeadm::request_transfer(context, view, node, Request::Release, *restart).await
        }
        Step::UpgradeKeeper { node } => rollout::upgrade_keeper(context, view, node).await,
        Step::CancelKeeperUpgrade { node } => {
            rollout::cancel_keeper_upgrade(context, view, node).await
        }
    }
}
