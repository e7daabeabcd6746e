//! Moves the leadership off a slow disk, to the node that an administrator names in an annotation,
//! or to a node with an API server. Otherwise the leader is etcd's own choice.

use std::time::Duration;

use crate::base::{leads, listed, move_leader, seated, successor};
use crate::{ListedMember, Observed, Plan, Seat, Step};

/// The least time between two transfers for the same cause. If the leader's own load slows its disk,
/// or it keeps losing elections, the leadership would otherwise go round and round.
const COOLDOWN: Duration = Duration::from_secs(300);
/// How long a member must have been healthy before it takes over from a leader that could go on.
const STEADY: Duration = Duration::from_secs(30);

pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    on_request(o, members).or_else(|| to_api_server(o, members))
}

/// Does nothing if that node has no voter, is about to be taken down, or has the only slow disk.
fn on_request(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let seat = o
        .seats
        .iter()
        .find(|seat| Some(&seat.node) == o.spec.leader.as_ref() && !seat.is_leaving)?;
    let wanted = listed(seat, members)
        .filter(|it| !it.is_learner && !leads(it) && !is_only_slow_voter(it, members))?;
    let from = members.iter().find(|member| leads(member))?.id;
    Some(move_leader(from, &[wanted]))
}

/// A member on a worker may be far away, and as the leader it would add that distance to every write
/// twice. Nothing is waited for, and only relays repeat the writes that a transfer drops.
fn to_api_server(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let (seat, leader) = seated(o, members).find(|(_, member)| leads(member))?;
    // The API server of a control-plane node may only be restarting.
    let is_on_worker = o.nodes.iter().any(|node| node.name == seat.node && node.is_worker);
    let is_wanted =
        !is_on_worker || leader.has_api_server || o.spec.leader.as_ref() == Some(&seat.node);
    let mut transfers = o.leader_returned_at.into_iter().chain(o.leader_moved_at);
    if is_wanted || !o.all_relayed || transfers.any(|at| o.now.since(at) < COOLDOWN) {
        return None;
    }
    let is_better = |(seat, member): &(&Seat, &ListedMember)| {
        let is_steady = seat.up_since.is_some_and(|at| o.now.since(at) >= STEADY);
        let may_lead = !member.is_learner && !member.is_slow && !seat.is_leaving;
        member.has_api_server && is_steady && may_lead
    };
    let better = Vec::from_iter(seated(o, members).filter(is_better).map(|(_, member)| member));
    Some(Plan::Do(Step::MoveLeader { from: leader.id, to: successor(&better)? }))
}

/// Every write waits for the leader's disk, but only for the faster followers. It never waits for a
/// successor, so that a slow disk blocks no other work.
pub(crate) fn slow_disk(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let is_cooling_down = o.leader_moved_at.is_some_and(|at| o.now.since(at) < COOLDOWN);
    off_slow_disk(members).filter(|plan| !is_cooling_down && matches!(plan, Plan::Do(_)))
}

/// The transfer from a leader that is the only slow voter.
pub(crate) fn off_slow_disk(members: &[ListedMember]) -> Option<Plan> {
    let leader = members.iter().find(|it| leads(it) && is_only_slow_voter(it, members))?;
    let others = Vec::from_iter(members.iter().filter(|it| it.id != leader.id && !it.is_learner));
    Some(move_leader(leader.id, &others))
}

/// Whether a voter is slow, and there are others, none of which is.
pub(crate) fn is_only_slow_voter(member: &ListedMember, members: &[ListedMember]) -> bool {
    let mut others = members.iter().filter(|it| it.id != member.id && !it.is_learner).peekable();
    member.is_slow && others.peek().is_some() && others.all(|it| !it.is_slow)
}
