//! Finds the timer that ends a wait or a hold.
//!
//! The planner is asked what it would do at later times, with all else unchanged. So no rule has to
//! describe its timers, and the result cannot differ from what the rules do.

use std::time::Duration;

use etcd_operator_types::Timestamp;

use crate::membership::replace;
use crate::{Etcd, NodeName, Observed, Plan, Step};

/// More than the longest timer, which is the backoff after many evictions.
const HORIZON: Duration = Duration::from_hours(24);

/// The moment at which a wait or a hold ends, unless something else happens first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timer {
    /// When it runs out.
    pub at: Timestamp,
    /// The plan from then on.
    pub next: Plan,
    /// The node whose member counts as lost from then on.
    pub loses: Option<NodeName>,
}

impl Timer {
    /// The timer of `plan`, which is the plan for `o`.
    #[must_use]
    pub fn of(o: &Observed, plan: &Plan) -> Option<Self> {
        if matches!(plan, Plan::Do(_) | Plan::Done) {
            return None;
        }
        let mut later = o.clone();
        let mut has_ended = |at: Timestamp| {
            later.now = at;
            !continues(o, plan, &crate::plan(&later))
        };
        let (mut before, mut at) = (o.now, o.now + HORIZON);
        // A hold that precedes the planner's rules has none of their timers.
        if !has_ended(at) || has_ended(before) {
            return None;
        }
        while at.since(before) > Duration::from_millis(1) {
            let middle = before + at.since(before) / 2;
            if has_ended(middle) {
                at = middle;
            } else {
                before = middle;
            }
        }
        later.now = at;
        let loses = lost(&later).filter(|_| lost(o).is_none());
        Some(Self { at, next: crate::plan(&later), loses })
    }
}

/// Whether `later` is still the same wait or hold.
fn continues(o: &Observed, plan: &Plan, later: &Plan) -> bool {
    match (plan, later) {
        (Plan::Wait { what, .. }, Plan::Wait { what: other, .. }) => what == other,
        (Plan::Hold { reason, .. }, Plan::Hold { reason: other, .. }) => reason == other,
        // Routine maintenance only interrupts a wait.
        (_, Plan::Do(Step::Defragment { .. })) => o.space.full.is_empty(),
        _ => false,
    }
}

fn lost(o: &Observed) -> Option<NodeName> {
    let Etcd::Known { members, .. } = &o.etcd else { return None };
    replace::lost(o, members).map(|(seat, _)| seat.node.clone())
}
