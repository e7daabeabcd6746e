//! One reconcile of an EtcdBackup. Each function returns the requeue interval.

use std::time::Duration;

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::{Recording, Run, StorageType};
use etcd_operator_backup::FailureReason;
use etcd_operator_backup::history::RECORDING_DELAY;
use etcd_operator_client::clock;
use etcd_operator_plan::backup::{drill, run, schedule};
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;

use super::outcome::{Failure, Outcome, Retry};
use super::source::{Managed, Source};
use super::{apply, continuous, lost_copies, observe, refusal, status};
use crate::args::Scope;
use crate::context::Context;
use crate::error::{AFTER_ERROR, Result};
use crate::objects::{clusters, members};
use crate::stores::StoreError;
use crate::uploads::UploadState;

/// The longest requeue interval. The clock may be set, and not every change is watched.
pub(super) const RESYNC: Duration = Duration::from_secs(300);
const AFTER_WRITE: Duration = Duration::from_millis(50);
const WHILE_UPLOADING: Duration = Duration::from_secs(2);
const WHILE_DRILLING: Duration = Duration::from_secs(5);
/// The cluster is unknown, or the node has too many requests.
const WHILE_BLOCKED: Duration = Duration::from_secs(10);
/// Neither the recipients of the EtcdCluster nor the bucket are watched.
const WHILE_REFUSED: Duration = Duration::from_secs(30);

type Requeue = Result<Duration>;

pub(super) async fn reconcile(context: &Context, backup: &EtcdBackup) -> Requeue {
    let now = clock::now();
    if !Source::is_resolved(context, backup) {
        return resolve_source(context, backup, now).await;
    }
    let recordings = if follows_source(backup) {
        let source = Source::find(context, backup).await?;
        if let Ok(Source::External(etcd)) = &source
            && status::set_external(context, backup, &etcd.status).await?
        {
            return Ok(AFTER_WRITE);
        }
        continuous::sync(context, backup, &source, now).await?
    } else {
        continuous::not_recorded(backup)
    };
    let interval = continuous::window(backup).map_or(RESYNC, |_| while_recording(&recordings));
    let verdict = refusal::check(context, backup, &recordings, now).await?;
    let is_refused = matches!(verdict, refusal::Verdict::Refused(_));
    if status::refresh(context, backup, recordings, verdict, now).await? {
        return Ok(AFTER_WRITE);
    }
    if lost_copies::sync(context, backup, now).await? {
        return Ok(AFTER_WRITE);
    }
    if is_refused && backup.status.as_ref().is_none_or(|status| status.run.is_none()) {
        return Ok(reconcile_drill(context, backup, now).await?.min(WHILE_REFUSED));
    }
    Ok(reconcile_runs(context, backup, now).await?.min(interval))
}

/// Whether the source is looked up between runs too: for a recorder, or to learn the new members of
/// an external etcd while one of the known ones is left.
fn follows_source(backup: &EtcdBackup) -> bool {
    let parsed = crate::schedule::policy(backup).parse();
    let repeats = !backup.spec.suspend && !matches!(parsed, Ok(schedule::Schedule::Once));
    let is_idle = backup.status.as_ref().is_none_or(|status| status.run.is_none());
    continuous::window(backup).is_some() || (Source::is_external(backup) && repeats && is_idle)
}

/// Neither the members' health nor the controller's own recorders trigger a reconcile.
pub(super) fn while_recording(copies: &[Recording]) -> Duration {
    // A recorder that is new or is catching up may be about to ask for a snapshot.
    let is_starting = |copy: &Recording| {
        (copy.windows.is_empty() && copy.reason.is_empty())
            || copy.reason == <&str>::from(FailureReason::CatchingUp)
    };
    Duration::from_secs(if copies.iter().all(is_starting) { 3 } else { 20 })
}

