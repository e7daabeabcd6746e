//! Unpacks a backup from the node's disk or from a bucket, for a restore or a drill.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use etcd_operator_api::member::{RemoteBackup, RemoteChain, RestoreRequest};
use etcd_operator_backup::history::{self, Catalog, Moment, Staged, TimeZone};
use etcd_operator_backup::{
    self as backup, DiskReserve, Expected, Identities, Location, Progress, SpaceCheck as _, Store,
};
use etcd_operator_client::clock;
use etcd_operator_etcd::db::Db;
use tokio::io::AsyncRead;
use tokio::task::spawn_blocking;

use super::error::TaskError;
use crate::args::AgentArgs;
use crate::host::files;

const DOWNLOAD_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Space is needed for the unpacked snapshot, and for the data directory that is built from it.
const COPIES: u64 = 2;

/// A backup that has not been unpacked yet.
pub(super) struct PackedBackup {
    /// The size of the snapshot in it, or 0 if that is not known.
    pub(super) db_bytes: u64,
    source: Source,
}

/// An agent has no credentials, so it reads a bucket only through the URLs that the controller signs.
enum Source {
    File(Location),
    /// A moment of a continuous backup on the node.
    Moment(Store, Moment),
    Signed(RemoteBackup),
    /// The end of a chain.
    SignedChain(RemoteBackup, RemoteChain),
}

impl PackedBackup {
    /// Like [`Self::locate`], but it may also be a moment of a continuous backup.
    pub(super) async fn to_restore(
        args: &AgentArgs,
        cluster: &str,
        request: &RestoreRequest,
    ) -> Result<Self, TaskError> {
        let source = match &request.remote {
            Some(remote) => {
                remote.chain.clone().map(|chain| Source::SignedChain(remote.clone(), chain))
            }
            None => match local_backup_path(args, cluster, &request.path)? {
                dir if dir.is_dir() || !request.to.is_empty() || request.history.is_some() => {
                    let store = Store::directory(&dir)?.with_history(request.history.clone());
                    Some(Source::Moment(store, Moment::from_api(&request.to)?))
                }
                _ => None,
            },
        };
        match source {
            Some(source) => Ok(Self { db_bytes: 0, source }),
            None => Self::locate(args, cluster, &request.path, request.remote.as_ref()).await,
        }
    }

    /// The backup at `remote` if that is given, and otherwise the one at `path` on the node.
    pub(super) async fn locate(
        args: &AgentArgs,
        cluster: &str,
        path: &str,
        remote: Option<&RemoteBackup>,
    ) -> Result<Self, TaskError> {
        if let Some(remote) = remote {
            return Ok(Self {
                db_bytes: u64::try_from(remote.db_bytes).unwrap_or(u64::MAX),
                source: Source::Signed(remote.clone()),
            });
        }
        let file = Location::of_path(&local_backup_path(args, cluster, path)?)?;
        // The snapshot of another tool has no manifest. Its own digest shows that it is whole.
        let db_bytes = file.manifest().await?.map_or(0, |manifest| manifest.db_bytes);
        Ok(Self { db_bytes, source: Source::File(file) })
    }

    /// Fails if the last moment of a continuous backup is wanted, and precedes the cluster's lineage.
    pub(super) async fn check_lineage(&self, lineage: i64) -> Result<(), TaskError> {
        if let Source::Moment(store, Moment::Latest) = &self.source {
            history::until_lineage_recorded(store, lineage).await?;
        }
        Ok(())
    }

    /// Writes and verifies the plain snapshot `to`, and leaves `reserve_percent` of the file system
    /// free.
    pub(super) async fn unpack(
        &self,
        keys: &Identities,
        to: &Path,
        reserve_percent: u64,
    ) -> Result<(), TaskError> {
        let reserve = prepare(to, reserve_percent)?;
        reserve.check(self.db_bytes.saturating_mul(COPIES))?;
        let db_bytes = self.write_plain(keys, to, &reserve).await?;
        let snapshot = to.to_owned();
        let check = move || -> Result<(), TaskError> {
            // The data directory that is built from the snapshot needs as much space again.
            reserve.check(db_bytes)?;
            Db::open(&snapshot).and_then(|mut db| db.verify()).map_err(TaskError::Unsound)
        };
        spawn_blocking(check).await?.inspect_err(|_| drop(std::fs::remove_file(to)))
    }

