//! Unpacks a backup from the node's disk or from a bucket, for a restore or a drill.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use etcd_operator_api::member::RemoteBackup;
use etcd_operator_backup::{self as backup, DiskReserve, Expected, SpaceCheck as _};
use etcd_operator_client::clock;

use super::error::TaskError;
use crate::args::AgentArgs;
use crate::host::files;

const DOWNLOAD_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Space is needed for the unpacked snapshot, and for the data directory that is built from it.
const COPIES: u64 = 2;

/// A backup that has not been unpacked yet.
pub(super) struct PackedBackup {
    /// The size of the snapshot in it.
    pub(super) db_bytes: u64,
    location: Location,
}

enum Location {
    /// A path in the agent's container.
    Disk(PathBuf),
    Bucket(RemoteBackup),
}

impl PackedBackup {
    /// The backup at `remote` if that is given, and otherwise the one at `path` on the node.
    pub(super) fn locate(
        args: &AgentArgs,
        cluster: &str,
        path: &str,
        remote: Option<&RemoteBackup>,
    ) -> Result<Self, TaskError> {
        if let Some(remote) = remote {
            return Ok(Self {
                db_bytes: u64::try_from(remote.db_bytes).unwrap_or(u64::MAX),
                location: Location::Bucket(remote.clone()),
            });
        }
        let path = local_backup_path(args, cluster, path)?;
        match backup::manifest_beside(&path)? {
            Some(manifest) => {
                Ok(Self { db_bytes: manifest.db_bytes, location: Location::Disk(path) })
            }
            None => Err(TaskError::NoManifest(path)),
        }
    }

    /// Writes the plain snapshot to `to`, and leaves `reserve_percent` of the file system free.
    pub(super) async fn unpack(self, to: &Path, reserve_percent: u64) -> Result<(), TaskError> {
        let dir = to.parent().unwrap_or(to);
        files::make_dir(dir, 0o700)?;
        // An agent that was killed may have left this file.
        files::remove(&to.with_extension("part"))?;
        // etcd's own data is on this file system.
        let reserve = DiskReserve::new(dir.to_owned(), reserve_percent);
        reserve.check(self.db_bytes.saturating_mul(COPIES))?;
        match &self.location {
            Location::Disk(from) => Ok(backup::make_plain(from, to, &reserve).await.map(drop)?),
            Location::Bucket(remote) => download_with_retries(remote, to, &reserve).await,
        }
    }
}

/// Translates a backup's path on the node to the path in the agent's container. Only the backup
/// directories of the operator's clusters may be read.
fn local_backup_path(args: &AgentArgs, cluster: &str, path: &str) -> Result<PathBuf, TaskError> {
    let (own, path) = (args.node_paths(cluster), Path::new(path));
    let is_plain =
        |path: &&Path| path.components().all(|part| matches!(part, Component::Normal(_)));
    let relative = own.dir.parent().and_then(|all| path.strip_prefix(all).ok()).filter(is_plain);
    let owner = relative.and_then(|relative| relative.iter().next()?.to_str());
    let local = owner.and_then(|owner| {
        let inside = path.strip_prefix(args.node_paths(owner).backups()).ok()?;
        Some(args.paths(owner).backups().join(inside))
    });
    local.ok_or_else(|| TaskError::OutsideBackups { path: path.to_owned(), backups: own.backups() })
}

async fn download_with_retries(
    remote: &RemoteBackup,
    to: &Path,
    reserve: &DiskReserve,
) -> Result<(), TaskError> {
    for _ in 1..DOWNLOAD_ATTEMPTS {
        match download(remote, to, reserve).await {
            Ok(()) => return Ok(()),
            Err(why) => tracing::warn!(%why, "failed to download the backup; retrying"),
        }
        clock::sleep(RETRY_DELAY).await;
    }
    download(remote, to, reserve).await
}

async fn download(
    remote: &RemoteBackup,
    to: &Path,
    reserve: &DiskReserve,
) -> Result<(), TaskError> {
    let ca = Some(remote.ca.as_bytes()).filter(|ca| !ca.is_empty());
    let stored = backup::fetch(&remote.url, ca, remote.address.parse().ok()).await?;
    let expected = Expected {
        db_bytes: u64::try_from(remote.db_bytes).unwrap_or(0),
        db_sha256: remote.db_sha256.clone(),
    };
    backup::write_plain(stored, "the backup in the bucket", Some(expected), to, reserve).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn only_the_backup_directories_of_clusters_are_read() {
        let args = testing::args(Path::new("/root"));
        let home = args.node_paths("c").dir;
        let read = |path: &str| local_backup_path(&args, "c", home.join(path).to_str().unwrap());
        assert_eq!(
            read("backups/b/x.db.zst").unwrap(),
            args.paths("c").backups().join("b/x.db.zst")
        );
        let of_other_cluster = home.with_file_name("other").join("backups/b/x.db.zst");
        assert_eq!(
            local_backup_path(&args, "c", of_other_cluster.to_str().unwrap()).unwrap(),
            args.paths("other").backups().join("b/x.db.zst")
        );
        for bad in [
            "pki/ca.key",
            "backups/../pki/ca.key",
            "backupsx/x.db.zst",
            "../other/backups/x.db.zst",
        ] {
            assert!(read(bad).unwrap_err().to_string().contains("copy the backup there"), "{bad}");
        }
        assert!(local_backup_path(&args, "c", "/etc/shadow").is_err());
    }
}
