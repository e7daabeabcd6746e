//! Opens the object store of an EtcdBackup or an EtcdRestore, finds a backup in it, and signs its URL.

mod chains;
mod identity;

use std::time::Duration;

use etcd_operator_api::backup::Bucket;
use etcd_operator_api::member::RemoteBackup;
use etcd_operator_api::{EtcdCluster, EtcdRestore};
use etcd_operator_backup::history::{Moment, TimeZone};
use etcd_operator_backup::{self as backup, Backup, Store};
pub(crate) use etcd_operator_client::stores::StoreError;
use etcd_operator_client::stores::configure_bucket;
use etcd_operator_types::text;
use kube::ResourceExt as _;

pub(crate) use self::chains::sign_chain_to;
pub(crate) use self::identity::{IdentitySecret, identities, recipients_elsewhere, seal_for};
use crate::context::Context;

/// How long a signed URL is valid: until a node has started to read, and for one retry.
const SIGNED_FOR: Duration = Duration::from_secs(900);

pub(crate) async fn open(context: &Context, bucket: &Bucket) -> Result<Store, StoreError> {
    Ok(configure(context, bucket).await?.store()?)
}

/// Signs the URL of a backup, so that a node can read it without credentials.
pub(crate) async fn sign(context: &Context, backup: &Bucket) -> Result<RemoteBackup, StoreError> {
    let bucket = configure(context, backup).await?;
    let (manifest, url) = bucket.signed(SIGNED_FOR).await?;
    Ok(RemoteBackup {
        db_bytes: i64::try_from(manifest.db_bytes).unwrap_or(i64::MAX),
        db_sha256: manifest.db_sha256,
        recipients: manifest.recipients,
        ..without_manifest(bucket, url)
    })
}

fn without_manifest(bucket: backup::Bucket, url: String) -> RemoteBackup {
    RemoteBackup {
        url,
        ca: bucket.ca.map(|ca| text::decode(&ca).into_owned()).unwrap_or_default(),
        address: bucket.address.map(|address| address.to_string()).unwrap_or_default(),
        db_bytes: 0,
        db_sha256: String::new(),
        recipients: Vec::new(),
        chain: None,
    }
}

/// Signs the snapshot of another tool, if the path names one. Such a file has only one moment.
async fn sign_snapshot(
    context: &Context,
    path: &Bucket,
    restore: &EtcdRestore,
) -> Result<Option<RemoteBackup>, StoreError> {
    if restore.spec.to.is_some() || restore.spec.history.is_some() {
        return Ok(None);
    }
    let bucket = configure(context, path).await?;
    Ok(backup::signed_snapshot(&bucket, SIGNED_FOR).await?.map(|url| without_manifest(bucket, url)))
}

/// Signs what [`find_backup`] has found at `url`. Without a bucket the backup is on the node itself.
pub(crate) async fn sign_restore(
    context: &Context,
    restore: &EtcdRestore,
    cluster: &EtcdCluster,
    url: &str,
) -> Result<Option<RemoteBackup>, StoreError> {
    let Some(bucket) = restore.spec.bucket().map(|bucket| bucket.at(url)) else { return Ok(None) };
    if let Some(snapshot) = sign_snapshot(context, &bucket, restore).await? {
        return Ok(Some(snapshot));
    }
    if backup::is_data(url) {
        return sign(context, &bucket).await.map(Some);
    }
    chains::sign_moment(context, &bucket, restore, cluster).await.map(Some)
}

/// The URL of the backup that a path names, if it exists. A prefix stands for the cluster's
/// continuous backup under it, or else for its newest backup, because clients of v1beta2 use the same
/// path in an EtcdBackup and an EtcdRestore.
pub(crate) async fn find_backup(
    context: &Context,
    bucket: Bucket,
    restore: &EtcdRestore,
    cluster: &EtcdCluster,
) -> Result<String, StoreError> {
    let (mut url, uid) = (bucket.url(), cluster.uid().unwrap_or_default());
    if sign_snapshot(context, &bucket, restore).await?.is_some() {
        return Ok(url);
    }
    if !backup::is_data(&url) {
        let catalog = chains::catalog(&open(context, &bucket).await?, restore, cluster).await?;
        let to = restore.spec.to.as_deref();
        let wants_latest = to.is_none() && restore.spec.history.is_none();
        if !wants_latest || !catalog.segments.is_empty() {
            catalog.window_of(Moment::from_api(to.unwrap_or_default())?, &TimeZone::UTC)?;
            let is_own =
                catalog.backups.last().is_some_and(|newest| newest.manifest.cluster_uid == uid);
            if wants_latest && is_own {
                catalog
                    .check_lineage(cluster.status.as_ref().map_or(0, |status| status.lineage))?;
            }
            return Ok(url);
        }
        if !catalog.backups.is_empty() {
            catalog.window_of(Moment::Latest, &TimeZone::UTC)?;
        }
        let cluster_id = cluster.status.as_ref().and_then(|status| status.cluster_id.clone());
        let cluster_id = cluster_id.unwrap_or_default();
        let Some(newest) = newest_of(catalog.backups, &uid, &cluster_id) else {
            return Err(StoreError::NoBackup { cluster_id, url });
        };
        url = format!("{url}/{}", newest.name.data());
    }
    // Signing reads the manifest, and so shows that the backup exists.
    sign(context, &bucket.at(&url)).await.map(|_| url)
}

/// Clusters of the same name may share a bucket. So a backup must match both the EtcdCluster's UID,
/// which a restored cluster keeps, and etcd's cluster ID.
fn newest_of(backups: Vec<Backup>, uid: &str, cluster_id: &str) -> Option<Backup> {
    backups.into_iter().rfind(|Backup { manifest, .. }| {
        manifest.cluster_uid == uid && manifest.cluster_id == cluster_id
    })
}

/// The bucket with its credentials, address and CA, if its location is allowed.
pub(crate) async fn configure(
    context: &Context,
    spec: &Bucket,
) -> Result<backup::Bucket, StoreError> {
    configure_bucket(&context.api(), spec, &context.args.backup_locations).await
}

#[cfg(test)]
mod tests {
    use etcd_operator_backup::{Manifest, Name};

    use super::*;

    #[test]
    fn a_prefix_never_resolves_to_the_backup_of_another_cluster() {
        let backup = |hour: u32, uid: &str, id: &str| {
            let name = Name::parse(&format!("20260101T{hour:02}0000Z-run-1.db.zst")).unwrap();
            let manifest = Manifest {
                format: backup::FORMAT,
                backup: "nightly".into(),
                id: name.id.clone(),
                cluster: "kube-etcd".into(),
                cluster_uid: uid.into(),
                cluster_id: id.into(),
                member_id: "1".into(),
                lineage: 1,
                history: 0,
                restored: false,
                supersedes: Vec::new(),
                descent: None,
                etcd_version: "3.6.16".into(),
                revision: 1,
                taken: name.taken,
                object: name.data(),
                bytes: 1,
                sha256: String::new(),
                db_bytes: 1,
                db_sha256: String::new(),
                operator_version: String::new(),
                recipients: Vec::new(),
            };
            Backup { name, manifest }
        };
        let all = || {
            vec![
                backup(1, "x", "a"),
                backup(2, "x", "a"),
                backup(3, "x", "b"),
                backup(4, "y", "a"),
                backup(5, "", "a"),
            ]
        };
        assert_eq!(newest_of(all(), "x", "a"), Some(backup(2, "x", "a")));
        assert_eq!(newest_of(all(), "x", "c"), None);
    }
}
