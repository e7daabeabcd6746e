//! Recovery from the alarm NOSPACE, during which etcd rejects every write that may add data.
//!
//! The writes of the Kubernetes API fail too, so no step can be announced, and each must be safe to
//! repeat by any replica. Old revisions are compacted, the members are defragmented, and the alarm
//! is disarmed once every database is below its quota. No current data is deleted.

use std::time::Duration;

use etcd_operator_types::{Bytes, Timestamp};

use super::defragment::next;
use crate::base::is_caught_up;
use crate::base::quorum::is_healthy;
use crate::observed::LONGEST_DEFRAGMENTATION;
use crate::{HoldReason, ListedMember, Observed, Plan, SLOW_REQUEUE, Seat, Space, Step, WaitFor};

/// The least time between two defragmentations of a member. Without it, one whose disk has no space
/// for the new file would never serve clients.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The next step while the alarm NOSPACE is raised.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let are_listed = o.space.full.iter().all(|id| members.iter().any(|m| m.id == *id));
    if !o.space.full.is_empty() && are_listed && o.boot.listed(members).is_some() {
        return Some(full(
            "the operator does not repair this during a pivot; compact, defragment each member, \
             and disarm the alarm",
        ));
    }
    repair(&o.space, members, &o.seats, o.now)
}

/// The same for any etcd. One that the operator does not run has no seats.
pub(crate) fn repair(
    space: &Space,
    members: &[ListedMember],
    seats: &[Seat],
    now: Timestamp,
) -> Option<Plan> {
    let alarmed = *space.full.first()?;
    // The alarm outlives its member.
    if let Some(gone) = space.full.iter().find(|id| !members.iter().any(|m| m.id == **id)) {
        return Some(Plan::Do(Step::DisarmNoSpace { member: *gone }));
    }
    // Another controller may be defragmenting a silent member. The wait is limited, because a dead
    // member cannot be replaced until writes succeed.
    let wait = Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: SLOW_REQUEUE / 5 };
    if members.iter().any(|m| !m.is_learner && !is_healthy(m) && !is_long_down(seats, m, now)) {
        return Some(wait);
    }
    if !space.is_compacted {
        return Some(Plan::Do(Step::Compact));
    }
    if let Some(hold) = beyond_repair(space, members, seats, now) {
        return Some(hold);
    }
    // If a dead member leaves no quorum without this one, reads pause for these few seconds too.
    let large = members.iter().filter(|m| is_healthy(m) && is_too_large(space, m));
    // One that lags may be receiving a snapshot. Before etcd 3.5.23 and 3.6.5, a defragmentation
    // at that moment corrupts it (etcd#20271).
    if let Some(plan) = next(members, large.clone().filter(|m| is_caught_up(m))) {
        return Some(plan);
    }
    if large.count() > 0 {
        return Some(wait);
    }
    if space.has_alarm_returned(alarmed, now) {
        return Some(full(&format!(
            "all databases appear to be below their quota, but member {alarmed} raised its alarm \
             again less than 10 min after it was disarmed; compare its quota \
             (--quota-backend-bytes) with its size"
        )));
    }
    Some(Plan::Do(Step::DisarmNoSpace { member: alarmed }))
}

/// Whether a voter has been silent for longer than a defragmentation takes, or has no seat.
fn is_long_down(seats: &[Seat], member: &ListedMember, now: Timestamp) -> bool {
    let is_long = |at| now.since(at) >= LONGEST_DEFRAGMENTATION;
    seat_of(seats, member).is_none_or(|seat| seat.down_since.is_some_and(is_long))
}

fn seat_of<'a>(seats: &'a [Seat], member: &ListedMember) -> Option<&'a Seat> {
    seats.iter().find(|seat| member.peer_urls.contains(&seat.peer_url))
}

fn describe(seats: &[Seat], member: &ListedMember) -> String {
    let seat = seat_of(seats, member);
    seat.map_or_else(|| format!("member {}", member.id), |s| format!("{} on {}", member.id, s.node))
}

fn full(why: &str) -> Plan {
    Plan::hold(
        HoldReason::DatabaseFull,
        format!(
            "a database has reached its quota, and etcd rejects all writes except deletes (alarm \
             NOSPACE): {why} (see DatabaseFull in docs/runbooks/reasons.md)"
        ),
    )
}

/// The hold for a database that defragmentation cannot bring below its quota.
fn beyond_repair(
    space: &Space,
    members: &[ListedMember],
    seats: &[Seat],
    now: Timestamp,
) -> Option<Plan> {
    let answering =
        || members.iter().filter(|m| is_healthy(m)).filter_map(|m| Some((m, space.of(m.id)?)));
    // Its alarm would be raised again with the next write, whatever became of the others.
    if let Some((member, db)) = answering().find(|(_, db)| !db.fits(db.in_use)) {
        let top = space.top_consumer.as_ref().map(|top| format!(", and the top consumer is {top}"));
        return Some(full(&format!(
            "{} of the {} of {} are in use even after compaction{}; delete data that is not needed",
            Bytes(db.in_use),
            Bytes(db.quota),
            describe(seats, member),
            top.unwrap_or_default()
        )));
    }
    let is_large = |m: &&ListedMember| is_too_large(space, m);
    if let Some(learner) = members.iter().filter(|m| m.is_learner).find(is_large) {
        return Some(full(&format!(
            "etcd cannot defragment a learner, and {} is one; run etcdctl member remove {}, and \
             a new one can be added afterwards",
            describe(seats, learner),
            learner.id
        )));
    }
    let was_defragmented =
        |m: &&ListedMember| space.was_defragmented_within(m.id, now, RETRY_AFTER);
    if let Some(member) = members.iter().filter(is_large).find(was_defragmented) {
        return Some(full(&format!(
            "{} was defragmented less than a minute ago, but is full again or did not shrink; \
             check its etcd's log, that its disk has space for a second copy \
             of the database, and which client writes so much",
            describe(seats, member)
        )));
    }
    None
}

fn is_too_large(space: &Space, member: &ListedMember) -> bool {
    space.of(member.id).is_some_and(|db| !db.fits(db.size))
}
