//! Converts a backup into its form in the API.

use etcd_operator_api::member::BackupTaken;

use crate::{Backup, Error, Pruned};

/// Describes a backup for a status. `pruned` is the result of pruning the older backups.
#[must_use]
pub(crate) fn report(path: String, backup: &Backup, pruned: Result<Pruned, Error>) -> BackupTaken {
    let manifest = &backup.manifest;
    let count = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let ambiguity = pruned.as_ref().ok().and_then(|pruned| pruned.ambiguity.as_ref());
    BackupTaken {
        path,
        time: manifest.taken.to_string(),
        etcd_version: manifest.etcd_version.clone(),
        cluster_id: manifest.cluster_id.clone(),
        revision: manifest.revision,
        bytes: count(manifest.bytes),
        db_bytes: count(manifest.db_bytes),
        sha256: manifest.sha256.clone(),
        kept: pruned.as_ref().ok().map(|pruned| i64::try_from(pruned.kept).unwrap_or(i64::MAX)),
        ambiguity: ambiguity.map(|doubt| doubt.summary_for(manifest)).unwrap_or_default(),
        prune_error: pruned.err().map(|error| error.to_string()).unwrap_or_default(),
    }
}
