//! Keeps the recorders of a continuous backup running, and collects their reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::backup::{
    Bucket, FormerRecording, Recording, RecordingRequest, RestorableWindow, StorageType,
};
use etcd_operator_api::cluster::{MemberRole, MemberState};
use etcd_operator_api::member::Role;
use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember, EtcdMemberSpec};
use etcd_operator_backup::history::Copies;
use etcd_operator_backup::{DiskReserve, Unencrypted};
use etcd_operator_client::clock;
use etcd_operator_plan::backup::continuous::{self as plan, Copy, Voter};
use etcd_operator_types::{NodeName, Timestamp};
use kube::runtime::reflector::Store;
use kube::{Resource as _, ResourceExt as _};

use super::handover::Handover;
use super::outcome::Failure;
use super::source::{Connection, Found, Missing, Source};
use super::{Watched, observe, refusal};
use crate::args::Scope;
use crate::context::Context;
use crate::error::Result;
use crate::nodes;
use crate::objects::{MemberExt as _, list_readable, members};
use crate::recorders::{Config, Members};
use crate::stores::{self, StoreError};
use etcd_operator_api::backup::BackupReason;

const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The window, if the EtcdBackup should be recorded now.
pub(super) fn window(backup: &EtcdBackup) -> Option<i64> {
    let continuous = backup.spec.continuous.as_ref().filter(|_| !backup.spec.suspend)?;
    Some(continuous.window_in_second)
}

/// Starts the recorders, and returns the next `status.recordings`.
pub(super) async fn sync(
    context: &Context,
    backup: &EtcdBackup,
    source: &Found,
    now: Timestamp,
) -> Result<Vec<Recording>> {
    let Some(seconds) = window(backup) else { return Ok(not_recorded(backup)) };
    if let Some(bucket) = backup.spec.bucket() {
        let started = in_bucket(context, backup, source, &bucket, seconds).await;
        return Ok(vec![report_of_bucket(context, backup, &bucket, started, now)]);
    }
    let managed = match Source::on_nodes(source) {
        Ok(managed) => managed,
        Err(failure) => return Ok(stopped(backup, &failure)),
    };
    let request = RecordingRequest {
        name: backup.name_any(),
        window_seconds: seconds,
        cluster_uid: managed.cluster.uid().unwrap_or_default(),
        size_limit: backup.spec.continuous.as_ref().and_then(|options| options.size_limit),
        eviction_percent: None,
        supersedes: backup.spec.supersedes.clone(),
        copy_from: None,
        offer: false,
    };
    on_nodes(context, backup, &managed.cluster, &managed.members, &request, now).await
}

/// The next `status.recordings` of an EtcdBackup that has no [`window`].
pub(super) fn not_recorded(backup: &EtcdBackup) -> Vec<Recording> {
    if backup.spec.continuous.is_none() {
        return Vec::new();
    }
    stopped(backup, &Failure::new(BackupReason::Suspended, "spec.suspend is true".into()))
}

fn reported(backup: &EtcdBackup) -> &[Recording] {
    backup.status.as_ref().map_or(&[], |status| &status.recordings)
}

/// The copies stay in the status, because what was recorded can still be restored.
fn stopped(backup: &EtcdBackup, cause: &Failure) -> Vec<Recording> {
    let stop = |copy: Recording| if copy.is_former() { copy } else { cause.stopped(copy) };
    reported(backup).iter().cloned().map(stop).collect()
}

fn report_of_bucket(
    context: &Context,
    backup: &EtcdBackup,
    bucket: &Bucket,
    started: Result<(), Failure>,
    now: Timestamp,
) -> Recording {
    let path = bucket.url();
    let last = reported(backup).iter().find(|copy| copy.path == path).cloned();
    let last = last.unwrap_or(Recording { name: backup.name_any(), path, ..Recording::default() });
    match (context.recorders.state(&last.name), started) {
        // A running recorder outlasts a Secret that cannot be read.
        (Some(state), _) => state.report(&last, now),
        (None, Err(failure)) => failure.stopped(last),
        (None, Ok(())) => last,
    }
}

