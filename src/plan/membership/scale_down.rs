//! Fewer members: scaling in, one at a time (see `docs/design/membership.md`), and back to boot alone (abort).

use std::cmp::Reverse;

use etcd_operator_types::names::OVERRULE;

use crate::quorum::{is_healthy, leaves_a_quorum, may_remove, voluntary};
use crate::{
    EtcdMember, FAST_LOOK_MS, HoldReason, NodeName, Observed, Plan, SLOW_LOOK_MS, Seat, Step,
    WaitFor, grow, heal, ways,
};

/// A voter that has been unhealthy for less than this is looked at again before anything is decided, ms: a missed answer is no death, and who
/// is taken for dead leaves without a drain.
const DOWN_MS: u64 = 10_000;
/// How often a keeper may leave an order to stop unanswered before a human has to look.
const DRAINS: u32 = 3;

/// Scaling in, while there are more members than wanted: a learner first, as it has no vote; then a voter that is down, then one whose node is
/// leaving, then the last follower in the most crowded zone, the leader last.
pub(crate) fn plan(o: &Observed, members: &[EtcdMember]) -> Option<Plan> {
    let mut ours: Vec<(&Seat, &EtcdMember)> =
        o.seats.iter().filter_map(|s| grow::listed(s, members).map(|m| (s, m))).collect();
    if ours.len() <= heal::wanted(o, members) {
        return None;
    }
    if let Some((seat, learner)) = ours.iter().find(|(_, m)| m.is_learner) {
        if is_about_to_replace(o, &ours) {
            return Some(Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: SLOW_LOOK_MS });
        }
        return Some(Plan::Do(Step::RemoveMember { node: seat.node.clone(), member: learner.id }));
    }
    if let Some(plan) = grow::unknown_members(o, members) {
        return Some(plan);
    }
    if ours.iter().any(|(s, m)| missed_an_answer(o, s, m)) {
        return Some(Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: FAST_LOOK_MS * 5 });
    }
    let zone = |node: &NodeName| o.nodes.iter().find(|n| n.name == *node).map(|n| n.zone.as_str());
    let zones: Vec<_> = ours.iter().map(|(seat, _)| zone(&seat.node)).collect();
    let crowd = |seat: &Seat| zones.iter().filter(|z| **z == zone(&seat.node)).count();
    let stays = |seat: &Seat| o.spec.keeps.as_ref() == Some(&seat.node);
    if o.spec.keeps.is_some() && !ours.iter().any(|(s, m)| stays(s) && is_healthy(m)) {
        return Some(Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: SLOW_LOOK_MS });
    }
    // One that is behind serves nobody who stays.
    let place = |(s, m): &(&Seat, &EtcdMember)| {
        (stays(s), is_healthy(m), !s.is_leaving, grow::is_caught_up(m), grow::leads(m))
    };
    ours.sort_by_key(|own| (place(own), Reverse(crowd(own.0)), Reverse(&own.0.node)));
    let obstacles: Vec<Option<Plan>> =
        ours.iter().map(|(seat, m)| obstacle(o, members, &ours, seat, m)).collect();
    let chosen = ours
        .iter()
        .zip(&obstacles)
        .position(|((seat, _), obstacle)| obstacle.is_none() && !stays(seat));
    match chosen.and_then(|index| ours.get(index)) {
        Some((seat, leaves)) => Some(remove(members, seat, leaves)),
        None => obstacles.into_iter().next().flatten(),
    }
}

/// Whether the learner may be there for a voter that is down: whoever leads since a moment ago has not seen for how long.
fn is_about_to_replace(o: &Observed, ours: &[(&Seat, &EtcdMember)]) -> bool {
    let mut voters = ours.iter().filter(|(_, m)| !m.is_learner);
    let is_new = |s: &Seat| {
        s.down_since_ms.is_none_or(|at| o.now_ms.saturating_sub(at) < o.replace_after_ms)
    };
    voters.clone().count() <= o.spec.size as usize
        && voters.any(|(s, m)| !is_healthy(m) && is_new(s))
}