/// Continues the run that is in progress, or starts one that is due. Drills run in between.
async fn reconcile_runs(context: &Context, backup: &EtcdBackup, now: Timestamp) -> Requeue {
    if let Some(run) = backup.status.as_ref().and_then(|status| status.run.as_ref()) {
        return match backup.spec.storage_type {
            StorageType::Node => continue_on_nodes(context, backup, run, now).await,
            StorageType::S3 | StorageType::ABS | StorageType::GCS => {
                continue_upload(context, backup, run, now).await
            }
        };
    }
    match observe::idle(backup, now).decide() {
        schedule::Action::Reject(error) => {
            status::reject_schedule(context, backup, &error, now).await?;
            return Ok(RESYNC);
        }
        schedule::Action::Accept => status::accept_schedule(context, backup).await?,
        schedule::Action::Start(due) => status::start_run(context, backup, due, now).await?,
        schedule::Action::Wait(next_run) => {
            let requeue_after = reconcile_drill(context, backup, now).await?;
            return Ok(next_run.map_or(requeue_after, |at| requeue_after.min(until(at, now))));
        }
    }
    Ok(AFTER_WRITE)
}

/// Decides once what `spec.etcdEndpoints` lead to, and records it for all later readers: an
/// EtcdCluster in the spec, or an external etcd in the status. A mistake is thus reported at once,
/// and not when the first run is due.
async fn resolve_source(context: &Context, backup: &EtcdBackup, now: Timestamp) -> Requeue {
    if context.args.scope == Scope::Everything
        && let Some(cluster) = observe::cluster_at(context, &backup.spec.etcd_endpoints).await?
    {
        if backup.spec.encryption.is_some() && backup.spec.bucket().is_none() {
            status::reject(context, backup, Failure::encryption_of_cluster(&cluster), now).await?;
        } else {
            apply::set_cluster_name(context, backup, &cluster).await?;
        }
        return Ok(WHILE_BLOCKED);
    }
    match Source::find(context, backup).await? {
        Ok(Source::External(etcd)) => {
            status::set_external(context, backup, &etcd.status).await?;
        }
        Ok(Source::Managed(_)) => {}
        Err(missing) => status::reject(context, backup, missing.failure(), now).await?,
    }
    Ok(WHILE_BLOCKED)
}

async fn continue_on_nodes(
    context: &Context,
    backup: &EtcdBackup,
    run: &Run,
    now: Timestamp,
) -> Requeue {
    let source = Source::find(context, backup).await?;
    let Managed { cluster, members } = match Source::on_nodes(&source) {
        Ok(managed) => managed,
        Err(failure) => return finish(context, backup, failure.into(), now).await,
    };
    match observe::run(backup, run, cluster, members, now).decide() {
        run::Action::Select(node) => status::select_node(context, backup, run, node, now).await?,
        run::Action::Request(node) => {
            if let Some(member) = observe::member_on(members, &node)
                && !apply::request_backup(context, backup, run, cluster, member).await?
            {
                return Ok(WHILE_BLOCKED);
            }
        }
        run::Action::Wait(deadline) => return Ok(until(deadline, now)),
        run::Action::Finish(results) => {
            apply::withdraw_backups(context, backup, run, members).await?;
            return finish(context, backup, observe::outcome(backup, members, results), now).await;
        }
    }
    Ok(AFTER_WRITE)
}

async fn continue_upload(
    context: &Context,
    backup: &EtcdBackup,
    run: &Run,
    now: Timestamp,
) -> Requeue {
    let uploads = &context.uploads;
    let outcome = match uploads.state(&run.id) {
        // This is polled often, so it reads nothing more.
        Some(UploadState::InProgress) => return Ok(WHILE_UPLOADING),
        Some(UploadState::Finished(result)) => {
            let recorder = context.recorders.state(&backup.name_any()).filter(|_| result.is_ok());
            recorder.inspect(|state| state.snapshot_taken());
            Outcome::of_upload(result)
        }
        None => match Source::find(context, backup).await? {
            Ok(source) => match apply::start_upload(context, backup, run, &source).await {
                Ok(true) => return Ok(WHILE_UPLOADING),
                Ok(false) if uploads.waited(&run.id) < run::CREDENTIALS_TIMEOUT => {
                    return Ok(AFTER_ERROR);
                }
                Ok(false) => Failure::no_healthy_member(backup).into(),
                Err(failure) => failure.into(),
            },
            Err(missing) => missing.failure().into(),
        },
    };
    let requeue_after = finish(context, backup, outcome, now).await?;
    uploads.forget(&run.id);
    Ok(requeue_after)
}

