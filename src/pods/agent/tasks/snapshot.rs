//! Pre-change snapshots. One is taken before the pivot and before a version change, and stays on
//! the member's node as a last resort. It is not compressed, so that `etcdutl` can restore it.

use std::path::{Path, PathBuf};

use etcd_operator_api::member::SnapshotStatus;
use etcd_operator_backup::{DiskReserve, ENCRYPTED, take_plain};

use super::backup::connect;
use super::error::TaskError;
use crate::args::boot_pki;
use crate::context::MemberContext;
use crate::host::files;
use crate::member::order;
use crate::task::{Outcome, Task};

/// The bytes that a snapshot of boot etcd leaves free: no more than the preflight check requires in
/// addition to the database.
const BOOT_RESERVE: u64 = 256 << 20;
/// The bytes that a member's snapshot leaves free. It stays until the next version change, while
/// the database grows.
const MEMBER_RESERVE: u64 = 2 << 30;
const MEMBER_PREFIX: &str = "member-";

/// A request for one snapshot.
struct Request {
    id: String,
    /// The name of its files, without an extension.
    name: String,
    endpoint: String,
    /// The directory with the client certificate.
    pki: PathBuf,
    /// The bytes that must stay free, because etcd's data is usually on the same file system.
    reserve: u64,
}

/// Takes the requested snapshot of boot etcd, or of the node's member.
pub(crate) fn reconcile(
    context: &MemberContext,
    task: &Task<SnapshotStatus>,
) -> Outcome<SnapshotStatus> {
    let request = if let Some(boot) = &context.member.spec.boot {
        let id = boot.snapshot.clone()?;
        let endpoint = boot.client_endpoint.clone();
        let pki = boot_pki(&context.paths());
        Request { name: format!("boot-{id}"), id, endpoint, pki, reserve: BOOT_RESERVE }
    } else {
        let seat = context.active_seat()?;
        let id = seat.snapshot.clone()?;
        let endpoint = order::endpoint(context, &seat.order);
        let pki = context.paths().pki();
        Request { name: format!("{MEMBER_PREFIX}{id}"), id, endpoint, pki, reserve: MEMBER_RESERVE }
    };
    let id = request.id.clone();
    task.run(context, &id, take(context.clone(), request))
}

/// Takes the snapshot, unless the one for this request already exists.
async fn take(context: MemberContext, request: Request) -> Result<SnapshotStatus, TaskError> {
    let Request { id, name, endpoint, pki, reserve } = request;
    let recipients = &context.member.spec.recipients;
    let encryption = if recipients.is_empty() { "" } else { ENCRYPTED };
    let dir = context.paths().snapshots();
    let file_name = format!("{name}.db") + encryption;
    let file = dir.join(&file_name);
    let record = dir.join(format!("{name}.json"));
    if let Ok(Some(status)) = files::read_json::<SnapshotStatus>(&record)
        && Path::new(&status.path).file_name().is_some_and(|name| dir.join(name).exists())
    {
        return Ok(status);
    }
    files::make_dir(&dir, 0o700)?;
    // An agent that was killed may have left this file.
    files::remove(&file.with_extension("part"))?;
    let client = connect(&context, &endpoint, &pki).await?;
    let reserve = DiskReserve { dir: dir.clone(), percent: 0, bytes: reserve };
    let taken = take_plain(client.as_ref(), &file, recipients, &reserve).await;
    let taken = taken.map_err(|source| TaskError::Snapshot { endpoint, source })?;
    let status = SnapshotStatus {
        id,
        // The status has the path on the node, where an admin would look for it.
        path: context.node_paths().snapshots().join(file_name).to_string_lossy().into_owned(),
        bytes: i64::try_from(taken.bytes).unwrap_or(i64::MAX),
        sha256: taken.sha256,
    };
    files::write_json(&record, &status, files::SECRET)?;
    if name.starts_with(MEMBER_PREFIX) {
        remove_older(&dir, &name);
    }
    Ok(status)
}

/// Removes the snapshots of earlier version changes, each of which is as large as the database.
fn remove_older(dir: &Path, newest: &str) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.trim_start_matches('.');
        if name.starts_with(MEMBER_PREFIX)
            && !name.starts_with(newest)
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::warn!(%error, path = %path.display(), "cannot remove an older snapshot");
        }
    }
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
