//! Recovery from the alarm NOSPACE, during which etcd rejects every write that may add data.
//!
//! The writes of the Kubernetes API fail too, so no step can be announced, and each must be safe to
//! repeat by any replica. Old revisions are compacted, the members are defragmented, and the alarm
//! is disarmed once every database is below its quota. No current data is deleted.

use std::time::Duration;

use super::defragment::next;
use crate::base::quorum::is_healthy;
use crate::base::{is_caught_up, seat_of};
use crate::observed::LONGEST_DEFRAGMENTATION;
use crate::{HoldReason, ListedMember, Observed, Plan, SLOW_REQUEUE, Step, WaitFor};

/// The least time between two defragmentations of a member. Without it, one whose disk has no space
/// for the new file would never serve clients.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The next step while the alarm NOSPACE is raised.
pub(crate) fn plan(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let space = &o.space;
    let alarmed = *space.full.first()?;
    // The alarm outlives its member.
    if let Some(gone) = space.full.iter().find(|id| !members.iter().any(|m| m.id == **id)) {
        return Some(Plan::Do(Step::DisarmNoSpace { member: *gone }));
    }
    if o.boot.listed(members).is_some() {
        return Some(full(
            "the operator does not repair this during a pivot; compact, defragment each member, \
             and disarm the alarm",
        ));
    }
    // Another controller may be defragmenting a silent member. The wait is limited, because a dead
    // member cannot be replaced until writes succeed.
    let wait = Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: SLOW_REQUEUE / 5 };
    if members.iter().any(|m| !m.is_learner && !is_healthy(m) && !is_long_down(o, m)) {
        return Some(wait);
    }
    if !space.is_compacted {
        return Some(Plan::Do(Step::Compact));
    }
    if let Some(hold) = beyond_repair(o, members) {
        return Some(hold);
    }
    // If a dead member leaves no quorum without this one, reads pause for these few seconds too.
    let large = members.iter().filter(|m| is_healthy(m) && is_too_large(o, m));
    // One that lags may be receiving a snapshot. Before etcd 3.5.23 and 3.6.5, a defragmentation
    // at that moment corrupts it (etcd#20271).
    if let Some(plan) = next(members, large.clone().filter(|m| is_caught_up(m))) {
        return Some(plan);
    }
    if large.count() > 0 {
        return Some(wait);
    }
    if space.has_alarm_returned(alarmed, o.now) {
        return Some(full(&format!(
            "all databases appear to be below their quota, but member {alarmed} raised its alarm \
             again less than 10 min after it was disarmed; compare its quota \
             (--quota-backend-bytes) with its size"
        )));
    }
    Some(Plan::Do(Step::DisarmNoSpace { member: alarmed }))
}

/// Whether a voter has been silent for longer than a defragmentation takes, or has no seat.
fn is_long_down(o: &Observed, member: &ListedMember) -> bool {
    let seat = seat_of(o, member);
    seat.is_none_or(|s| s.down_since.is_some_and(|at| o.now.since(at) >= LONGEST_DEFRAGMENTATION))
}

fn describe(o: &Observed, member: &ListedMember) -> String {
    let seat = seat_of(o, member);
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
fn beyond_repair(o: &Observed, members: &[ListedMember]) -> Option<Plan> {
    let space = &o.space;
    let answering =
        || members.iter().filter(|m| is_healthy(m)).filter_map(|m| Some((m, space.of(m.id)?)));
    // Its alarm would be raised again with the next write, whatever became of the others.
    if let Some((member, db)) = answering().find(|(_, db)| !db.fits(db.in_use)) {
        return Some(full(&format!(
            "{} of the {} MiB of {} are in use even after compaction; delete data that is not \
             needed",
            db.in_use >> 20,
            db.quota >> 20,
            describe(o, member)
        )));
    }
    let is_large = |m: &&ListedMember| is_too_large(o, m);
    if let Some(learner) = members.iter().filter(|m| m.is_learner).find(is_large) {
        return Some(full(&format!(
            "etcd cannot defragment a learner, and {} is one; run etcdctl member remove {}, and \
             the operator adds a new one",
            describe(o, learner),
            learner.id
        )));
    }
    let was_defragmented =
        |m: &&ListedMember| space.was_defragmented_within(m.id, o.now, RETRY_AFTER);
    if let Some(member) = members.iter().filter(is_large).find(was_defragmented) {
        return Some(full(&format!(
            "{} was defragmented less than a minute ago, but is full again or did not shrink; the \
             operator will retry; check its etcd's log, that its disk has space for a second copy \
             of the database, and which client writes so much",
            describe(o, member)
        )));
    }
    None
}

fn is_too_large(o: &Observed, member: &ListedMember) -> bool {
    o.space.of(member.id).is_some_and(|db| !db.fits(db.size))
}