    /// Returns the size of the snapshot.
    async fn write_plain(
        &self,
        keys: &Identities,
        to: &Path,
        reserve: &DiskReserve,
    ) -> Result<u64, TaskError> {
        let extracted = match &self.source {
            Source::File(file) => {
                return Ok(file
                    .make_plain(keys, to, reserve, &Progress::default())
                    .await?
                    .db_bytes);
            }
            Source::Signed(remote) => {
                return with_retries(|| download(remote, keys, to, reserve)).await;
            }
            Source::Moment(store, moment) => {
                let store = &store.clone().with_keys(keys.clone());
                history::until_recorded(store, *moment, &TimeZone::UTC).await?;
                history::extract(store, *moment, &TimeZone::UTC, to, reserve).await?
            }
            Source::SignedChain(remote, chain) => {
                with_retries(|| stage(remote, chain, keys, to, reserve)).await?.write(to).await?
            }
        };
        tracing::info!(extracted.revision, skipped = ?extracted.skipped, "extracted a moment");
        Ok(extracted.db_bytes)
    }

    /// Checks that the previous snapshot of a continuous backup, and the changes since, lead to this
    /// one, which is `unpacked`. Returns the revision at which they were compared, if they were.
    pub(super) async fn compare_chain(
        &self,
        keys: &Identities,
        unpacked: &Path,
        reserve_percent: u64,
    ) -> Result<Option<i64>, TaskError> {
        let reserve = &prepare(unpacked, reserve_percent)?;
        let staged = match &self.source {
            Source::Signed(remote @ RemoteBackup { chain: Some(chain), .. }) => {
                Some(with_retries(|| stage(remote, chain, keys, unpacked, reserve)).await?)
            }
            Source::File(file) => {
                let Some(store) = file.parent()? else { return Ok(None) };
                let store = &store.with_keys(keys.clone());
                let manifest = &file.manifest().await?;
                let staged = history::despite_merges(|| async move {
                    let catalog = Catalog::of(store).await?;
                    let Some(chain) =
                        manifest.as_ref().and_then(|manifest| catalog.chain_to(manifest))
                    else {
                        return Ok(None);
                    };
                    Ok(Some(chain.stage(store, unpacked, reserve).await?))
                });
                staged.await?
            }
            Source::Signed(_) | Source::SignedChain(..) | Source::Moment(..) => None,
        };
        let Some(staged) = staged else { return Ok(None) };
        Ok(staged.compare(unpacked).await?)
    }
}

/// Prepares the directory of the snapshot `to`. etcd's own data is on that file system.
fn prepare(to: &Path, reserve_percent: u64) -> Result<DiskReserve, TaskError> {
    let dir = to.parent().unwrap_or(to);
    files::make_dir(dir, 0o700)?;
    // An agent that was killed may have left partial files.
    backup::remove_partial(to);
    Ok(DiskReserve::new(dir.to_owned(), reserve_percent))
}

/// Translates a backup's path on the node to the path in the agent's container. Only the backup
/// directories of the operator's clusters may be read.
pub(super) fn local_backup_path(
    args: &AgentArgs,
    cluster: &str,
    path: &str,
) -> Result<PathBuf, TaskError> {
    let own = args.node_paths(cluster);
    let path = Path::new(path);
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

async fn with_retries<T, F: Future<Output = Result<T, TaskError>>>(
    download: impl Fn() -> F,
) -> Result<T, TaskError> {
    for _ in 1..DOWNLOAD_ATTEMPTS {
        match download().await {
            Ok(result) => return Ok(result),
            Err(why) => tracing::warn!(%why, "failed to download the backup; retrying"),
        }
        clock::sleep(RETRY_DELAY).await;
    }
    download().await
}

async fn fetch(
    remote: &RemoteBackup,
    url: &str,
) -> Result<impl AsyncRead + Send + Unpin + use<>, backup::Error> {
    let ca = Some(remote.ca.as_bytes()).filter(|ca| !ca.is_empty());
    backup::fetch(url, ca, remote.address.parse().ok()).await
}

async fn stage(
    remote: &RemoteBackup,
    chain: &RemoteChain,
    keys: &Identities,
    to: &Path,
    reserve: &DiskReserve,
) -> Result<Staged, TaskError> {
    let changes = fetch(remote, &chain.changes).await?;
    Ok(Staged::download(changes, fetch(remote, &chain.snapshot), keys, to, reserve).await?)
}

/// Returns the size of the snapshot.
async fn download(
    remote: &RemoteBackup,
    keys: &Identities,
    to: &Path,
    reserve: &DiskReserve,
) -> Result<u64, TaskError> {
    let stored = fetch(remote, &remote.url).await?;
    let expected = (!remote.db_sha256.is_empty()).then(|| Expected {
        db_bytes: u64::try_from(remote.db_bytes).unwrap_or(0),
        db_sha256: remote.db_sha256.clone(),
        recipients: remote.recipients.clone(),
    });
    let name = "the backup in the bucket";
    Ok(backup::write_plain(stored, name, expected, keys, to, reserve).await?.db_bytes)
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
