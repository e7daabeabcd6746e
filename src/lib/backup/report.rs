//! Converts a backup into its form in the API.

use etcd_operator_api::member::BackupTaken;

use crate::{Backup, Error};

/// Describes a backup for a status. `kept` is the result of pruning the older backups.
#[must_use]
pub(crate) fn report(path: String, backup: &Backup, kept: Result<usize, Error>) -> BackupTaken {
    let manifest = &backup.manifest;
    let count = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    BackupTaken {
        path,
        time: manifest.taken.to_string(),
        etcd_version: manifest.etcd_version.clone(),
        cluster_id: manifest.cluster_id.clone(),
        revision: manifest.revision,
        bytes: count(manifest.bytes),
        db_bytes: count(manifest.db_bytes),
        sha256: manifest.sha256.clone(),
        kept: kept.as_ref().ok().map(|kept| i64::try_from(*kept).unwrap_or(i64::MAX)),
        prune_error: kept.err().map(|error| error.to_string()).unwrap_or_default(),
    }
}