/// Whether a voter has been unhealthy for a moment only, or is being defragmented. Of one that its seat was not told nothing is known, nor is anything waited for.
pub(crate) fn missed_an_answer(o: &Observed, seat: &Seat, member: &EtcdMember) -> bool {
    let is_new = seat.down_since_ms.is_none_or(|at| o.now_ms.saturating_sub(at) < DOWN_MS);
    let may_come_back = is_new || o.space.may_be_defragmenting(member.id, o.now_ms);
    !is_healthy(member) && !member.is_learner && seat.ordered == Some(member.id) && may_come_back
}

/// A healthy voter whose keeper does not stop it.
fn not_stopped(seat: &Seat, member: &EtcdMember, way_back: &str) -> Option<Plan> {
    (is_healthy(member) && seat.drains_in_vain >= DRAINS).then(|| {
        Plan::hold(
            HoldReason::MemberNotStopped,
            format!(
                "the keeper on {} was asked {DRAINS} times to stop {} and did not; check that the agent and the kubelet are \
                 running there, or {way_back}; the removal is retried after 5 min",
                seat.node, member.id
            ),
        )
    })
}

/// The last step of a removal: nobody goes who leads, or may lead.
fn remove(members: &[EtcdMember], seat: &Seat, leaves: &EtcdMember) -> Plan {
    let stay: Vec<&EtcdMember> =
        members.iter().filter(|m| m.id != leaves.id && !m.is_learner).collect();
    if grow::leads(leaves) {
        return match crate::pivot::successor(&stay) {
            Some(to) => Plan::Do(Step::MoveLeader { from: leaves.id, to }),
            None => Plan::wait(WaitFor::VotersHealthy),
        };
    }
    // One that did not answer may still lead: only a leader among those that stay proves that its removal ends no leadership.
    if !stay.iter().any(|m| grow::leads(m)) {
        return Plan::wait(WaitFor::VotersHealthy);
    }
    Plan::Do(Step::RemoveMember { node: seat.node.clone(), member: leaves.id })
}

/// The human's last word: it counts while it stands there.
#[must_use]
pub fn overrule(reason: HoldReason) -> String {
    format!(
        "; or, if you accept the risk, override this check with the annotation {OVERRULE}={reason}"
    )
}

/// Why a voter cannot go.
fn obstacle(
    o: &Observed,
    members: &[EtcdMember],
    ours: &[(&Seat, &EtcdMember)],
    seat: &Seat,
    leaves: &EtcdMember,
) -> Option<Plan> {
    let now = ours.len();
    let seen = voluntary(o, members);
    // What is down already costs nothing by going; what lives must leave enough that nobody is about to take down.
    let is_safe =
        may_remove(members, leaves.id) && (!is_healthy(leaves) || may_remove(&seen, leaves.id));
    let is_overruled = |reason| o.spec.overruled == Some(reason);
    let is_safe =
        is_safe || is_overruled(HoldReason::ToleranceTooLow) && leaves_a_quorum(members, leaves.id);
    if !is_safe {
        let down = ours
            .iter()
            .filter(|(s, m)| !is_healthy(m) || s.is_leaving)
            .map(|(s, _)| s.node.to_string());
        return Some(Plan::hold(
            HoldReason::ToleranceTooLow,
            format!(
                "removing {} on {} would leave too few healthy voters (down, cordoned or NotReady: {}); bring them back, or set \
                 spec.size back to {now}{}",
                leaves.id,
                seat.node,
                down.collect::<Vec<_>>().join(", "),
                if leaves_a_quorum(members, leaves.id) {
                    overrule(HoldReason::ToleranceTooLow)
                } else {
                    String::new()
                }
            ),
        ));
    }
    // Who may go all the same counts the others as they are.
    let seen = if is_overruled(HoldReason::ToleranceTooLow) { members.to_vec() } else { seen };
    let stays = ways::stays(&seen, leaves.id);
    // One on a machine that has been away for as long as it takes to replace it is lost with its member.
    let is_gone =
        seat.away_since_ms.is_some_and(|at| o.now_ms.saturating_sub(at) >= o.replace_after_ms);
    let needs =
        |a: &crate::ApiServer| a.lists.contains(&leaves.id) && !(is_gone && a.node == seat.node);
    let lost = ways::direct(o).find(|a| needs(a) && !a.lists.iter().any(&stays));
    if let Some(lost) = lost.filter(|_| !is_overruled(HoldReason::ApiServerWouldLoseEtcd)) {
        return Some(Plan::hold(
            HoldReason::ApiServerWouldLoseEtcd,
            format!(
                "the API server on {} lists {} on {} in --etcd-servers, and no healthy member that would remain; list all \
                 members there and restart it, or set spec.size back to {now}{}",
                lost.node,
                leaves.id,
                seat.node,
                overrule(HoldReason::ApiServerWouldLoseEtcd)
            ),
        ));
    }
    // An API server that a member was away from tries it again within gRPC's longest backoff. Until then it may have no way but the one that leaves.
    if is_healthy(leaves) && ways::are_lacking(o, &seen, leaves.id) {
        return Some(Plan::Wait {
            what: WaitFor::ApiServersReconnect,
            look_again_ms: SLOW_LOOK_MS,
        });
    }
    // Without it one that has to receive the data first would be needed for each write.
    let is_behind = |m: &&EtcdMember| {
        m.id != leaves.id && !m.is_learner && is_healthy(m) && !grow::is_caught_up(m)
    };
    if is_healthy(leaves) && members.iter().any(|m| is_behind(&m)) {
        return Some(Plan::wait(WaitFor::VotersHealthy));
    }
    not_stopped(seat, leaves, &format!("set spec.size back to {now}"))
}

