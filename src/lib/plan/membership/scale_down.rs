//! Scaling in, one member at a time (see `docs/design/membership.md`).

use std::cmp::Reverse;

use super::{replace, scale_up};
use crate::base::quorum::{is_healthy, leaves_a_quorum, may_remove, voluntary};
use crate::base::{
    is_caught_up, leads, may_be_back_soon, move_leader, overrule, reachability, remove_member,
    seated,
};
use crate::{
    ApiServer, FAST_REQUEUE, HoldReason, ListedMember, NodeName, Observed, Plan, RemovalCause,
    Seat, WaitFor,
};

/// How many requests to stop a member may fail before the operator holds.
const DRAINS: u32 = 3;

/// Removes one surplus member. Learners come first, then voters that are down, then those whose
/// node is leaving, then the last follower in the most crowded zone, then the leader, and last the
/// member whose node has the longest history.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let mut ours: Vec<(&Seat, &ListedMember)> = seated(o, members).collect();
    if ours.len() <= replace::wanted_seats(o, members) {
        return None;
    }
    if let Some((seat, learner)) = ours.iter().find(|(_, m)| m.is_learner) {
        if is_about_to_replace(o, &ours) {
            return Some(Plan::wait_slowly(WaitFor::VotersHealthy));
        }
        return Some(remove_member(seat, learner, RemovalCause::ScaleIn));
    }
    if let Some(plan) = scale_up::unknown_members(o, members) {
        return Some(plan);
    }
    if ours.iter().any(|(s, m)| may_be_back_soon(o, s, m)) {
        return Some(Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: FAST_REQUEUE * 5 });
    }
    let stays = |seat: &Seat| o.spec.keeps.as_ref() == Some(&seat.node);
    if o.spec.keeps.is_some() && !ours.iter().any(|(s, m)| stays(s) && is_healthy(m)) {
        return Some(Plan::wait_slowly(WaitFor::VotersHealthy));
    }
    let longest = longest_history(o, &ours).filter(|_| o.spec.keeps.is_none());
    sort_for_removal(o, &mut ours, longest);
    let mut obstacles = Vec::new();
    for (seat, leaving) in ours.iter().filter(|(seat, _)| !stays(seat)) {
        // A wait will pass, so it is no reason to give up the history.
        if Some(&seat.node) == longest
            && let Some(wait) = obstacles.iter().find(|plan| matches!(plan, Plan::Wait { .. }))
        {
            return Some(Plan::clone(wait));
        }
        match obstacle(o, members, &ours, seat, leaving) {
            Some(plan) => obstacles.push(plan),
            None => return Some(remove(members, seat, leaving)),
        }
    }
    obstacles.into_iter().next()
}

/// The node with the longest history, among those whose member is fit to stay. Under load any member
/// may lag for a moment, so a lag counts only on a slow disk.
fn longest_history<'a>(o: &Observed, ours: &[(&'a Seat, &ListedMember)]) -> Option<&'a NodeName> {
    let is_fit = |seat: &Seat, member: &ListedMember| {
        is_healthy(member) && !seat.is_leaving && (is_caught_up(member) || !member.is_slow)
    };
    ours.iter()
        .filter(|(seat, member)| seat.recorded_revisions > 0 && is_fit(seat, member))
        .max_by_key(|&&(seat, member)| {
            (seat.recorded_revisions, has_api_server(o, seat), leads(member), Reverse(&seat.node))
        })
        .map(|&(seat, _)| &seat.node)
}

/// Only on such a node can a backup get the control plane's keys, and serve an undelete.
fn has_api_server(o: &Observed, seat: &Seat) -> bool {
    o.api_servers.iter().any(|api_server| api_server.node == seat.node)
}

/// Puts the member first that is missed least. `longest` is the node with the longest history.
fn sort_for_removal(o: &Observed, ours: &mut [(&Seat, &ListedMember)], longest: Option<&NodeName>) {
    let zone = |node: &NodeName| o.nodes.iter().find(|n| n.name == *node).map(|n| n.zone.as_str());
    let zones: Vec<_> = ours.iter().map(|(seat, _)| zone(&seat.node)).collect();
    let crowd = |seat: &Seat| zones.iter().filter(|other| **other == zone(&seat.node)).count();
    ours.sort_by_key(|&(seat, member)| {
        // If the leader shares a crowded zone with the history and both stayed, another zone would
        // lose its member instead.
        let is_beside_history = longest.is_some_and(|node| zone(node) == zone(&seat.node));
        (
            is_healthy(member),
            !seat.is_leaving,
            Some(&seat.node) == longest,
            // A lagging member is of less use than those that stay.
            is_caught_up(member),
            leads(member) && !is_beside_history,
            Reverse(crowd(seat)),
            leads(member),
            has_api_server(o, seat),
            seat.recorded_revisions,
            Reverse(&seat.node),
        )
    });
}

