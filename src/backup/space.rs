//! Checks the free space at a backup's destination. That is often etcd's own disk, and etcd stops
//! when it is full.

use std::io;
use std::path::PathBuf;

/// Decides whether a backup may be written.
pub trait SpaceCheck: Send + Sync {
    /// Checks that `bytes` more bytes may be written. This is called before the first byte, and
    /// repeatedly during the transfer.
    ///
    /// # Errors
    /// When the transfer must not start or continue.
    fn check(&self, bytes: u64) -> Result<(), SpaceError>;
}

/// Why a backup must not, or cannot, be written.
#[derive(Debug, thiserror::Error)]
pub enum SpaceError {
    /// The file system does not report its free space.
    #[error("cannot determine the free space of {}: {source}", dir.display())]
    Unknown {
        /// A directory on the file system.
        dir: PathBuf,
        /// The error of `statvfs`.
        source: io::Error,
    },
    /// The write would use part of the reserve.
    #[error(
        "{} has {} MiB free; a backup needs {} MiB and must leave {} MiB for etcd; free disk \
         space, or retain fewer backups (backupPolicy.maxBackups)",
        dir.display(),
        free >> 20,
        needed >> 20,
        reserve >> 20
    )]
    Insufficient {
        /// A directory on the file system.
        dir: PathBuf,
        /// The free bytes.
        free: u64,
        /// The bytes to be written.
        needed: u64,
        /// The bytes that must stay free.
        reserve: u64,
    },
    /// The unpacked snapshot cannot be written.
    #[error("cannot write the data that was read: {0}")]
    Write(#[source] io::Error),
    /// Another implementation of [`SpaceCheck`] stops the transfer.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl SpaceError {
    /// Wraps the error of another implementation of [`SpaceCheck`].
    #[must_use]
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Other(error.into())
    }
}

/// Allows any size. An object store reports a lack of space itself.
#[derive(Clone, Copy, Debug)]
pub struct NoLimit;

impl SpaceCheck for NoLimit {
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        Ok(())
    }
}

/// Keeps a reserve of free space on a file system.
#[derive(Clone, Debug)]
pub struct DiskReserve {
    /// A directory on the file system.
    pub dir: PathBuf,
    /// The percentage of the file system that must stay free.
    pub percent: u64,
    /// The minimum reserve in bytes.
    pub bytes: u64,
}

impl DiskReserve {
    /// By default the kubelet evicts pods when less than this is free (`imagefs.available`).
    pub const EVICTION_PERCENT: u64 = 15;
    /// Backups stay on the disk, so they stop well before that.
    pub const PERCENT: u64 = 20;

    /// A reserve of `percent`, and of at least 1 GiB so that etcd can keep running: a log segment
    /// has 64 MB, and a learner's snapshot is as large as the database.
    #[must_use]
    pub fn new(dir: PathBuf, percent: u64) -> Self {
        Self { dir, percent, bytes: 1 << 30 }
    }
}

impl SpaceCheck for DiskReserve {
    fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        let stat = rustix::fs::statvfs(&self.dir)
            .map_err(|errno| SpaceError::Unknown { dir: self.dir.clone(), source: errno.into() })?;
        let (free, total) = (
            stat.f_bavail.saturating_mul(stat.f_frsize),
            stat.f_blocks.saturating_mul(stat.f_frsize),
        );
        let reserve = self.bytes.max(total / 100 * self.percent);
        if free >= bytes.saturating_add(reserve) {
            return Ok(());
        }
        Err(SpaceError::Insufficient { dir: self.dir.clone(), free, needed: bytes, reserve })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_into_the_reserve_is_rejected_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let mut space = DiskReserve { dir: dir.path().to_owned(), percent: 0, bytes: 0 };
        space.check(1).unwrap();
        assert!(space.check(u64::MAX / 2).unwrap_err().to_string().contains("maxBackups"));
        space.bytes = u64::MAX;
        assert!(space.check(0).is_err());
        space = DiskReserve::new(dir.path().to_owned(), 100);
        assert!(space.check(0).is_err());
    }
}
