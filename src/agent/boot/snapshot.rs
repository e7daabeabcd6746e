//! A snapshot of a member, taken before anything is changed and kept on its node: the way back if all else fails.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_api::member::SnapshotStatus;
use etcd_operator_backup::{DiskRoom, Room as _};
use etcd_operator_etcd::client::Tls;
use etcd_operator_etcd::dial::Endpoint;

use super::Place;
use crate::files;

/// What it leaves free, bytes: no more than the preflight asks for beside boot's database.
const LEFT: u64 = 256 << 20;
/// The same of one before a change of version, which stays until the next one, while the database grows.
const LEFT_TO_MEMBERS: u64 = 2 << 30;
/// For the member to say how large its database is.
const ASK: Duration = Duration::from_secs(5);
/// How the names of those begin that are taken before a change of version.
pub(crate) const OF_MEMBERS: &str = "member-";

/// Takes the snapshot, unless this request's is there already.
pub(crate) async fn take(
    place: Place,
    pki: PathBuf,
    name: String,
    id: String,
    endpoint: String,
) -> Result<SnapshotStatus, String> {
    let file = place.snapshots.join(format!("{name}.db"));
    let record = place.snapshots.join(format!("{name}.json"));
    if let Ok(Some(done)) = files::read_json::<SnapshotStatus>(&record)
        && file.exists()
    {
        return Ok(done);
    }
    files::make_dir(&place.snapshots, 0o700).map_err(|problem| problem.message)?;
    let tls = Tls::read(&pki).map_err(|error| {
        format!("no client certificate yet ({error}); waiting for spec.certificates")
    })?;
    let client =
        place.agent.host.dial().etcd(&endpoint, &tls).await.map_err(|error| error.to_string())?;

    // Mostly it lies beside etcd's own data.
    let size = client.status(ASK).await.map_err(|error| error.to_string())?.db_size;
    let bytes = if name.starts_with(OF_MEMBERS) { LEFT_TO_MEMBERS } else { LEFT };
    let room = DiskRoom { dir: place.snapshots.clone(), percent: 0, bytes };
    room.check(u64::try_from(size).unwrap_or(0))
        .map_err(|why| format!("not enough disk space for the pre-change snapshot: {why}"))?;
    let temporary = files::temporary(&file);
    let outcome = stream(client.as_ref(), &temporary).await;
    let (bytes, sha256) = match outcome {
        Ok(taken) => taken,
        Err(why) => {
            // Worthless by now, and perhaps what filled the disk.
            let _ = std::fs::remove_file(&temporary);
            return Err(format!("the snapshot of {endpoint} failed: {why}"));
        }
    };
    std::fs::rename(&temporary, &file)
        .and_then(|()| files::sync_parent(&file))
        .map_err(|error| format!("cannot rename the snapshot to {}: {error}", file.display()))?;
    // As the node names it: a human looks for it there.
    let path = place.snapshots_on_node.join(format!("{name}.db")).to_string_lossy().into_owned();
    let done = SnapshotStatus { id, path, bytes: i64::try_from(bytes).unwrap_or(i64::MAX), sha256 };
    files::write_json(&record, &done, files::SECRET).map_err(|problem| problem.message)?;
    if name.starts_with(OF_MEMBERS) {
        remove_older(&place.snapshots, &name);
    }
    Ok(done)
}

/// What was taken for the changes before, each as large as the database.
fn remove_older(dir: &Path, newest: &str) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default()
            .trim_start_matches('.');
        if name.starts_with(OF_MEMBERS)
            && !name.starts_with(newest)
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::warn!(%error, path = %path.display(), "cannot remove an older snapshot");
        }
    }
}

/// Streams into a new file that only root reads; the digest is verified on the way.
async fn stream(client: &dyn Endpoint, path: &Path) -> Result<(u64, String), String> {
    let cannot = |error: std::io::Error| format!("cannot write {}: {error}", path.display());
    files::remove_if_there(path).map_err(cannot)?;
    let mut file = tokio::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(files::SECRET)
        .open(path)
        .await
        .map_err(cannot)?;
    let snapshot = client.snapshot(&mut file).await.map_err(|error| error.to_string())?;
    file.sync_all().await.map_err(cannot)?;
    Ok((snapshot.bytes, snapshot.sha256))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_taken_for_an_earlier_change_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let stays = [
            "boot-1.db",
            "boot-1.json",
            "member-snapshot-2.db",
            "member-snapshot-2.json",
            "notes.txt",
        ];
        for name in stays.iter().chain(&[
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
        assert_eq!(left, stays);
    }
}
