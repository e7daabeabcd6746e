//! Follows the members that kubeadm adds and removes.

use crate::base::quorum::{is_healthy, may_remove};
use crate::base::{leads, listed, remove_member, seat_of};
use crate::membership::scale_down;
use crate::{Goal, HoldReason, ListedMember, Observed, Plan, RemovalCause, Seat, Step, WaitFor};

/// Releases the seat of a member that is no longer listed. kubeadm may already have added another
/// one at the same URL, which the operator must neither start nor promote.
pub(crate) fn unseat_removed(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let is_over =
        |seat: &&Seat| seat.ordered.is_some_and(|id| members.iter().all(|it| it.id != id));
    o.seats.iter().find(is_over).map(|seat| Plan::Do(Step::Unseat { node: seat.node.clone() }))
}

/// Removes a dead member once an administrator has deleted its Node. kubeadm cannot add a member
/// beside it.
pub(crate) fn remove_deleted(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref().filter(|kubeadm| !kubeadm.is_cluster_api)?;
    let is_dead = |seat: &&Seat| {
        seat.is_node_deleted
            && seat.down_since.is_some_and(|since| o.now.since(since) >= kubeadm.settle)
    };
    o.seats.iter().filter(is_dead).find_map(|seat| {
        let member = listed(seat, members).filter(|member| !is_healthy(member))?;
        let is_safe = may_remove(members, member.id) && members.iter().any(leads);
        is_safe.then(|| remove_member(seat, member, RemovalCause::NodeLost))
    })
}

/// Removes a learner that a failed `kubeadm join` has left. etcd accepts only one learner, so that
/// one would block every later join (kubernetes/kubeadm#3269). kubeadm itself gives up after 2 min.
pub(crate) fn evict_abandoned(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let kubeadm = o.kubeadm.as_ref().filter(|it| it.goal == Goal::Adopt && !it.is_cluster_api)?;
    let learner =
        members.iter().find(|member| member.is_learner && seat_of(o, member).is_none())?;
    let is_abandoned = o.now.since(kubeadm.changed_at) >= o.learner_timeout;
    (is_abandoned && may_remove(members, learner.id))
        .then_some(Plan::Do(Step::EvictKubeadmLearner { member: learner.id }))
}

/// Waits while kubeadm has a member that has no seat yet. Nothing is added or restarted beside it.
pub(crate) fn await_join(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let has_seat = |member| seat_of(o, member).is_some();
    let is_release = o.kubeadm.as_ref()?.goal == Goal::Release;
    (!is_release && !members.iter().all(has_seat))
        .then_some(Plan::wait_slowly(WaitFor::KubeadmChanges))
}

/// Only a restore removes healthy members.
pub(crate) fn before_restore(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    o.spec.keeps.as_ref().and_then(|_| scale_down::plan(o, members))
}

/// Under Cluster API, turns a plan that would change the members into a hold.
pub(crate) fn veto(o: &Observed, plan: Plan) -> Plan {
    let node = match &plan {
        _ if !o.kubeadm.as_ref().is_some_and(|kubeadm| kubeadm.is_cluster_api) => return plan,
        Plan::Do(
            Step::RemoveMember { node, .. }
            | Step::RemoveCorrupt { node, .. }
            | Step::AddLearner { node },
        ) => node,
        _ => return plan,
    };
    // Backups on a node are deleted with its Machine.
    let advice = match o.spec.keeps {
        Some(_) => "copy the backup off the nodes, then scale the KubeadmControlPlane to 1",
        None => "delete that node's Machine",
    };
    Plan::hold(
        HoldReason::MembershipNotOwned,
        format!(
            "the member on {node} would have to be removed or added, but Cluster API owns the \
             members; {advice}"
        ),
    )
}