async fn finish(
    context: &Context,
    backup: &EtcdBackup,
    outcome: Outcome,
    now: Timestamp,
) -> Requeue {
    // Of a continuous backup, only the nodes that need a snapshot are asked.
    let copies = match backup.spec.continuous {
        Some(_) => outcome.copies.len() + outcome.failures.len(),
        None if Source::is_external(backup) => 1,
        None => observe::possible_copies(context, backup).await?,
    };
    let is_interrupted =
        outcome.has_missed_etcd() && observe::is_restarting_etcd(context, backup, now).await?;
    let retry = if is_interrupted { Retry::Soon } else { Retry::AfterBackoff };
    status::finish_run(context, backup, outcome, copies, retry, now).await?;
    Ok(AFTER_WRITE)
}

async fn reconcile_drill(context: &Context, backup: &EtcdBackup, now: Timestamp) -> Requeue {
    if Source::is_external(backup) {
        return Ok(RESYNC);
    }
    let Some(spec) = &backup.spec.restore_drill else { return remove_drill(context, backup).await };
    let cluster = clusters::find(context, &backup.spec.cluster_name).await?;
    let running = observe::last_drill(backup).filter(|drill| drill.succeeded.is_none());
    let member = match running {
        Some(drill) => members::find(context, &backup.spec.cluster_name, &drill.node).await?,
        None => None,
    };
    let on_node = member.as_ref().zip(running);
    match observe::drills(backup, spec, cluster.clone(), member.as_ref(), now).decide() {
        drill::Action::WaitUntil(due) => return Ok(until(due, now)),
        drill::Action::Postpone => return Ok(RESYNC),
        drill::Action::Start { node, path } => {
            status::start_drill(context, backup, node, path, now).await?
        }
        drill::Action::Request => {
            let Some(((member, drill), cluster)) = on_node.zip(cluster.as_ref()) else {
                return Ok(WHILE_DRILLING);
            };
            // The changes up to a new snapshot may not be stored yet, and would not be compared.
            let is_new =
                Timestamp::parse(&drill.began).is_some_and(|at| now.since(at) < RECORDING_DELAY);
            if backup.spec.continuous.is_some() && is_new {
                return Ok(WHILE_DRILLING);
            }
            match apply::drill_identity(context, backup, cluster, member).await {
                Ok(keys) if apply::request_drill(context, backup, member, drill, &keys).await? => {
                    return Ok(WHILE_DRILLING);
                }
                Ok(_) | Err(StoreError::SecretUnreadable { .. }) => return Ok(AFTER_ERROR),
                Err(error) => {
                    let outcome = drill::Outcome::Failed(error.to_string());
                    status::finish_drill(context, backup, outcome, now).await?;
                }
            }
        }
        drill::Action::Wait => return Ok(WHILE_DRILLING),
        drill::Action::Finish(outcome) => {
            if let Some((member, drill)) = on_node {
                apply::withdraw_drill(context, member, drill).await?;
            }
            status::finish_drill(context, backup, outcome, now).await?;
        }
    }
    Ok(AFTER_WRITE)
}

/// Cleans up after `spec.restoreDrill` was removed.
async fn remove_drill(context: &Context, backup: &EtcdBackup) -> Requeue {
    if let Some(drill) = observe::last_drill(backup) {
        if let Some(member) = members::find(context, &backup.spec.cluster_name, &drill.node).await?
        {
            apply::withdraw_drill(context, &member, drill).await?;
        }
        status::clear_drill(context, backup).await?;
    }
    Ok(RESYNC)
}

fn until(at: Timestamp, now: Timestamp) -> Duration {
    at.since(now).max(AFTER_WRITE)
}