/// Abort: learners first, then voters, the leader last, until only boot is listed; then the seats are given back.
pub(crate) fn back_to_boot(o: &Observed, members: &[EtcdMember]) -> Plan {
    let Some(boot) = o.boot.listed(members) else { return Plan::Done };
    if !is_healthy(boot) {
        return Plan::hold(
            HoldReason::ToleranceTooLow,
            "selfHosted.abort is set, but boot etcd is not healthy; the data is safe on the new members; bring boot etcd back, \
             or unset selfHosted.abort",
        );
    }
    let mut listed: Vec<(&Seat, &EtcdMember)> =
        o.seats.iter().filter_map(|s| grow::listed(s, members).map(|m| (s, m))).collect();
    listed.sort_by_key(|(_, m)| (!m.is_learner, grow::leads(m), is_healthy(m), m.id));
    let Some((seat, member)) = listed.first() else {
        return match o.seats.first() {
            Some(seat) => Plan::Do(Step::Unseat { node: seat.node.clone() }),
            None => Plan::Done,
        };
    };
    if !member.is_learner {
        let mut stranded =
            o.api_servers.iter().filter(|a| !a.lists.is_empty() && !a.lists.contains(&boot.id));
        let may_lose = o.spec.overruled == Some(HoldReason::ApiServerWouldLoseEtcd);
        if let Some(stranded) = stranded.next().filter(|_| !may_lose) {
            let way_out = if o.spec.abort { ", or unset selfHosted.abort" } else { "" };
            return Plan::hold(
                HoldReason::ApiServerWouldLoseEtcd,
                format!(
                    "the new members must be removed, but the API server on {} lists them and not boot etcd in --etcd-servers; \
                     add boot etcd there and restart it{way_out}{}",
                    stranded.node,
                    overrule(HoldReason::ApiServerWouldLoseEtcd)
                ),
            );
        }
        // A member that did not answer may lead: voters go only once boot says that it does.
        if !grow::leads(boot) {
            let leader = members.iter().find(|m| grow::leads(m));
            return match (leader, crate::pivot::successor(&[boot])) {
                (Some(leader), Some(to)) => Plan::Do(Step::MoveLeader { from: leader.id, to }),
                (Some(_), None) | (None, _) => Plan::wait(WaitFor::VotersHealthy),
            };
        }
        if !may_remove(members, member.id) {
            return Plan::wait(WaitFor::VotersHealthy);
        }
        if missed_an_answer(o, seat, member) {
            return Plan::Wait { what: WaitFor::VotersHealthy, look_again_ms: FAST_LOOK_MS * 5 };
        }
        if let Some(plan) = not_stopped(seat, member, "unset selfHosted.abort") {
            return plan;
        }
    }
    Plan::Do(Step::RemoveMember { node: seat.node.clone(), member: member.id })
}
