//! The timer that ends a wait. The status has its time and not the time left, so that it does not
//! change while the operator waits.

use std::time::Duration;

use etcd_operator_api::EtcdMember;
use etcd_operator_api::cluster::Deadline;
use etcd_operator_plan::lifecycle::preflight::AGENT_TIMEOUT;
use etcd_operator_plan::{HoldReason, Observed, Plan, Timer, WaitFor};
use etcd_operator_types::Timestamp;

use super::waits::STALL_REPORTED_AFTER;
use super::{messages, restarts};
use crate::cluster::observe::rollout;
use crate::cluster::view::View;
use crate::state::{ClusterState, Listed};

/// A deadline is reported once it has stayed the same for this long. Otherwise a short wait, or a
/// timer that keeps being restarted, would cause a write in each reconcile.
const STEADY_FOR: Duration = Duration::from_secs(2);

/// When a timer runs out, and what the operator does then.
type Candidate = (Timestamp, String);

/// The deadline for the status. `settle` is how long a member must stay healthy with a new pod.
pub(super) fn steady(
    view: &View,
    state: &mut ClusterState,
    observed: &Observed,
    plan: &Plan,
    settle: Duration,
) -> Option<Deadline> {
    let previous = state.reported.deadline.take();
    let candidates = of_planner(observed, plan)
        .into_iter()
        .chain(view.listed().iter().filter_map(|member| of_restart(view, observed, member)))
        .chain(of_controller(view, state, plan, settle));
    let (time, next) = candidates.filter(|(time, _)| *time > view.now).min()?;
    let deadline = Deadline { time: time.to_string(), next };
    let since = previous.filter(|(before, _)| *before == deadline).map_or(view.now, |(_, at)| at);
    state.reported.deadline = Some((deadline.clone(), since));
    (view.now.since(since) >= STEADY_FOR).then_some(deadline)
}

fn of_planner(observed: &Observed, plan: &Plan) -> Option<Candidate> {
    let mut observed = observed.clone();
    for seat in &mut observed.seats {
        seat.no_progress_since.take_if(|since| observed.now.since(*since) < STALL_REPORTED_AFTER);
    }
    let Timer { at, next, loses } = Timer::of(&observed, plan)?;
    observed.now = at;
    let next = match (next, loses) {
        (Plan::Hold { reason: HoldReason::MemberDown, .. }, Some(node)) => {
            format!("replacing the member on {node}, as soon as another node is free")
        }
        (Plan::Do(_), Some(node)) => {
            format!("replacing the member on {node}")
        }
        (Plan::Do(step), _) => messages::step(&observed, &step),
        (Plan::Hold { reason, .. }, _) => format!("giving up the wait, with the reason {reason}"),
        (Plan::Wait { .. } | Plan::Done, _) => "going on".into(),
    };
    Some((at, next))
}

fn of_restart(view: &View, observed: &Observed, member: &Listed) -> Option<Candidate> {
    let next = format!("reporting the restart of {} as overdue", member.display_name());
    Some((restarts::deadline(view, observed, member)?, next))
}

/// The timers that change the planner's input, so that the planner cannot find them.
fn of_controller(
    view: &View,
    state: &ClusterState,
    plan: &Plan,
    settle: Duration,
) -> Option<Candidate> {
    match plan {
        Plan::Wait { what: WaitFor::MemberRestart, .. } => {
            view.seats().into_iter().find_map(|member| of_new_pod(view, member, settle))
        }
        Plan::Wait { what: WaitFor::PreflightChecks, .. } => {
            let run = state.pivot.attempt.preflight.as_ref()?;
            Some((run.requested_at + AGENT_TIMEOUT, "reporting the agents that are silent".into()))
        }
        Plan::Hold { reason: HoldReason::MemberNotStopped, .. } => {
            Some((state.membership.failed_drains.expiry()?, "retrying the removal".into()))
        }
        Plan::Hold { reason: HoldReason::HashMismatch, .. } => {
            let last = state.maintenance.comparison.as_ref()?;
            Some((last.at + last.lifetime(), "comparing the members' hashes again".into()))
        }
        Plan::Do(_) | Plan::Wait { .. } | Plan::Hold { .. } | Plan::Done => None,
    }
}

fn of_new_pod(view: &View, member: &EtcdMember, settle: Duration) -> Option<Candidate> {
    let health = rollout::health(view, member);
    let (requested, healthy) = (health.requested_at?, health.healthy_since?);
    let next = format!("going on, if etcd on {} stays healthy", member.spec.node_name);
    (health.is_healthy && healthy > requested).then(|| (healthy + settle, next))
}
