//! Finds out whether an EtcdBackup is refused, because it would write to a bucket in the clear.
//!
//! The store enforces that rule for every writer. This asks it ahead of a run, so that a nightly
//! backup is refused when it is applied, and not at night.

use std::time::Duration;

use etcd_operator_api::EtcdBackup;
use etcd_operator_api::backup::{Bucket, Recording};
use etcd_operator_backup::{FailureReason, Unencrypted};
use etcd_operator_client::clock;
use etcd_operator_plan::backup::schedule::Schedule;
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;

use super::source::Source;
use crate::context::Context;
use crate::error::Result;
use crate::objects::clusters;
use crate::stores::{self, StoreError};

/// How long a bucket may hold up the reconcile of its EtcdBackup.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Whether an EtcdBackup may write.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Allowed,
    /// With the message.
    Refused(String),
    /// It was not asked, or the bucket cannot be read. The last verdict stands.
    Unknown,
}

/// Where the EtcdBackup may write without recipients. `cluster_uid` is that of its manifests.
pub(super) fn permission(context: &Context, backup: &EtcdBackup, cluster_uid: &str) -> Unencrypted {
    let last =
        backup.status.as_ref().and_then(|status| status.newest.first().or(status.lost.as_ref()));
    let location = backup.spec.bucket().map(|bucket| bucket.url()).unwrap_or_default();
    match last.filter(|copy| copy.node.is_empty()) {
        _ if backup.spec.unencrypted => Unencrypted::Always,
        Some(copy) if !copy.is_unencrypted_in_bucket() => Unencrypted::Never,
        Some(copy) if copy.is_in(&location) => {
            Unencrypted::AsBefore { cluster_uid: cluster_uid.to_owned() }
        }
        _ if context.args.allows_unencrypted_backups => Unencrypted::UnlessEncrypted,
        _ => Unencrypted::AfterUnencrypted,
    }
}

/// Whether the status reports a refusal that still matters.
pub(crate) fn is_refused(backup: &EtcdBackup) -> bool {
    !backup.spec.suspend && backup.status.as_ref().is_some_and(|status| is_refusal(&status.reason))
}

pub(super) fn is_refusal(reason: &str) -> bool {
    reason == <&str>::from(FailureReason::NotEncrypted)
}

/// `recordings` are the next `status.recordings`.
pub(super) async fn check(
    context: &Context,
    backup: &EtcdBackup,
    recordings: &[Recording],
    now: Timestamp,
) -> Result<Verdict> {
    let Some(bucket) = backup.spec.bucket() else { return Ok(Verdict::Allowed) };
    if let Some(copy) = recordings.iter().find(|copy| is_refusal(&copy.reason)) {
        return Ok(Verdict::Refused(copy.message.clone()));
    }
    // A recorder asks the store itself, but that of a new spec has not reported yet.
    let observed = backup.status.as_ref().and_then(|status| status.observed_generation);
    let is_settled = observed == backup.metadata.generation && !is_refused(backup);
    if backup.spec.continuous.is_some() && is_settled {
        return Ok(Verdict::Unknown);
    }
    if !awaits_run(backup) {
        return Ok(Verdict::Unknown);
    }
    if backup.spec.encryption.is_some() || backup.spec.unencrypted {
        return Ok(Verdict::Allowed);
    }
    let cluster_uid = if Source::is_external(backup) {
        backup.uid()
    } else {
        match clusters::find(context, &backup.spec.cluster_name).await? {
            Some(cluster) if cluster.spec.backup_encryption.is_some() => {
                return Ok(Verdict::Allowed);
            }
            Some(cluster) => cluster.uid(),
            None => return Ok(Verdict::Unknown),
        }
    };
    let permission = permission(context, backup, &cluster_uid.unwrap_or_default());
    Ok(match clock::within(TIMEOUT, ask_store(context, &bucket, permission, now)).await {
        Some(Ok(())) => Verdict::Allowed,
        Some(Err(error)) if error.reason() == FailureReason::NotEncrypted => {
            Verdict::Refused(error.to_string())
        }
        Some(Err(_)) | None => Verdict::Unknown,
    })
}

/// Whether no run is in progress, and another one will come.
fn awaits_run(backup: &EtcdBackup) -> bool {
    let status = backup.status.clone().unwrap_or_default();
    let will_run = match crate::schedule::policy(backup).parse() {
        Ok(Schedule::Once) => !status.succeeded && !super::lost_copies::is_lost_for_good(backup),
        Ok(_) => true,
        Err(_) => false,
    };
    will_run && status.run.is_none() && !backup.spec.suspend
}

async fn ask_store(
    context: &Context,
    bucket: &Bucket,
    permission: Unencrypted,
    now: Timestamp,
) -> Result<(), StoreError> {
    let store = stores::open(context, bucket).await?.newest_only().allowing(permission);
    Ok(store.check_writer(&[], now).await?)
}
