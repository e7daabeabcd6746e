//! Questions about members and seats that all rules ask.

pub(crate) mod quorum;
pub(crate) mod reachability;

use std::time::Duration;

use etcd_operator_types::KeeperReason;
use etcd_operator_types::names::OVERRULE;
use quorum::{is_healthy, leaves_a_quorum};

use crate::{
    AgentView, EtcdHealth, HoldReason, KeeperView, ListedMember, MemberId, Node, Observed, Plan,
    Readiness, RemovalCause, Seat, Step, Unreachable, WaitFor, is_data_lost,
};

/// Entries that a learner may lag behind the leader's commit index and still count as caught up. At
/// 2,000 writes/s this is 50 ms.
pub const CAUGHT_UP_ENTRIES: u64 = 100;

/// A voter that has been unhealthy for less than this is waited for. It may only have missed one
/// request, and a member that counts as dead is removed without a drain.
const BRIEF_OUTAGE: Duration = Duration::from_secs(10);

/// The member of a seat. It is found by its peer URL, because it has no name until it has started.
pub(crate) fn listed<'a>(seat: &Seat, members: &'a [ListedMember]) -> Option<&'a ListedMember> {
    members.iter().find(|m| seat.url_of.is_none() && m.peer_urls.contains(&seat.peer_url))
}

/// The seats that have a member, with that member.
pub(crate) fn seated<'a>(
    o: &'a Observed,
    members: &'a [ListedMember],
) -> impl Iterator<Item = (&'a Seat, &'a ListedMember)> {
    o.seats.iter().filter_map(|seat| Some((seat, listed(seat, members)?)))
}

/// The seat at a member's peer URL.
pub(crate) fn seat_of<'a>(o: &'a Observed, member: &ListedMember) -> Option<&'a Seat> {
    o.seats.iter().find(|seat| member.peer_urls.contains(&seat.peer_url))
}

/// Whether a member reports that it is the leader.
pub(crate) fn leads(member: &ListedMember) -> bool {
    matches!(member.health, EtcdHealth::Healthy { is_leader: true, .. })
}

/// Whether a member is healthy and has applied what the others have.
pub(crate) fn is_caught_up(member: &ListedMember) -> bool {
    matches!(member.health, EtcdHealth::Healthy { lag: (now, _), .. } if now <= CAUGHT_UP_ENTRIES)
}

/// The larger lag of the last two samples, if the member had caught up in both.
pub(crate) fn steady_lag(member: &ListedMember) -> Option<u64> {
    let EtcdHealth::Healthy { lag: (now, before), .. } = member.health else { return None };
    Some(now.max(before?)).filter(|lag| *lag <= CAUGHT_UP_ENTRIES)
}

/// The best next leader among the voters that had caught up in both samples: one on a node with an
/// API server, and then the one with the least lag. One with a slow disk is chosen only if no other
/// is healthy.
pub(crate) fn successor(voters: &[&ListedMember]) -> Option<MemberId> {
    let has_fast = voters.iter().any(|m| is_healthy(m) && !m.is_slow);
    let suitable = voters.iter().filter(|m| !(has_fast && m.is_slow));
    let ranks = suitable.filter_map(|m| Some((!m.has_api_server, steady_lag(m)?, m.id)));
    ranks.min().map(|(_, _, id)| id)
}

/// Transfers the leadership to the best of the candidates, or waits until one has caught up.
pub(crate) fn move_leader(from: MemberId, candidates: &[&ListedMember]) -> Plan {
    match successor(candidates) {
        Some(to) => Plan::Do(Step::MoveLeader { from, to }),
        None => Plan::wait(WaitFor::VotersHealthy),
    }
}

/// Takes a step that stops a member. A leader first transfers its leadership to another voter.
pub(crate) fn after_moving_leader(
    members: &[ListedMember],
    member: &ListedMember,
    step: Step,
) -> Plan {
    let others = Vec::from_iter(members.iter().filter(|m| m.id != member.id && !m.is_learner));
    if leads(member) && !others.is_empty() {
        move_leader(member.id, &others)
    } else {
        Plan::Do(step)
    }
}