async fn on_nodes(
    context: &Context,
    backup: &EtcdBackup,
    cluster: &EtcdCluster,
    members: &[EtcdMember],
    request: &RecordingRequest,
    now: Timestamp,
) -> Result<Vec<Recording>> {
    let voter = |state: &MemberState| {
        let member = observe::member_on(members, &NodeName::from(&state.node))?;
        let since = Timestamp::parse(&state.last_transition_time).unwrap_or(now);
        (state.role == MemberRole::Voter).then(|| Voter {
            node: member.node(),
            is_recording: member.spec.recordings.iter().any(|it| it.name == request.name),
            has_copy: observe::recording(member, &request.name).is_some(),
            unhealthy_for: (!state.healthy).then(|| now.since(since)),
            is_node_gone: member.spec.node_gone,
            is_leader: state.leader,
            has_api_server: observe::has_api_server(cluster, member),
        })
    };
    let states = cluster.status.iter().flat_map(|status| &status.member_states);
    let voters = Vec::from_iter(states.filter_map(voter));
    let is_changing = cluster.status.as_ref().is_some_and(|status| status.is_changing(now));
    let change = if is_changing { plan::Members::Changing } else { plan::Members::Steady };
    let chosen = plan::recorders(&voters, observe::copies(backup), change);
    let is_chosen = |member: &&EtcdMember| {
        let has_request = member.spec.recordings.iter().any(|it| it.name == request.name);
        // A status without voters says nothing about the nodes.
        chosen.contains(&member.node()) || (voters.is_empty() && has_request)
    };
    let on_nodes = members.iter().filter(|member| member.spec.role != Role::Boot);
    let (recorders, others): (Vec<_>, Vec<_>) =
        on_nodes.partition(|it| it.spec.role == Role::Member && is_chosen(it));
    let nodes = context.nodes.of(cluster, members, None, &mut None).await?;
    let report = |member: &&EtcdMember| observe::recording(member, &request.name).cloned();
    let mut reports = Vec::from_iter(recorders.iter().filter_map(report));
    let window = Duration::from_secs(request.window_seconds.unsigned_abs());
    let handover = Handover::of(&recorders, Copies { reports: &reports, window, now });
    reports.retain(|report| !report.is_former());
    for member in recorders {
        let node = nodes.iter().find(|node| node.name_any() == member.spec.node_name);
        let eviction_percent = node.and_then(nodes::withheld_storage);
        let eviction_percent =
            eviction_percent.filter(|it| it.unsigned_abs() > DiskReserve::EVICTION_PERCENT);
        let mut own = RecordingRequest { eviction_percent, ..request.clone() };
        handover.iter().for_each(|handover| handover.add_to(&mut own, member));
        let edit = |spec: &mut EtcdMemberSpec| {
            withdraw(spec, &request.name);
            spec.recordings.push(own.clone());
            spec.recordings.sort_by(|a, b| a.name.cmp(&b.name));
            spec.recipients = cluster.spec.recipients();
        };
        members::change(context, member, edit).await?;
    }
    let recorded = Vec::from_iter(reports.iter().map(to_copy));
    for member in others {
        let report = observe::recording(member, &request.name).filter(|it| it.is_former());
        let last = report.and_then(|it| it.windows.last()).map(|it| it.last_revision);
        let former = FormerRecording {
            name: request.name.clone(),
            cluster_uid: request.cluster_uid.clone(),
            expired_revision: last
                .filter(|last| plan::has_expired(*last, &recorded, window))
                .unwrap_or(0),
        };
        let edit = |spec: &mut EtcdMemberSpec| {
            withdraw(spec, &request.name);
            spec.former_recordings.push(former.clone());
            spec.former_recordings.sort_by(|a, b| a.name.cmp(&b.name));
        };
        // Any node may have recorded once, and only its agent knows.
        members::change(context, member, edit).await?;
        reports.extend(report.filter(|_| !member.spec.node_gone).cloned());
    }
    Ok(reports)
}

