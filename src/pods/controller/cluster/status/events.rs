//! The Events of a reconcile.

use etcd_operator_api::condition::ConditionType;
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus};
use etcd_operator_plan::{Observed, Plan, Step};
use etcd_operator_types::PivotPhase;
use kube::runtime::events::EventType::{Normal, Warning};

use super::messages;
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::ControllerError;
use crate::objects::events::record;
use crate::state::Reported;

/// Reports a new status that is blocked, degraded, or has completed the pivot.
pub(super) async fn status(
    context: &Context,
    view: &View,
    reported: &mut Reported,
    status: &EtcdClusterStatus,
    plan: &Plan,
) {
    // The stored status decides, because another controller may have reported it.
    if completes_pivot(&view.status, status) {
        let note = "boot etcd has been removed; the cluster is self-hosted";
        record(context, &view.cluster, Normal, "PivotComplete", note.to_owned()).await;
    }
    let degraded = status.conditions.iter().find(|condition| {
        condition.type_ == ConditionType::Degraded.to_string() && condition.status == "True"
    });
    match degraded {
        Some(condition) if reported.event != condition.message => {
            reported.event.clone_from(&condition.message);
            record(context, &view.cluster, Warning, &condition.reason, reported.event.clone())
                .await;
        }
        None if *plan == Plan::Done => reported.event.clear(),
        Some(_) | None => {}
    }
}

fn completes_pivot(before: &EtcdClusterStatus, after: &EtcdClusterStatus) -> bool {
    let is_complete = |status: &EtcdClusterStatus| {
        status.pivot.as_ref().and_then(|pivot| pivot.phase()) == Some(PivotPhase::Complete)
    };
    is_complete(after) && !is_complete(before)
}

/// Reports a step that changes the membership or takes a member down.
pub(crate) async fn step(
    context: &Context,
    view: &View,
    observed: &Observed,
    step: &Step,
    error: Option<&ControllerError>,
) {
    let (type_, reason) = match step {
        Step::Evict { .. } | Step::EvictKubeadmLearner { .. } => (Warning, "EvictLearner"),
        Step::RemoveMember { cause, .. } if cause.is_loss() => (Warning, step.kind()),
        Step::RemoveCorrupt { .. } | Step::DisarmCorrupt { .. } | Step::DisarmNoSpace { .. } => {
            (Warning, step.kind())
        }
        Step::AddLearner { .. }
        | Step::Promote { .. }
        | Step::MoveLeader { .. }
        | Step::RemoveBoot { .. }
        | Step::RemoveMember { .. }
        | Step::Readdress { .. }
        | Step::Compact
        | Step::Defragment { .. }
        | Step::EnableDowngrade
        | Step::CancelDowngrade
        | Step::RollOut { .. }
        | Step::RollBack { .. }
        | Step::AdoptMember { .. }
        | Step::ReleaseMember { .. }
        | Step::UpgradeKeeper { .. } => (Normal, step.kind()),
        _ => return,
    };
    let note = messages::step(observed, step);
    match error {
        None => record(context, &view.cluster, type_, reason, note).await,
        Some(error) => {
            record(context, &view.cluster, Warning, reason, format!("{note}: {error}")).await
        }
    }
}

pub(crate) async fn recovered(context: &Context, cluster: &EtcdCluster, note: String) {
    tracing::warn!("{note}");
    record(context, cluster, Warning, "Recovered", note).await;
}

/// A resource that follows the members.
#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Endpoints,
    Service,
    Guards,
    Size,
}

/// Reports that a resource could not be applied, unless the same was reported last.
pub(crate) async fn not_applied(
    context: &Context,
    view: &View,
    reported: &mut Reported,
    resource: Resource,
    error: &ControllerError,
) {
    let (reason, what, consequence, last) = match resource {
        Resource::Endpoints => ("EndpointsNotPublished", "its ConfigMap", "", &mut reported.event),
        Resource::Service => (
            "ClientsNotServed",
            "its Secret, Service and EndpointSlice",
            "",
            &mut reported.service_error,
        ),
        Resource::Guards => (
            "GuardsNotApplied",
            "its quorum guards",
            "; until this is fixed, kubectl drain does not protect the quorum",
            &mut reported.guards_error,
        ),
        Resource::Size => (
            "SizeNotRaised",
            "its spec.size",
            "; until this is fixed, a new control-plane node gets no member",
            &mut reported.size_error,
        ),
    };
    let (subject, place) = if view.mode.serves_api {
        ("not named kube-etcd", " in deploy/rbac-controller.yaml")
    } else {
        ("without spec.selfHosted", ", as in deploy/standalone.yaml")
    };
    let mut note = format!("{error}{consequence}");
    if error.lacks_permission() {
        note = format!("{note}; an EtcdCluster {subject} needs permissions for {what}{place}");
    }
    warn_once(context, view, last, reason, note).await;
}

pub(crate) async fn no_default_backup(
    context: &Context,
    view: &View,
    reported: &mut Reported,
    why: String,
) {
    warn_once(context, view, &mut reported.backup_error, "DefaultBackupNotCreated", why).await;
}

async fn warn_once(context: &Context, view: &View, last: &mut String, reason: &str, note: String) {
    if *last != note {
        last.clone_from(&note);
        tracing::warn!("{note}");
        record(context, &view.cluster, Warning, reason, note).await;
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::cluster::PivotStatus;

    use super::*;

    #[test]
    fn a_pivot_is_reported_as_complete_once() {
        let [kept, complete] = [PivotPhase::BootKept, PivotPhase::Complete].map(|phase| {
            let pivot = PivotStatus { phase: phase.to_string(), ..PivotStatus::default() };
            EtcdClusterStatus { pivot: Some(pivot), ..EtcdClusterStatus::default() }
        });
        assert!(completes_pivot(&kept, &complete));
        assert!(!completes_pivot(&complete, &complete) && !completes_pivot(&kept, &kept));
    }
}
