//! Evicts a learner that will not become a voter (see `docs/design/membership.md`).
//!
//! A learner has no vote, so this costs neither fault tolerance nor data. `placement.rs` then moves
//! the seat to the node whose last eviction is the oldest. If there is no other node, the same one
//! gets a member with a new name and ID.

use std::time::Duration;

use etcd_operator_types::Timestamp;

use crate::base::quorum::may_remove;
use crate::base::{has_corrupt_data, has_lost_data, is_caught_up, listed};
use crate::{
    Address, EtcdHealth, ListedMember, Node, NodeName, Observed, Obstacle, Plan, Seat, Step,
};

/// After this many learner timeouts, an hour by default, an eviction no longer outweighs the zones.
const RECENT_TIMEOUTS: u32 = 12;

/// Removes a learner that has stalled, lost its data or has a wrong address. Its ID must be in the
/// seat's order, because it cannot start before that.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let evicted = |seat: &Seat| {
        let member =
            listed(seat, members).filter(|m| m.is_learner && seat.ordered == Some(m.id))?;
        let is_due = is_stalled(o, seat, member)
            || has_wrong_address(o, seat, member)
            || ((has_lost_data(seat) || has_corrupt_data(seat))
                && !was_evicted_just_now(o, &seat.node));
        (is_due && may_remove(members, member.id))
            .then(|| Step::Evict { node: seat.node.clone(), member: member.id })
    };
    o.seats.iter().find_map(evicted).map(Plan::Do)
}

fn is_stalled(o: &Observed, seat: &Seat, member: &ListedMember) -> bool {
    !is_caught_up(member)
        && seat.no_progress_since.is_some_and(|since| o.now.since(since) >= o.learner_timeout)
}

/// Waiting cannot help such a learner. One that responds has joined after all.
fn has_wrong_address(o: &Observed, seat: &Seat, member: &ListedMember) -> bool {
    let has_moved = matches!(seat.address, Address::Moved { .. });
    member.health == EtcdHealth::Unknown && (has_moved || cannot_join(o, seat))
}

/// Whether the address of a seat's node keeps a new member from joining.
pub(crate) fn cannot_join(o: &Observed, seat: &Seat) -> bool {
    let node = o.nodes.iter().find(|node| node.name == seat.node);
    node.and_then(|node| node.obstacle.as_ref()).is_some_and(Obstacle::prevents_joining)
}

/// A disk that keeps losing its data causes at most one eviction per learner timeout.
fn was_evicted_just_now(o: &Observed, node: &NodeName) -> bool {
    let last = o.nodes.iter().find(|n| n.name == *node).and_then(|n| n.evicted_at);
    last.is_some_and(|at| o.now.since(at) < o.learner_timeout)
}

/// The backoff stops doubling at 64 learner timeouts, which is about five hours by default.
const MAX_DOUBLINGS: u32 = 6;

/// Whether a node may have a seat again: at once the first time, then after 2, 4, 8 … learner
/// timeouts. Each attempt transfers the data and leaves a directory on the node's disk.
pub(crate) fn may_return(o: &Observed, node: &Node) -> bool {
    let backoff = eviction_backoff(node.evictions, o.learner_timeout);
    node.evicted_at.is_none_or(|at| o.now.since(at) >= backoff)
}

/// How long a node waits for a seat after this many evictions.
#[must_use]
pub fn eviction_backoff(evictions: u32, learner_timeout: Duration) -> Duration {
    match evictions.saturating_sub(1).min(MAX_DOUBLINGS) {
        0 => Duration::ZERO,
        doublings => learner_timeout.saturating_mul(1 << doublings),
    }
}

/// The time of a node's eviction, if it is recent. Nodes without one are preferred, then the
/// oldest.
pub(crate) fn recent_eviction(o: &Observed, node: &Node) -> Option<Timestamp> {
    let limit = o.learner_timeout.saturating_mul(RECENT_TIMEOUTS);
    node.evicted_at.filter(|at| o.now.since(*at) < limit)
}
