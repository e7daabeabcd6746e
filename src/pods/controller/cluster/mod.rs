//! The EtcdCluster reconciler. [`reconcile`] is its outline.

mod apply;
mod desired;
mod observe;
mod reconcile;
mod remember;
mod resources;
mod server_names;
mod status;
#[cfg(test)]
pub(crate) mod testing;
mod validate;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::EtcdMember;
use etcd_operator_client::retry::WatchBackoff;
use etcd_operator_client::{clock, list, watch_config};
use futures::StreamExt as _;
use kube::core::DeserializeGuard;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, ResourceExt as _};
use tracing::Instrument as _;

pub(crate) use self::apply::intent::withdraw_intents;
use self::observe::Outline;
pub use self::validate::{PodError, check_pod};
use crate::context::Context;
use crate::error::{AFTER_CONFLICT, AFTER_ERROR, ControllerError, Result};
use crate::metrics::Outcome;
use crate::{keys, mode};

/// The requeue interval of a settled cluster. etcd's health cannot be watched.
const RESYNC: Duration = Duration::from_secs(10);

/// Reconciles the EtcdClusters of all namespaces. Never returns.
pub(crate) async fn serve(context: Arc<Context>) {
    let of_member = |member: DeserializeGuard<EtcdMember>| {
        let member = member.0.ok()?;
        Some(
            ObjectRef::<Outline>::new(&member.spec.cluster_name)
                .within(&member.metadata.namespace?),
        )
    };
    let controller = Controller::new(Api::<Outline>::all(context.client.clone()), watch_config());
    let sweep = apply::kubeadm_cleanup::sweep(&context, controller.store());
    let clusters = controller.store();
    let keys = async {
        let _ = clusters.wait_until_ready().await;
        keys::serve(&context, || with_backup_keys(&clusters, &context.args.namespace)).await;
    };
    let reconciles = controller
        .trigger_backoff(WatchBackoff::default())
        .watches(list::guarded(&context.members()), watch_config(), of_member)
        .reconcile_all_on(context.lease.acquired())
        .run(dispatch, after_error, Arc::clone(&context))
        .for_each(|_| std::future::ready(()));
    tokio::join!(reconciles, sweep, keys);
}

/// The names of a namespace's clusters that have `spec.backupKeys`.
fn with_backup_keys(clusters: &Store<Outline>, namespace: &str) -> BTreeSet<String> {
    let mut all = clusters.state();
    all.retain(|outline| {
        outline.0.spec.backup_keys && outline.namespace().as_deref() == Some(namespace)
    });
    all.iter().map(|outline| outline.name_any()).collect()
}

async fn dispatch(outline: Arc<Outline>, context: Arc<Context>) -> Result<Action> {
    let (cluster, name) = (&outline.0, outline.name_any());
    let is_ours = cluster.metadata.namespace.as_deref() == Some(&context.args.namespace);
    let is_datastore = is_ours && mode::of(cluster, &[]).serves_api;
    let _permit = if is_datastore { None } else { context.permits.acquire().await.ok() };
    if !context.lease.may_act() {
        return Ok(Action::await_change());
    }
    if !is_ours {
        status::reject_namespace(&context, cluster).await?;
        return Ok(Action::await_change());
    }
    let (started, state) = (clock::instant(), context.state(&name));
    let mut state = state.lock().await;
    // This is checked under the lock, so that no step starts after the shutdown has waited for it.
    if context.is_stopping() {
        return Ok(Action::await_change());
    }
    state.start_reconcile(context.lease.term(), clock::now());
    let span = tracing::info_span!("reconcile", cluster = name);
    let result = reconcile::reconcile(&context, &name, &mut state).instrument(span).await;
    let outcome = match &result {
        Ok(end) => end.outcome,
        Err(error) if error.is_conflict() => Outcome::Conflict,
        Err(_) => Outcome::Error,
    };
    context.args.metrics.reconciled(&name, outcome, started.elapsed(), clock::now());
    Ok(Action::requeue(result?.requeue_after.unwrap_or(RESYNC)))
}

fn after_error(outline: Arc<Outline>, error: &ControllerError, _: Arc<Context>) -> Action {
    let cluster = outline.name_any();
    if error.is_conflict() {
        tracing::debug!(cluster, %error, "update conflict; reconciling again");
        return Action::requeue(AFTER_CONFLICT);
    }
    tracing::warn!(cluster, %error, "failed to reconcile the EtcdCluster; retrying");
    Action::requeue(AFTER_ERROR)
}
