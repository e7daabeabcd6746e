//! While an alarm of etcd's is raised it refuses writes: all with CORRUPT, all that may add something with NOSPACE. No intent, no order, no status and no Lease can be
//! written, and a controller that waited for one would wait for a human. What the planner then asks for (`plan/corrupt.rs`, `make_room` in `plan/space.rs`) goes to
//! etcd alone, by whoever has it in sight: the leader, and where its Lease cannot be renewed for that very reason, every replica.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_etcd::client::MemberStatus;
use etcd_operator_plan::{self as plan, Observed, Plan, Step};
use etcd_operator_types::MemberId;

use super::act::Outcome;
use super::etcd::Reading;
use super::memory::Memory;
use super::observe::{View, observed};
use super::{Context, ControllerError, figures, pass, status};
use crate::metrics;

/// What etcd, and the API with its words, answers to a write (`rpctypes.ErrCorrupt`, `rpctypes.ErrNoSpace`).
const REFUSALS: [&str; 2] =
    ["etcdserver: corrupt cluster", "etcdserver: mvcc: database space exceeded"];
/// How long after an alarm was taken back it is looked for every second, ms: etcd raises CORRUPT anew each minute until a later compaction.
const RAISED_AGAIN_MS: u64 = 150_000;
/// So many steps are told of once Events can be written again.
const UNTOLD: usize = 20;
/// How soon to look again.
const AGAIN: Duration = Duration::from_secs(1);

/// Whether the API refused a write as an alarm of etcd's is raised.
pub(crate) fn is_refusal(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if REFUSALS.iter().any(|refusal| status.message.contains(refusal)))
}

/// Whom etcd accuses of a wrong store.
pub(crate) fn accused(reading: &Reading) -> Vec<plan::MemberId> {
    named(reading, MemberStatus::accused)
}

/// Whose databases have reached their quota.
pub(crate) fn full(reading: &Reading) -> Vec<plan::MemberId> {
    named(reading, MemberStatus::full)
}

/// Whom alarms name, by what the members say that are furthest: one that is behind tells of what is over.
fn named(reading: &Reading, by: fn(&MemberStatus) -> Vec<MemberId>) -> Vec<plan::MemberId> {
    let known: Vec<&MemberStatus> = reading
        .members
        .iter()
        .filter_map(|(_, s)| s.as_ref())
        .filter(|s| s.leader.is_some())
        .collect();
    let newest = known.iter().map(|s| s.applied_index).max();
    let of_newest = known.iter().filter(|s| Some(s.applied_index) == newest);
    let named: BTreeSet<MemberId> = of_newest.flat_map(|s| by(s)).collect();
    named.into_iter().map(|id| plan::MemberId(id.0)).collect()
}

fn refuses_writes(reading: &Reading) -> bool {
    !accused(reading).is_empty() || !full(reading).is_empty()
}

/// A pass while an alarm is raised; `None` = none is, or something else comes first.
pub(crate) async fn pass(
    context: &Context,
    view: &View,
    memory: &mut Memory,
) -> Result<Option<(metrics::Outcome, Option<Duration>)>, ControllerError> {
    if !view.etcd.as_ref().is_ok_and(refuses_writes) {
        return Ok(None);
    }
    let seen = observed(view, memory, &context.args);
    let plan = plan::plan(&seen);
    if matches!(plan, Plan::Do(Step::Defragment { .. })) && context.remote.break_off(&view.name()) {
        tracing::warn!(
            "a database is full; it will be defragmented once the running backup has stopped"
        );
        return Ok(Some((metrics::Outcome::Waits, Some(AGAIN))));
    }
    let new = status::compute(context, view, memory, &seen, &plan);
    context
        .args
        .metrics
        .set_cluster(&view.name(), Some(figures::of(view, memory, &seen, &plan, &new)));
    if let Plan::Hold { reason, next_step } = &plan {
        tracing::warn!(%reason, "{next_step}");
    }
    // Where the API stands on another etcd, or has just got its own back.
    if (view.is_standalone() || matches!(plan, Plan::Hold { .. }))
        && let Err(error) = status::write(context, view, new, &plan, memory).await
    {
        tracing::debug!(%error, "failed to write the status");
    }
    let outcome = match &plan {
        Plan::Do(
            step @ (Step::CompareStores
            | Step::MoveLeader { .. }
            | Step::RemoveCorrupt { .. }
            | Step::DisarmCorrupt { .. }
            | Step::Compact
            | Step::Defragment { .. }
            | Step::DisarmNoSpace { .. }),
        ) => {
            take(context, view, memory, &seen, step).await?;
            metrics::Outcome::Step
        }
        // A pivot's; it goes as far as it can.
        Plan::Do(_) => return Ok(None),
        Plan::Hold { .. } => metrics::Outcome::Holds,
        Plan::Wait { what: plan::WaitFor::VotersHealthy | plan::WaitFor::Unpause, .. } => {
            metrics::Outcome::Waits
        }
        // A pivot's, too.
        Plan::Wait { .. } | Plan::Done => return Ok(None),
    };
    let pause = if outcome == metrics::Outcome::Step {
        AGAIN
    } else {
        Duration::from_millis(plan::SLOW_LOOK_MS)
    };
    Ok(Some((outcome, Some(pause))))
}

/// How soon to look again at a cluster that has settled, if that is soon: its alarm was taken back just now.
pub(crate) fn looks_again(view: &View, memory: &Memory) -> Option<Duration> {
    memory.disarmed_ms.filter(|at| view.now_ms.saturating_sub(*at) < RAISED_AGAIN_MS).map(|_| AGAIN)
}

/// Nothing is announced: whoever else does the same does it to the same member.
async fn take(
    context: &Context,
    view: &View,
    memory: &mut Memory,
    seen: &Observed,
    step: &Step,
) -> Result<(), ControllerError> {
    if view.is_stale() || !pass::is_as_planned(view, memory).await {
        return Ok(());
    }
    let (accused, full) = (&seen.accused, &seen.space.full);
    tracing::warn!(cluster = %view.name(), step = ?step, ?accused, ?full, "taking a step while etcd rejects writes");
    // One that etcd has not taken, or not answered, explains nothing.
    if pass::act(context, view, memory, step).await? == Outcome::NotYet {
        return Ok(());
    }
    match step {
        Step::RemoveCorrupt { .. } => memory.removed_ms = Some(view.now_ms),
        Step::DisarmCorrupt { .. } => {
            memory.disarmed_ms = Some(view.now_ms);
            // If it is raised again, something is different.
            memory.stores = None;
        }
        Step::DisarmNoSpace { .. } => memory.disarmed_ms = Some(view.now_ms),
        _ => {}
    }
    if !matches!(step, Step::CompareStores | Step::Compact) && memory.untold.len() < UNTOLD {
        memory.untold.push((step.clone(), seen.clone()));
    }
    // With the last alarm gone Events can be written again.
    if memory.disarmed_ms == Some(view.now_ms) && accused.len() + full.len() == 1 {
        for (step, seen) in memory.untold.split_off(0) {
            status::event(context, view, &seen, &step, None).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_api_says_of_an_alarm_is_told_from_other_refusals() {
        let error = |message: &str| {
            kube::Error::Api(Box::new(kube::core::Status {
                message: message.into(),
                code: 500,
                ..Default::default()
            }))
        };
        assert!(is_refusal(&error(
            "rpc error: code = DataLoss desc = etcdserver: corrupt cluster"
        )));
        assert!(is_refusal(&error("etcdserver: mvcc: database space exceeded")));
        assert!(!is_refusal(&error("etcdserver: request timed out")));
    }
}
