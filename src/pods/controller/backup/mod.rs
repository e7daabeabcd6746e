//! The EtcdBackup reconciler. [`reconcile`] is its outline.
//!
//! Agents take the backups that are stored on nodes, and [`crate::uploads`] those for an object
//! store. This reconciler is separate from the cluster's, so that a failing backup never keeps a
//! cluster from being managed.

mod apply;
mod continuous;
mod handover;
mod kubeadm;
mod lost_copies;
mod observe;
mod outcome;
mod ready;
mod reconcile;
mod refusal;
mod source;
mod status;

use std::sync::Arc;

use etcd_operator_api::{EtcdBackup, EtcdMember};
use etcd_operator_client::retry::WatchBackoff;
use etcd_operator_client::{clock, list, watch_config};
use futures::StreamExt as _;
use kube::ResourceExt as _;
use kube::core::DeserializeGuard;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use tracing::Instrument as _;

pub(crate) use self::refusal::is_refused;
use self::source::Source;
use crate::args::Scope;
use crate::context::Context;
use crate::error::{AFTER_CONFLICT, AFTER_ERROR, ControllerError, Result, api_error};

/// An EtcdBackup that cannot be decoded fails only its own reconcile.
type Watched = DeserializeGuard<EtcdBackup>;

/// Reconciles the EtcdBackups of the operator's namespace. Never returns.
pub(crate) async fn serve(context: Arc<Context>) {
    let of_member = |member: DeserializeGuard<EtcdMember>| {
        let namespace = member.namespace().unwrap_or_default();
        let names = member.0.into_iter().flat_map(|member| {
            let recorded = member.spec.recordings.into_iter().map(|request| request.name);
            let former = member.spec.former_recordings.into_iter().map(|request| request.name);
            let stored = member.spec.stored_backups.into_iter().map(|file| file.name);
            member
                .spec
                .backups
                .into_iter()
                .map(|request| request.name)
                .chain(recorded)
                .chain(former)
                .chain(stored)
        });
        names.map(move |name| ObjectRef::<Watched>::new(&name).within(&namespace))
    };
    let controller = Controller::new(list::guarded(&context.api::<EtcdBackup>()), watch_config());
    context.args.metrics.backups.watch(controller.store());
    let sweep = continuous::sweep(&context, controller.store());
    let controller = match context.args.scope {
        Scope::Everything => {
            controller.watches(list::guarded(&context.members()), watch_config(), of_member)
        }
        Scope::ExternalBackups => controller,
    };
    let reconciles = controller
        .trigger_backoff(WatchBackoff::default())
        .reconcile_all_on(context.lease.acquired())
        .run(dispatch, after_error, Arc::clone(&context))
        .for_each(|_| std::future::ready(()));
    tokio::join!(reconciles, sweep);
}

async fn dispatch(cached: Arc<Watched>, context: Arc<Context>) -> Result<Action> {
    // During an etcd alarm the Lease is not held either. No status could be written then, and
    // reading a snapshot would block the defragmentation.
    if !context.lease.is_held() || context.is_stopping() {
        // Each replica records into a bucket.
        let is_recorded = |backup: &&EtcdBackup| {
            Source::is_resolved(&context, backup)
                && continuous::window(backup).is_some()
                && backup.spec.bucket().is_some()
        };
        let Some(backup) = cached.0.iter().find(is_recorded) else {
            return Ok(Action::await_change());
        };
        let source = Source::find(&context, backup).await?;
        let reports = continuous::sync(&context, backup, &source, clock::now()).await?;
        return Ok(Action::requeue(reconcile::while_recording(&reports)));
    }
    // The cache may be older than this controller's last write.
    let name = cached.name_any();
    let backup = context.api::<EtcdBackup>().get_opt(&name).await;
    let Some(backup) = backup.map_err(api_error("reading an EtcdBackup"))? else {
        return Ok(Action::await_change());
    };
    let span = tracing::info_span!("reconcile", backup = name);
    let requeue_after = reconcile::reconcile(&context, &backup).instrument(span).await?;
    Ok(Action::requeue(requeue_after.min(reconcile::RESYNC)))
}

fn after_error(backup: Arc<Watched>, error: &ControllerError, _: Arc<Context>) -> Action {
    if error.is_conflict() {
        return Action::requeue(AFTER_CONFLICT);
    }
    let backup = backup.name_any();
    tracing::warn!(backup, %error, "failed to reconcile the EtcdBackup; retrying");
    Action::requeue(AFTER_ERROR)
}
