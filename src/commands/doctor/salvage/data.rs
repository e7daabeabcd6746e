//! The member's data directory, and the work directory in which its new data is built. The work
//! directory lies inside the data directory, so that a rename can move the result into place.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::restore::{NewCluster, REVISION_BUMP, Restore, Revision, Source};
use etcd_operator_node::disk;
use etcd_operator_node::files::{self, PathError, at};
use etcd_operator_plan::diagnosis::Node;
use etcd_operator_salvage::{Input, Report, salvage};
use etcd_operator_types::ClusterId;

use super::error::Cause;
use super::journal::Attempt;
use crate::local::{Machine, children};

/// The work directory of release 0.4.0. A user may have one of that name too.
const FORMER_WORK_DIR: &str = "salvage";

pub(super) struct DataDir {
    /// The path at which this process reaches it.
    pub(super) path: PathBuf,
    /// Its path for messages.
    pub(super) shown: String,
}

impl DataDir {
    pub(super) fn of(machine: &Machine, node: &Node) -> Self {
        // Prefer the manifest's path. A running etcd's own path is reached through `/proc`, and its
        // process is about to end.
        let shown = machine.data_dir_of_manifest().unwrap_or_else(|| node.data_dir.clone());
        Self { path: machine.path(&shown), shown }
    }

    /// Keeps a second command from removing this one's work directory, until the result is dropped.
    pub(super) fn lock_out_other_repairs(&self) -> Result<File, Cause> {
        let dir = File::open(&self.path).map_err(at(&self.path))?;
        match dir.try_lock() {
            Err(TryLockError::WouldBlock) => Err(Cause::OtherRepair),
            // Some file systems cannot lock a directory.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(dir),
        }
    }

    pub(super) fn member(&self) -> PathBuf {
        self.path.join("member")
    }

    pub(super) fn input(&self) -> Input {
        Input::of(&self.path)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    pub(super) fn work_dir(&self, attempt: &Attempt) -> WorkDir {
        WorkDir(self.path.join(format!("salvage-by-{}", attempt.id)))
    }

    pub(super) fn archive_as(&self, name: &str) -> Result<(), PathError> {
        rename(&self.member(), &self.path.join(name))
    }

    /// Moves the data that an attempt has built into place, unless that has happened. Without an
    /// attempt in the journal, release 0.4.0 has built it.
    pub(super) fn install(&self, attempt: Option<&Attempt>) -> Result<(), PathError> {
        if self.member().exists() {
            return Ok(());
        }
        if let Some(attempt) = attempt {
            return rename(&self.work_dir(attempt).member(), &self.member());
        }
        let former = WorkDir(self.path.join(FORMER_WORK_DIR));
        rename(&former.member(), &self.member())?;
        // Whatever else the directory holds is the user's.
        let _ = fs::remove_file(former.snapshot());
        let _ = fs::remove_dir(&former.0);
        Ok(())
    }
}

pub(super) struct WorkDir(PathBuf);

impl WorkDir {
    pub(super) fn create(&self) -> Result<(), PathError> {
        fs::create_dir(&self.0).map_err(at(&self.0))
    }

    /// Removes the directory. A failure is ignored, because a leftover only takes space.
    pub(super) fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }

    /// Copies the files of a running etcd. The log comes last, so that it is not behind the database.
    pub(super) async fn copy(
        &self,
        from: &Input,
        etcd: Option<EtcdClient>,
    ) -> Result<Input, PathError> {
        let copy = Input { database: self.0.join("db"), wal_dir: self.0.join("wal") };
        // Prefer etcd's snapshot call, which sends the unchanged pages of one transaction. A copy
        // of the file may mix several transactions, which at worst makes the result look less
        // complete.
        if download_database(etcd, &copy.database).await.is_none() {
            fs::copy(&from.database, &copy.database).map_err(at(&copy.database))?;
        }
        fs::create_dir(&copy.wal_dir).map_err(at(&copy.wal_dir))?;
        let is_segment = |file: &PathBuf| file.extension().is_some_and(|suffix| suffix == "wal");
        for segment in children(&from.wal_dir).into_iter().filter(is_segment) {
            let to = copy.wal_dir.join(segment.file_name().unwrap_or_default());
            // etcd may purge its oldest segment meanwhile.
            if let Err(error) = fs::copy(&segment, &to)
                && segment.exists()
            {
                return Err(at(&to)(error));
            }
        }
        Ok(copy)
    }

    pub(super) fn salvage(&self, input: &Input) -> Result<Report, Cause> {
        Ok(salvage(input, None, &self.snapshot())?)
    }

    /// Turns the salvaged snapshot into a directory `member`, on which etcd has room to start. Returns
    /// the ID of the new cluster.
    pub(super) fn restore(
        &self,
        revision: i64,
        node: &Node,
        old: &DataDir,
    ) -> Result<ClusterId, Cause> {
        let ids = NewCluster::random_owner();
        let name = &node.member_name;
        let peer_urls = &node.configured_peer_urls;
        let snapshot = self.snapshot();
        let restore = Restore {
            source: Source::Snapshot(snapshot.clone()),
            cluster: NewCluster::of_one(ids, name, peer_urls),
            revision: Revision::RaisedTo(revision + REVISION_BUMP),
            wal_dir: None,
        };
        restore.create_member_dir(&self.member())?;
        fs::remove_file(&snapshot).map_err(at(&snapshot))?;
        disk::check_room(&old.path, 0)?;
        // etcd may run as another user than root.
        let owner = old.member().metadata().map_err(at(&old.path))?;
        change_owner(&self.member(), &owner)?;
        files::sync_dir(&self.0).map_err(at(&self.0))?;
        Ok(ids.cluster)
    }

    fn snapshot(&self) -> PathBuf {
        self.0.join("snapshot.db")
    }

    fn member(&self) -> PathBuf {
        self.0.join("member")
    }
}

/// Returns `None` if etcd has not sent all of it.
async fn download_database(etcd: Option<EtcdClient>, to: &Path) -> Option<()> {
    let mut file = tokio::fs::File::create(to).await.ok()?;
    etcd?.snapshot(&mut file).await.ok().map(drop)
}

/// Gives a tree the user and the group of another file.
fn change_owner(path: &Path, like: &fs::Metadata) -> Result<(), PathError> {
    chown(path, Some(like.uid()), Some(like.gid())).map_err(at(path))?;
    children(path).iter().try_for_each(|child| change_owner(child, like))
}

/// Renames a file or a directory durably.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), PathError> {
    fs::rename(from, to).map_err(at(from))?;
    files::sync_parent(to).map_err(at(to))?;
    files::sync_parent(from).map_err(at(from))
}
