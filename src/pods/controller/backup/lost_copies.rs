//! Takes the copies that are gone out of an EtcdBackup's status.
//!
//! Each node's EtcdMember names the files that the status lists there, and its agent reports those
//! that are gone. Only such a report drops a copy. A node that is down, or has no agent, drops none.
//! Likewise, only a bucket's answer that a file does not exist drops a copy there.

use std::time::Duration;

use etcd_operator_api::backup::{BackupReason, Copy};
use etcd_operator_api::member::{BackupFile, Role};
use etcd_operator_api::{EtcdBackup, EtcdBackupStatus, EtcdMember, EtcdMemberSpec};
use etcd_operator_backup::Address;
use etcd_operator_client::clock;
use etcd_operator_plan::backup::schedule::Schedule;
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;

use super::{observe, status};
use crate::context::Context;
use crate::error::Result;
use crate::objects::members;
use crate::stores;

/// How long a bucket may hold up the reconcile of its EtcdBackup.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the status has changed.
pub(super) async fn sync(context: &Context, backup: &EtcdBackup, now: Timestamp) -> Result<bool> {
    // The retention of a run deletes the listed copies before the status has the new ones.
    let Some(current) = backup.status.as_ref().filter(|status| status.run.is_none()) else {
        return Ok(false);
    };
    let mut lost = Vec::new();
    for copy in current.newest.iter().filter(|copy| !copy.node.is_empty()) {
        let member = members::find(context, &backup.spec.cluster_name, &copy.node).await?;
        let Some(member) = member.filter(|member| member.spec.role != Role::Boot) else { continue };
        if member.status.as_ref().is_some_and(|node| node.lost_backups.contains(&copy.taken.path)) {
            lost.push(copy.clone());
        } else {
            watch(context, &member, &BackupFile::of(&backup.name_any(), &copy.taken)).await?;
        }
    }
    for copy in current.newest.iter().filter(|copy| copy.node.is_empty()) {
        if clock::within(TIMEOUT, is_gone_from_bucket(context, backup, copy)).await == Some(true) {
            lost.push(copy.clone());
        }
    }
    if lost.is_empty() {
        return Ok(false);
    }
    let (remaining, warning) = without(current, &lost);
    status::drop_copies(context, backup, remaining, warning, now).await?;
    Ok(true)
}

/// A recorder lists its bucket itself, and takes a new snapshot if it lacks one. The spec's
/// credentials say nothing about a copy in an earlier location.
async fn is_gone_from_bucket(context: &Context, backup: &EtcdBackup, copy: &Copy) -> bool {
    let is_recorded = backup.spec.continuous.is_some();
    let spec = backup.spec.bucket().filter(|bucket| !is_recorded && copy.is_in(&bucket.url()));
    let Some((spec, (_, file))) = spec.zip(copy.taken.path.rsplit_once('/')) else { return false };
    let Ok(bucket) = stores::configure(context, &spec).await else { return false };
    let is_same_store =
        copy.address.is_empty() || copy.address == Address::from(&bucket).to_string();
    is_same_store && bucket.lacks_backup(file).await
}

/// Whether a single backup has lost all its copies. It is not taken again, because a backup of today
/// would then pass for the moment that the user wanted to keep.
pub(super) fn is_lost_for_good(backup: &EtcdBackup) -> bool {
    let reason = backup.status.as_ref().and_then(|status| status.reason.parse().ok());
    reason == Some(BackupReason::CopiesLost)
        && matches!(crate::schedule::policy(backup).parse(), Ok(Schedule::Once))
}

/// Has a node's agent watch a file. The same write removes the files that no status lists any more.
async fn watch(context: &Context, member: &EtcdMember, file: &BackupFile) -> Result<()> {
    if member.spec.stored_backups.contains(file) {
        return Ok(());
    }
    let all = observe::all_backups(context).await?;
    let is_listed = |file: &BackupFile| {
        let statuses = all.iter().filter_map(|backup| backup.status.as_ref());
        statuses.flat_map(|status| &status.newest).any(|copy| copy.taken.path == file.path)
    };
    let edit = |spec: &mut EtcdMemberSpec| {
        spec.stored_backups.retain(|other| other.name != file.name && is_listed(other));
        spec.stored_backups.push(file.clone());
    };
    members::change(context, member, edit).await.map(drop)
}

/// The status without the `lost` copies, and the reason and the message of a warning if one is due.
fn without(
    status: &EtcdBackupStatus,
    lost: &[Copy],
) -> (EtcdBackupStatus, Option<(BackupReason, String)>) {
    let mut status = status.clone();
    status.newest.retain(|copy| !lost.contains(copy));
    // Recorders delete their own snapshots, ask for a new one if they lack any, and report the rest.
    if status.recordings.iter().any(|copy| !copy.windows.is_empty()) {
        return (status, None);
    }
    status.lost = lost.iter().find(|copy| copy.node.is_empty()).cloned();
    let place = |copy: &Copy| match copy.node.as_str() {
        "" => copy.taken.path.clone(),
        node => format!("{node}:{}", copy.taken.path),
    };
    let gone = Vec::from_iter(lost.iter().map(place)).join(", ");
    status.etcd_revision = status.newest.first().map(|copy| copy.taken.revision);
    if !status.newest.is_empty() {
        let nodes = Vec::from_iter(status.newest.iter().map(|copy| copy.node.as_str())).join(", ");
        let message = format!("the newest backup is left only on {nodes}; gone: {gone}");
        return (status, Some((BackupReason::FewerCopies, message)));
    }
    // A run is then due at once, and the alert for an overdue backup does not count the lost one.
    status.succeeded = false;
    status.last_success_date = None;
    let message = format!(
        "the newest backup has no copy left; gone: {gone}. A schedule that is not suspended takes a \
         new backup by itself; otherwise run `kubectl etcd backup`"
    );
    (status, Some((BackupReason::CopiesLost, message)))
}