pub(crate) fn remove_member(seat: &Seat, member: &ListedMember, cause: RemovalCause) -> Plan {
    Plan::Do(Step::RemoveMember { node: seat.node.clone(), member: member.id, cause })
}

/// Whether a voter has only just become unhealthy, or is being defragmented. One whose ID is not in
/// its seat's order is not tracked, and not waited for.
pub(crate) fn may_be_back_soon(o: &Observed, seat: &Seat, member: &ListedMember) -> bool {
    let is_new = seat.down_since.is_none_or(|at| o.now.since(at) < BRIEF_OUTAGE);
    let may_come_back = is_new || o.space.may_be_defragmenting(member.id, o.now);
    !is_healthy(member) && !member.is_learner && seat.ordered == Some(member.id) && may_come_back
}

/// Whether the agent's reports are current. Otherwise its node may be off.
pub(crate) fn is_agent_available(o: &Observed, seat: &Seat) -> bool {
    let answers = |n: &Node| n.agent == AgentView::Fresh && n.readiness != Readiness::NotReady;
    o.nodes.iter().any(|n| n.name == seat.node && answers(n))
}

/// Whether a learner could be added there now.
pub(crate) fn is_prepared(o: &Observed, seat: &Seat) -> bool {
    is_agent_available(o, seat)
        && !matches!(seat.keeper, KeeperView::NotPrepared { .. } | KeeperView::Refused { .. })
}

/// Whether the keeper will never start this member again. Its other refusals may be temporary.
pub(crate) fn has_lost_data(seat: &Seat) -> bool {
    seat.keeper.refusal().is_some_and(is_data_lost)
}

/// Whether etcd cannot run on the seat's data, or found that it differs from its peers'.
pub(crate) fn has_corrupt_data(seat: &Seat) -> bool {
    seat.keeper.refusal() == Some(KeeperReason::DataCorrupt)
}

/// The hold for a seat whose keeper refuses to start etcd.
pub(crate) fn hold_if_refused(seat: &Seat) -> Option<Plan> {
    let KeeperView::Refused { reason, message } = &seat.keeper else { return None };
    Some(refused(seat, reason, message))
}

pub(crate) fn refused(seat: &Seat, reason: &str, message: &str) -> Plan {
    Plan::hold(
        HoldReason::MemberRefused,
        format!("the keeper on {} refuses to start etcd: {reason}: {message}", seat.node),
    )
}

/// The end of a message that says how to override a hold. The override lasts as long as the
/// annotation.
#[must_use]
pub fn overrule(reason: HoldReason) -> String {
    format!(
        "; or, if you accept the risk, override this check with the annotation {OVERRULE}={reason}"
    )
}

/// The command that removes a member, unless the others would have no quorum without it.
pub(crate) fn removal_command(members: &[ListedMember], id: MemberId) -> Option<String> {
    leaves_a_quorum(members, id).then(|| format!("`etcdctl member remove {id}`"))
}

/// The advice while it is unknown which member can be spared.
pub(crate) fn remove_none_yet(reason: HoldReason) -> String {
    format!("remove no member before you have read {reason} in docs/runbooks/reasons.md")
}

/// The hold while the member list cannot be read. `message` is used if the members are the cause.
pub(crate) fn unreachable(cause: &Unreachable, why: &str, message: String) -> Plan {
    match cause {
        Unreachable::Members | Unreachable::Certificate => {
            Plan::hold(HoldReason::EtcdUnreachable, message)
        }
        Unreachable::Ca => Plan::hold(HoldReason::CaSecretUnusable, why),
        Unreachable::Boot => Plan::hold(
            HoldReason::BootUnreachable,
            format!(
                "boot etcd does not respond: {why}; check \
                 spec.selfHosted.bootMemberClientEndpoint, and that boot etcd is running and \
                 listening there with TLS"
            ),
        ),
        Unreachable::Distrust { endpoint, secret } => Plan::hold(
            HoldReason::CaNotTrustedByBoot,
            format!(
                "{endpoint} and the CA in Secret {secret} do not trust each other; store the CA \
                 that signed boot etcd's certificates in that Secret ({why})"
            ),
        ),
    }
}
