//! Takes the planned step. A disruptive one is announced first, as an intent in the status.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::Intent;
use etcd_operator_client::clock;
use etcd_operator_plan::admission::{INTENT_LIFETIME, RETRY, Rejected, Verdict};
use etcd_operator_plan::backup::pre_change::Action;
use etcd_operator_plan::{Observed, Step};
use etcd_operator_types::Timestamp;
use futures::future::join_all;

use super::etcd::Applied;
use super::{End, step};
use crate::cluster::observe::admission;
use crate::cluster::status::events;
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::Result;
use crate::objects::{Request, backups, clusters};
use crate::state::{ClusterState, PreChangeBackup, Steps};

/// The requeue interval while a backup, or another controller's step, is in progress.
const POLL: Duration = Duration::from_secs(1);
/// The agents count connections every half second.
const AFTER_COUNT: Duration = Duration::from_millis(250);
/// The agent gives up a pre-change backup before the controller does, so that it can say why.
const BACKUP_TIMEOUT_SECONDS: i64 = 50;
/// How long the shutdown waits for its intents to be withdrawn. An intent also expires by itself.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a step is taken in this reconcile.
pub(crate) enum Permission {
    /// It is not disruptive, and needs no intent.
    WithoutIntent,
    /// It is taken once the status has this intent.
    WithIntent(Intent),
    /// It is not taken, and the reconcile ends like this.
    Postponed(End),
}

/// Decides whether the step is taken now. That comes before the status is written, so that the same write can announce the step.
pub(crate) async fn admit(
    context: &Context,
    view: &View,
    state: &mut ClusterState,
    step: &Step,
) -> Result<Permission> {
    if !step.is_disruptive() {
        return Ok(Permission::WithoutIntent);
    }
    if is_backing_up(context, view, &mut state.steps, state.membership.lost_at, step).await? {
        return Ok(Permission::Postponed(End::waiting(POLL)));
    }
    let admission = admission::admission(view, &state.health, &state.steps, &context.args.holder);
    Ok(match admission.decide(step) {
        Verdict::Postpone => Permission::Postponed(End::changed(RETRY)),
        Verdict::Yield => {
            tracing::info!(intent = ?view.status.intent, "another controller has announced a step");
            Permission::Postponed(End::changed(POLL))
        }
        Verdict::Take => Permission::WithIntent(Intent {
            step: step.intent_text(),
            holder: context.args.holder.clone(),
            expires: (clock::now() + INTENT_LIFETIME).to_string(),
            cluster_id: view.reading()?.cluster_id.to_string(),
            lineage: view.status.lineage,
        }),
    })
}

pub(crate) async fn take_unannounced(
    context: &Context,
    view: &View,
    state: &mut ClusterState,
    step: &Step,
) -> Result<End> {
    tracing::info!(?step, "step");
    step::run(context, view, state, step).await?;
    Ok(if *step == Step::CountClients { End::changed(AFTER_COUNT) } else { End::CHANGED })
}

/// `announced` is the EtcdCluster into which this reconcile has written the step's intent, by
/// compare-and-swap.
pub(crate) async fn take_announced(
    context: &Context,
    view: &View,
    state: &mut ClusterState,
    observed: &Observed,
    step: &Step,
    announced: EtcdCluster,
) -> Result<End> {
    let is_still_valid = context.lease.is_held()
        && admission::is_membership_unchanged(view, &mut state.connections).await;
    if !is_still_valid {
        clusters::set_intent(context, announced, None).await?;
        return Ok(End::CHANGED);
    }
    tracing::info!(?step, "step");
    let result = step::run(context, view, state, step).await;
    if let Ok(Applied::NotYet) = result {
        state.steps.rejected =
            Some(Rejected::after(state.steps.rejected.take(), step, clock::now()));
        return Ok(End::changed(RETRY));
    }
    events::step(context, view, observed, step, result.as_ref().err()).await;
    result?;
    state.steps.rejected = None;
    Ok(End::CHANGED)
}

/// Withdraws this controller's intents from these clusters, after its last reconcile has ended. The
/// next reconcile would have done that, and the next controller would wait until they expire.
pub(crate) async fn withdraw_intents(context: &Context, clusters: &[String]) {
    let withdrawals = clusters.iter().map(async |name| {
        if let Err(error) = withdraw_own_intent(context, name).await {
            tracing::info!(cluster = name, %error, "cannot withdraw an intent; it will expire");
        }
    });
    clock::within(WITHDRAW_TIMEOUT, join_all(withdrawals)).await;
}

async fn withdraw_own_intent(context: &Context, name: &str) -> Result<()> {
    let Some(cluster) = clusters::find(context, name).await? else { return Ok(()) };
    let intent = cluster.status.as_ref().and_then(|status| status.intent.as_ref());
    if intent.is_some_and(|intent| intent.holder == context.args.holder) {
        clusters::set_intent(context, cluster, None).await?;
    }
    Ok(())
}

/// Returns whether the step has to wait for a pre-change backup.
async fn is_backing_up(
    context: &Context,
    view: &View,
    steps: &mut Steps,
    lost_at: Option<Timestamp>,
    step: &Step,
) -> Result<bool> {
    let kind = Request::BeforeChanges;
    match admission::pre_change(view, steps, lost_at).decide(step) {
        Action::Proceed => Ok(false),
        Action::Wait => Ok(true),
        Action::Request(node) => {
            let member = view.require(&node)?;
            let id = backups::request(
                context,
                &view.cluster,
                member,
                kind,
                BACKUP_TIMEOUT_SECONDS,
                view.now,
            )
            .await?;
            steps.backup = Some(PreChangeBackup { id, at: view.now, is_abandoned: false });
            Ok(true)
        }
        Action::Abandon => {
            let Some(request) = &mut steps.backup else { return Ok(false) };
            request.is_abandoned = true;
            let why = match admission::backup_report(view, &request.id) {
                Some(report) => format!("{}: {}", report.reason, report.message),
                None => "its agent does not respond".into(),
            };
            tracing::warn!(why, "proceeding without a pre-change backup");
            backups::withdraw(context, &view.members, |order| order.name == kind.name()).await?;
            Ok(false)
        }
    }
}