/// Whether the learner may be the replacement for a voter that is down. A new controller does not
/// know yet for how long that voter has been down.
fn is_about_to_replace(o: &Observed, ours: &[(&Seat, &ListedMember)]) -> bool {
    let mut voters = ours.iter().filter(|(_, m)| !m.is_learner);
    let is_new = |s: &Seat| s.down_since.is_none_or(|at| o.now.since(at) < o.replace_after);
    voters.clone().count() <= o.spec.size as usize
        && voters.any(|(s, m)| !is_healthy(m) && is_new(s))
}

/// The hold for a healthy voter whose keeper does not stop it.
pub(crate) fn not_stopped(seat: &Seat, member: &ListedMember, remedy: &str) -> Option<Plan> {
    (is_healthy(member) && seat.failed_drains >= DRAINS).then(|| {
        Plan::hold(
            HoldReason::MemberNotStopped,
            format!(
                "the keeper on {} was asked {DRAINS} times to stop {} and did not; check that the \
                 agent and the kubelet are running there, or {remedy}; the removal is retried \
                 after 5 min",
                seat.node, member.id
            ),
        )
    })
}

/// Removes the member, once it is certain not to be the leader.
fn remove(members: &[ListedMember], seat: &Seat, leaving: &ListedMember) -> Plan {
    let stay: Vec<&ListedMember> =
        members.iter().filter(|m| m.id != leaving.id && !m.is_learner).collect();
    if leads(leaving) {
        return move_leader(leaving.id, &stay);
    }
    // A silent member may still be the leader, unless another one is.
    if !stay.iter().any(|m| leads(m)) {
        return Plan::wait(WaitFor::VotersHealthy);
    }
    remove_member(seat, leaving, RemovalCause::ScaleIn)
}

/// Why a voter cannot be removed now.
fn obstacle(
    o: &Observed,
    members: &[ListedMember],
    ours: &[(&Seat, &ListedMember)],
    seat: &Seat,
    leaving: &ListedMember,
) -> Option<Plan> {
    let now = ours.len();
    let seen = voluntary(o, members);
    // Removing a member that is down costs nothing. A healthy one must leave enough members that
    // are not about to be taken down.
    let is_safe =
        may_remove(members, leaving.id) && (!is_healthy(leaving) || may_remove(&seen, leaving.id));
    let is_overruled = |reason| o.spec.overruled == Some(reason);
    let is_safe = is_safe
        || is_overruled(HoldReason::ToleranceTooLow) && leaves_a_quorum(members, leaving.id);
    if !is_safe {
        return Some(too_few_voters(members, ours, seat, leaving));
    }
    // With the override, members on cordoned nodes count as they are.
    let seen = if is_overruled(HoldReason::ToleranceTooLow) { members.to_vec() } else { seen };
    let stays = reachability::stays(&seen, leaving.id);
    // An API server on a node that has been away for that long is lost together with its member.
    let is_gone = seat.is_node_deleted && !is_healthy(leaving)
        || seat.away_since.is_some_and(|at| o.now.since(at) >= o.replace_after);
    let needs = |a: &ApiServer| a.lists.contains(&leaving.id) && !(is_gone && a.node == seat.node);
    let lost = reachability::direct(o).find(|a| needs(a) && !a.lists.iter().any(&stays));
    if let Some(lost) = lost.filter(|_| !is_overruled(HoldReason::ApiServerWouldLoseEtcd)) {
        return Some(Plan::hold(
            HoldReason::ApiServerWouldLoseEtcd,
            format!(
                "the API server on {} lists {} on {} in --etcd-servers, and no healthy member \
                 that would remain; list all members there and restart it, or set spec.size back \
                 to {now}{}",
                lost.node,
                leaving.id,
                seat.node,
                overrule(HoldReason::ApiServerWouldLoseEtcd)
            ),
        ));
    }
    // Until gRPC's longest backoff is over, an API server may be connected only to this member.
    if is_healthy(leaving) && reachability::may_lose_etcd(o, &seen, leaving.id) {
        return Some(Plan::wait_slowly(WaitFor::ApiServersReconnect));
    }
    // Otherwise every write would have to wait for the lagging voter.
    let is_behind = |m: &&ListedMember| {
        m.id != leaving.id && !m.is_learner && is_healthy(m) && !is_caught_up(m)
    };
    if is_healthy(leaving) && members.iter().any(|m| is_behind(&m)) {
        return Some(Plan::wait(WaitFor::VotersHealthy));
    }
    not_stopped(seat, leaving, &format!("set spec.size back to {now}"))
}

fn too_few_voters(
    members: &[ListedMember],
    ours: &[(&Seat, &ListedMember)],
    seat: &Seat,
    leaving: &ListedMember,
) -> Plan {
    let now = ours.len();
    let down = ours
        .iter()
        .filter(|(s, m)| !is_healthy(m) || s.is_leaving)
        .map(|(s, _)| s.node.to_string());
    Plan::hold(
        HoldReason::ToleranceTooLow,
        format!(
            "removing {} on {} would leave too few healthy voters (down, cordoned or NotReady: \
             {}); bring them back, or set spec.size back to {now}{}",
            leaving.id,
            seat.node,
            down.collect::<Vec<_>>().join(", "),
            if leaves_a_quorum(members, leaving.id) {
                overrule(HoldReason::ToleranceTooLow)
            } else {
                String::new()
            }
        ),
    )
}
