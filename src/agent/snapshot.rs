//! Pre-change snapshots. One is taken before the pivot and before a version change, and stays on
//! the member's node as a last resort.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::SnapshotStatus;
use etcd_operator_backup::{DiskReserve, SpaceCheck as _, SpaceError};
use etcd_operator_etcd::client::Tls;
use etcd_operator_etcd::dial::Endpoint;
use etcd_operator_etcd::error::EtcdError;

use crate::agent::Agent;
use crate::host::files;
use crate::problem::Problem;

/// The bytes that a snapshot of boot etcd leaves free: no more than the preflight check requires in
/// addition to the database.
const BOOT_RESERVE: u64 = 256 << 20;
/// The bytes that a member's snapshot leaves free. It stays until the next version change, while
/// the database grows.
const MEMBER_RESERVE: u64 = 2 << 30;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const MEMBER_PREFIX: &str = "member-";

/// Which etcd a snapshot is taken of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Boot etcd, before the pivot.
    Boot,
    /// The node's member, before a version change.
    Member,
}

/// A request for one snapshot.
pub(crate) struct Request {
    pub(crate) id: String,
    pub(crate) cluster: String,
    pub(crate) source: Source,
    pub(crate) endpoint: String,
    /// The directory with the client certificate.
    pub(crate) pki: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("{}", .0.message)]
    Node(#[from] Problem),
    #[error("no client certificate yet ({0}); waiting for spec.certificates")]
    NoCertificate(#[source] io::Error),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("not enough disk space for the pre-change snapshot: {0}")]
    NoSpace(#[from] SpaceError),
    #[error("the snapshot of {endpoint} failed: {source}")]
    Download { endpoint: String, source: DownloadError },
    #[error("cannot rename the snapshot to {}: {source}", path.display())]
    Rename { path: PathBuf, source: io::Error },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Etcd(#[from] EtcdError),
}

/// Takes the snapshot, unless the one for this request already exists.
pub(crate) async fn take(
    agent: Arc<Agent>,
    request: Request,
) -> Result<SnapshotStatus, SnapshotError> {
    let Request { id, cluster, source, endpoint, pki } = request;
    let (name, reserve) = match source {
        Source::Boot => (format!("boot-{id}"), BOOT_RESERVE),
        Source::Member => (format!("{MEMBER_PREFIX}{id}"), MEMBER_RESERVE),
    };
    let dir = agent.args.paths(&cluster).snapshots();
    let (file, record) = (dir.join(format!("{name}.db")), dir.join(format!("{name}.json")));
    if let Ok(Some(status)) = files::read_json::<SnapshotStatus>(&record)
        && file.exists()
    {
        return Ok(status);
    }
    files::make_dir(&dir, 0o700)?;
    let tls = Tls::read(&pki).map_err(SnapshotError::NoCertificate)?;
    let client = agent.host.dial().etcd(&endpoint, &tls).await?;

    // The snapshot is usually on the same file system as etcd's data.
    let size = client.status(STATUS_TIMEOUT).await?.db_size;
    DiskReserve { dir: dir.clone(), percent: 0, bytes: reserve }
        .check(u64::try_from(size).unwrap_or(0))?;
    let temporary = files::temporary(&file);
    let (bytes, sha256) = download(client.as_ref(), &temporary).await.map_err(|source| {
        // The partial file is useless, and may be what filled the disk.
        let _ = std::fs::remove_file(&temporary);
        SnapshotError::Download { endpoint, source }
    })?;
    std::fs::rename(&temporary, &file)
        .and_then(|()| files::sync_parent(&file))
        .map_err(|source| SnapshotError::Rename { path: file, source })?;
    // The status has the path on the node, where an admin would look for it.
    let path = agent.args.node_paths(&cluster).snapshots().join(format!("{name}.db"));
    let path = path.to_string_lossy().into_owned();
    let status =
        SnapshotStatus { id, path, bytes: i64::try_from(bytes).unwrap_or(i64::MAX), sha256 };
    files::write_json(&record, &status, files::SECRET)?;
    if source == Source::Member {
        remove_older(&dir, &name);
    }
    Ok(status)
}

/// Removes the snapshots of earlier version changes, each of which is as large as the database.
fn remove_older(dir: &Path, newest: &str) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default()
            .trim_start_matches('.');
        if name.starts_with(MEMBER_PREFIX)
            && !name.starts_with(newest)
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::warn!(%error, path = %path.display(), "cannot remove an older snapshot");
        }
    }
}

/// Streams a snapshot into a new file that only root can read, and verifies its digest. Returns its
/// size and SHA-256.
async fn download(client: &dyn Endpoint, path: &Path) -> Result<(u64, String), DownloadError> {
    let cannot_write = |source| DownloadError::Write { path: path.to_owned(), source };
    files::remove_if_there(path).map_err(cannot_write)?;
    let mut file = tokio::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(files::SECRET)
        .open(path)
        .await
        .map_err(cannot_write)?;
    let snapshot = client.snapshot(&mut file).await?;
    file.sync_all().await.map_err(cannot_write)?;
    Ok((snapshot.bytes, snapshot.sha256))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_snapshots_of_earlier_version_changes_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let kept = [
            "boot-1.db",
            "boot-1.json",
            "member-snapshot-2.db",
            "member-snapshot-2.json",
            "notes.txt",
        ];
        for name in kept.iter().chain(&[
            "member-snapshot-1.db",
            "member-snapshot-1.json",
            ".member-snapshot-0.db.tmp",
        ]) {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        remove_older(dir.path(), "member-snapshot-2");
        let mut left: Vec<_> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        left.sort();
        assert_eq!(left, kept);
    }
}