fn withdraw(spec: &mut EtcdMemberSpec, name: &str) {
    spec.recordings.retain(|it| it.name != name);
    spec.former_recordings.retain(|it| it.name != name);
}

fn to_copy(report: &Recording) -> Copy {
    let window = |it: &RestorableWindow| {
        Some((it.first_revision, Timestamp::parse(&it.until)?.since(Timestamp::parse(&it.from)?)))
    };
    Copy { windows: report.windows.iter().filter_map(window).collect(), is_full: report.is_full() }
}

/// Starts this replica's recorder, once the cluster's ID and its credentials are known.
async fn in_bucket(
    context: &Context,
    backup: &EtcdBackup,
    source: &Found,
    bucket: &Bucket,
    seconds: i64,
) -> Result<(), Failure> {
    let recorders = &context.recorders;
    let name = backup.name_any();
    let uid = backup.uid();
    let generation = backup.metadata.generation;

    // A recorder must not go on with another spec or other keys, even if the next one cannot start.
    recorders.stop_if(&name, |running| running.uid != uid || running.generation != generation);
    recorders.stop_if(&name, |running| match source {
        Ok(source) => running.request.recipients != source.recipients(backup),
        Err(Missing::Unreachable(_)) => false,
        Err(Missing::Refused(_)) => true,
    });

    let source = source.as_ref().map_err(Missing::failure)?;
    let bucket = stores::configure(context, bucket).await?;
    let Some(connection) = source.all_members(context, backup).await else { return Ok(()) };
    let Connection { to: endpoints, access, request } = connection;
    let window = Duration::from_secs(seconds.unsigned_abs());
    // The permission changes with the first snapshot, which must not restart a recorder that encrypts.
    let unencrypted = if request.recipients.is_empty() {
        refusal::permission(context, backup, &request.cluster_uid)
    } else {
        Unencrypted::Never
    };
    let config = Config { uid, generation, bucket, request, window, unencrypted };
    let members = Members { endpoints, access };
    Ok(recorders.ensure(config, members, &context.lease).map_err(StoreError::from)?)
}

/// Stops the recorders that no EtcdBackup asks for. One that is deleted is not reconciled.
pub(super) async fn sweep(context: &Context, backups: Store<Watched>) {
    let _ = backups.wait_until_ready().await;
    let mut swept = None;
    loop {
        clock::sleep(SWEEP_INTERVAL).await;
        let names = |on_nodes: bool| {
            let is_here = |it: &EtcdBackup| (it.spec.storage_type == StorageType::Node) == on_nodes;
            let all = backups.state().into_iter();
            let wanted = all.filter(|it| it.0.iter().all(|it| window(it).is_some() && is_here(it)));
            BTreeSet::from_iter(wanted.map(|backup| backup.name_any()))
        };
        let in_buckets = names(false);
        // A backup that was created and suspended since the last round is in neither set of names,
        // and may have started a recorder.
        let version = |backup: &Arc<Watched>| (backup.name_any(), backup.meta().generation);
        let versions = BTreeSet::from_iter(backups.state().iter().map(version));
        let on_nodes = (context.lease.term(), names(true), versions);
        context.recorders.retain(|config| in_buckets.contains(&config.request.backup));
        let has_agents = context.args.scope == Scope::Everything;
        if has_agents && context.lease.is_held() && swept.as_ref() != Some(&on_nodes) {
            match withdraw_others(context, &on_nodes.1).await {
                Ok(()) => swept = Some(on_nodes),
                Err(error) => tracing::debug!(%error, "failed to stop recorders; retrying"),
            }
        }
    }
}

async fn withdraw_others(context: &Context, wanted: &BTreeSet<String>) -> Result<()> {
    for member in list_readable(&context.members(), "listing EtcdMembers").await? {
        let edit = |spec: &mut EtcdMemberSpec| {
            spec.recordings.retain(|it| wanted.contains(&it.name));
            spec.former_recordings.retain(|it| wanted.contains(&it.name));
        };
        members::change(context, &member, edit).await?;
    }
    Ok(())
}
