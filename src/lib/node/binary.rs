//! How the keeper and the relay get a new binary. Binaries are identified by their SHA-256, because
//! different builds can have the same version.
//!
//! 1. The agent copies its own binary next to the one that the kubelet starts ([`install`]).
//! 2. The component runs that staged binary on trial, and goes back to the installed one if it
//!    fails.
//! 3. The staged binary replaces the installed one ([`promote`]). A cold start therefore never
//!    uses a binary that has not run on this node.
//!
//! Only the trial differs. The keeper executes `bin/keeper.next` in its own process, which must
//! remain etcd's parent. The relay starts `bin/relay-<SHA-256>` as a second worker.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_types::{Sha256, hex};
use tokio::task::JoinHandle;

use crate::files::{Stamp, remove_if_there, stamp, sync_parent, temporary, write_from};

/// This process's binary, even after its file has been renamed or replaced.
pub const OWN: &str = "/proc/self/exe";

/// Copies a program to `to` atomically, and makes it executable.
///
/// # Errors
/// When the file system fails.
pub fn install(program: File, to: &Path) -> io::Result<()> {
    write_from(to, program, 0o755)
}

/// Makes a staged binary the one that the kubelet starts.
///
/// # Errors
/// When the file system fails.
pub fn promote(staged: &Path, installed: &Path) -> io::Result<()> {
    fs::rename(staged, installed)?;
    sync_parent(installed)
}

/// Promotes this process's binary, which was started as `staged`. If the agent has staged a later
/// binary there since then, that one stays staged, because it has not had its trial.
///
/// # Errors
/// When the file system fails.
pub fn promote_own(staged: &Path, installed: &Path) -> io::Result<()> {
    let inode = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    if inode(staged).ok() == Some(inode(OWN.as_ref())?) {
        promote(staged, installed)
    } else {
        install(File::open(OWN)?, installed)
    }
}

/// Links the installed binary as `previous`, so that it outlasts a promotion.
///
/// # Errors
/// When the file system fails.
pub fn keep_previous(installed: &Path, previous: &Path) -> io::Result<()> {
    let temporary = temporary(previous);
    remove_if_there(&temporary)?;
    fs::hard_link(installed, &temporary)?;
    fs::rename(&temporary, previous)?;
    // After a failed upgrade both names are links to the same file, and then rename does nothing.
    remove_if_there(&temporary)?;
    sync_parent(previous)
}

/// The SHA-256 of a file, in lower-case hex.
///
/// # Errors
/// When it cannot be read.
pub fn sha256(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::default();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            read => hash.update(buffer.get(..read).unwrap_or_default()),
        }
    }
    Ok(hex(&hash.finalize()))
}

/// A file's hash, which is recomputed only when the file changes. It is computed on another thread,
/// so that a slow disk does not block the caller.
pub struct HashedFile {
    path: PathBuf,
    stamp: Stamp,
    hashing: Option<JoinHandle<io::Result<String>>>,
    hash: Option<String>,
}

impl HashedFile {
    /// Does not read the file yet.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, stamp: None, hashing: None, hash: None }
    }

    /// Returns the hash, or `None` if it is still being computed or the file is missing.
    pub async fn poll(&mut self) -> Option<&str> {
        if self.is_changed() {
            let path = self.path.clone();
            self.stamp = stamp(&path);
            self.hash = None;
            self.hashing = self.stamp.map(|_| tokio::task::spawn_blocking(move || sha256(&path)));
        }
        if self.hashing.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(done) = self.hashing.take()
        {
            match done.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(hash) => self.hash = Some(hash),
                Err(error) => {
                    tracing::error!(path = %self.path.display(), %error, "cannot read the binary")
                }
            }
        }
        self.hash.as_deref()
    }

    /// Whether the file has changed since it was hashed.
    pub fn is_changed(&self) -> bool {
        stamp(&self.path) != self.stamp
    }
}

/// The kernel's boot ID, which changes at each reboot. It is empty if the kernel has none.
#[must_use]
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|id| id.trim().to_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotion_keeps_the_previous_binary() {
        let dir = tempfile::tempdir().unwrap();
        let [installed, staged, previous] =
            ["a", "a.next", "a.prev"].map(|name| dir.path().join(name));
        fs::write(&installed, "old").unwrap();
        fs::write(&staged, "new").unwrap();
        // The second call is that of an upgrade which is retried.
        keep_previous(&installed, &previous).unwrap();
        keep_previous(&installed, &previous).unwrap();
        promote(&staged, &installed).unwrap();
        assert_eq!(
            [installed, previous].map(|path| fs::read_to_string(path).unwrap()),
            ["new", "old"]
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[tokio::test]
    async fn a_file_is_hashed_once_and_again_when_it_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keeper.next");
        let mut hashed = HashedFile::new(path.clone());
        assert_eq!(hashed.poll().await, None);
        for (text, hash) in [
            ("abc", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
            ("", "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
        ] {
            std::fs::write(&path, text).unwrap();
            while hashed.poll().await.is_none() {
                tokio::task::yield_now().await;
            }
            assert_eq!(hashed.poll().await, Some(hash));
            assert!(!hashed.is_changed());
        }
        assert!(sha256(&dir.path().join("none")).is_err());
    }
}
