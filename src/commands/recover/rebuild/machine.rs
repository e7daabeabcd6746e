//! The new machine: the command's own directory and lock, and the checks that the machine is blank.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_backup::keys::Bundle;
use etcd_operator_command::console::Console;
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_node::disk::check_room;
use rustix::fs::{FlockOperation, flock};

use super::error::{Result, at, failed, refuse};
use crate::preconditions::DB_COPIES;

pub(super) const KUBERNETES_DIR: &str = "/etc/kubernetes";
pub(super) const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";
pub(super) const DEFAULT_DATA_DIR: &str = "/var/lib/etcd";
/// It holds the journal, kubeadm's configuration, and the temporary files.
pub(super) const OWN_DIR: &str = "/var/lib/etcd-operator-rebuild";
/// The name of `member` in the data directory until it is complete.
pub(super) const STAGED_MEMBER: &str = ".rebuild-member";
/// How long to wait for the lock. The kubeadm of a run that was killed may still hold it.
const LOCK_PATIENCE: Duration = Duration::from_secs(30);
const NOT_BLANK: &str = "If it is a node of the cluster, use `etcd-operator recover` or \
    `etcd-operator doctor`. Otherwise use a blank machine, or clear this one with `kubeadm reset`";

/// The locked machine. Dropping it removes the temporary files, which are not encrypted.
pub(super) struct Machine {
    root: PathBuf,
    pub(super) lock: File,
}

impl Machine {
    pub(super) async fn lock(root: &Path, console: Console) -> Result<Self> {
        let dir = below(root, OWN_DIR);
        let mut follower = console.follower(LOCK_PATIENCE);
        while follower.next_poll().await {
            let lock = match create_private(&dir).and_then(|()| File::open(&dir)) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return refuse(format!("{}: {error}; run this as root", dir.display()));
                }
                opened => opened.map_err(at(&dir))?,
            };
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
                let machine = Self { root: root.to_owned(), lock };
                let work_dir = machine.work_dir();
                remove_tree(&work_dir)?;
                create_private(&work_dir).map_err(at(&work_dir))?;
                return Ok(machine);
            }
            follower.show("Waiting for another rebuild on this machine to end".into());
        }
        refuse("another rebuild, or its kubeadm, is running on this machine; wait for it to end")
    }

    /// Where this process finds one of the machine's paths.
    pub(super) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        below(&self.root, path)
    }

    /// The machine's root directory, if that is not this process's own.
    pub(super) fn foreign_root(&self) -> Option<&Path> {
        (self.root != Path::new("/")).then_some(self.root.as_path())
    }

    pub(super) fn work_dir(&self) -> PathBuf {
        self.path(OWN_DIR).join("work")
    }

    /// The checks that need no backup, and so come before its download.
    pub(super) fn check_blank(&self) -> Result<()> {
        for manifest in ["etcd.yaml", "kube-apiserver.yaml"] {
            self.check_absent(&Path::new(MANIFESTS_DIR).join(manifest), "a control plane")?;
        }
        self.check_no_data(Path::new(DEFAULT_DATA_DIR))
    }

    pub(super) fn check_absent(&self, path: &Path, what: &str) -> Result<()> {
        if self.path(path).symlink_metadata().is_ok() {
            return refuse(format!("this machine has {what} ({}). {NOT_BLANK}", path.display()));
        }
        Ok(())
    }

    pub(super) fn check_no_data(&self, data_dir: &Path) -> Result<()> {
        let entries = match fs::read_dir(self.path(data_dir)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(at(data_dir))?,
        };
        for entry in entries {
            let name = entry.map_err(at(data_dir))?.file_name();
            if name != "lost+found" && name != STAGED_MEMBER {
                self.check_absent(&data_dir.join(name), "data")?;
            }
        }
        Ok(())
    }

    /// The snapshot is copied once in the work directory, and once into the data directory.
    pub(super) fn check_space(&self, snapshot: &Path, data_dir: &Path) -> Result<()> {
        let bytes = fs::metadata(snapshot).map_err(at(snapshot))?.len();
        check_room(&self.work_dir(), bytes).map_err(failed)?;
        let data_dir = self.path(data_dir);
        let existing = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.root);
        check_room(existing, bytes.saturating_mul(DB_COPIES)).map_err(failed)
    }

    pub(super) fn check_no_other_keys(&self, keys: &Bundle) -> Result<()> {
        let conflicts = keys.conflicts(&self.root)?;
        if conflicts.is_empty() {
            return Ok(());
        }
        refuse(format!(
            "these files differ from the cluster's, and are not overwritten; move them away: {}",
            list(&conflicts)
        ))
    }

    pub(super) fn write_keys(&self, keys: &Bundle) -> Result<()> {
        keys.unpack(&self.root)?;
        let of_etcd = CaKeys::new(self.path(ca_keys::DIR));
        let unpacked = of_etcd.all().map_err(failed)?;
        if unpacked.is_empty() {
            return Ok(());
        }
        of_etcd.restore_modes(unpacked.keys()).map_err(failed)
    }

    /// Flushes the file system of a directory. kubeadm syncs nothing that it writes.
    pub(super) fn sync(&self, dir: &Path) -> Result<()> {
        match File::open(self.path(dir)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            opened => rustix::fs::syncfs(opened.map_err(at(dir))?).map_err(at(dir)),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(self.work_dir());
        // Only an empty directory is removed, so a journal stays for the next run.
        let _ = fs::remove_dir(self.path(OWN_DIR));
    }
}

/// An absolute path, taken as relative to another root directory.
pub(super) fn below(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    root.join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
}

/// Creates a directory that only its owner can enter. Missing parents get the usual mode.
pub(super) fn create_private(dir: &Path) -> io::Result<()> {
    dir.parent().map(fs::create_dir_all).transpose()?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

pub(super) fn remove_tree(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(at(dir)),
    }
}

/// Paths for a message.
pub(super) fn list(paths: &[PathBuf]) -> String {
    Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(", ")
}
