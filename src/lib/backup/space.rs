//! Checks the free space at a backup's destination. That is often etcd's own disk, and etcd stops
//! when it is full.

use std::io;
use std::path::{Path, PathBuf};

use etcd_operator_types::Bytes;

/// Decides whether a backup may be written.
pub trait SpaceCheck: Send + Sync {
    /// Checks that `bytes` more bytes may be written. This is called before the first byte, and
    /// repeatedly during the transfer.
    ///
    /// # Errors
    /// When the transfer must not start or continue.
    fn check(&self, bytes: u64) -> Result<(), SpaceError>;

    /// Checks that a backup may grow to this size as it is stored. This is called before each write.
    ///
    /// # Errors
    /// When the transfer must not continue.
    fn check_size(&self, _bytes: u64) -> Result<(), SpaceError> {
        Ok(())
    }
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
        "{} has {} free, up to {} are needed, and {} must stay free; free disk space",
        dir.display(),
        Bytes(*free),
        Bytes(*needed),
        Bytes(*reserve)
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
    /// A node's backup would use part of the reserve.
    #[error("{0}{1}")]
    ForBackup(Box<SpaceError>, String),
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
    /// Backups stay on the disk, so by default they do not pile up to that. See [`BackupSpace`].
    pub const PERCENT: u64 = 20;

    /// A reserve of `percent`, and of at least 1 GiB so that etcd can keep running: a log segment
    /// has 64 MB, and a learner's snapshot is as large as the database.
    #[must_use]
    pub fn new(dir: PathBuf, percent: u64) -> Self {
        Self { dir, percent, bytes: 1 << 30 }
    }

    /// The bytes that must stay free on a disk.
    pub(crate) fn on(&self, disk: Disk) -> u64 {
        self.bytes.max(disk.percent(self.percent))
    }

    fn check_on(&self, disk: Disk, needed: u64) -> Result<(), SpaceError> {
        let free = disk.free;
        let reserve = self.on(disk);
        if free >= needed.saturating_add(reserve) {
            return Ok(());
        }
        Err(SpaceError::Insufficient { dir: self.dir.clone(), free, needed, reserve })
    }
}

impl SpaceCheck for DiskReserve {
    fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        self.check_on(Disk::of(&self.dir)?, bytes)
    }
}

/// The space for the single or scheduled backups in a directory of a node.
///
/// The kubelet's image collection keeps a busy node's disk between 80 and 85% full. With the
/// default reserve, backups therefore go on to its eviction threshold, unless they are what fills
/// the disk.
#[derive(Clone, Debug)]
pub struct BackupSpace(pub DiskReserve);

impl BackupSpace {
    /// `stored` is the size of the earlier backups.
    fn check_on(&self, disk: Disk, stored: u64, bytes: u64) -> Result<(), SpaceError> {
        let margin = disk.percent(DiskReserve::PERCENT - DiskReserve::EVICTION_PERCENT);
        let mut reserve = self.0.clone();
        if reserve.percent == DiskReserve::PERCENT && stored < margin {
            reserve.percent = DiskReserve::EVICTION_PERCENT;
        }
        reserve.check_on(disk, bytes).map_err(|error| {
            let mut advice = String::new();
            let pruned = Disk { free: disk.free.saturating_add(stored), ..disk };
            if stored >= margin || reserve.check_on(pruned, bytes).is_ok() {
                let stored = Bytes(stored);
                advice += &format!(", or keep less than these {stored} (backupPolicy.maxBackups)");
            }
            if disk.percent(reserve.percent) > reserve.bytes {
                advice += &format!(
                    ". The reserve of {}% keeps the kubelet from evicting pods; if its eviction \
                     threshold for this disk is lower, set ETCD_OPERATOR_BACKUP_RESERVE a point \
                     above that",
                    reserve.percent
                );
            }
            SpaceError::ForBackup(error.into(), advice)
        })
    }
}

impl SpaceCheck for BackupSpace {
    fn check(&self, bytes: u64) -> Result<(), SpaceError> {
        let files = std::fs::read_dir(&self.0.dir).into_iter().flatten().flatten();
        let stored = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        self.check_on(Disk::of(&self.0.dir)?, stored, bytes)
    }
}

/// A file system. A path stands for the one that it is on.
pub trait FileSystem: Send + Sync {
    /// Its size and its free space.
    ///
    /// # Errors
    /// When it does not report them.
    fn measure(&self) -> Result<Disk, SpaceError>;
}

impl FileSystem for PathBuf {
    fn measure(&self) -> Result<Disk, SpaceError> {
        Disk::of(self)
    }
}

/// The bytes of a file system, as the kubelet counts them.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// What a user other than root may still write.
    pub free: u64,
    /// Its size.
    pub total: u64,
}

impl Disk {
    fn of(dir: &Path) -> Result<Self, SpaceError> {
        let stat = rustix::fs::statvfs(dir)
            .map_err(|errno| SpaceError::Unknown { dir: dir.to_owned(), source: errno.into() })?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Self { free: bytes(stat.f_bavail), total: bytes(stat.f_blocks) })
    }

    fn percent(self, percent: u64) -> u64 {
        self.total / 100 * percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;
    const SMALL: u64 = 4 << 20;

    /// On a disk of 50 GB that is `full` per mille full.
    fn backup(percent: u64, full: u64, stored: u64, bytes: u64) -> Result<(), String> {
        let disk = Disk { free: 50 * GB / 1000 * (1000 - full), total: 50 * GB };
        let space = BackupSpace(DiskReserve::new("/backups".into(), percent));
        space.check_on(disk, stored, bytes).map_err(|error| error.to_string())
    }

    #[test]
    fn a_write_into_the_reserve_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut space = DiskReserve { dir: dir.path().to_owned(), percent: 0, bytes: 0 };
        space.check(1).unwrap();
        assert!(space.check(u64::MAX / 2).is_err());
        space.bytes = u64::MAX;
        assert!(space.check(0).is_err());
        space = DiskReserve::new(dir.path().to_owned(), 100);
        assert!(space.check(0).is_err());
    }

    #[test]
    fn a_backup_is_taken_if_the_kubelet_evicts_nothing_for_it() {
        assert_eq!(backup(20, 820, 0, SMALL), Ok(()));
        assert_eq!(backup(20, 849, 10 * SMALL, SMALL), Ok(()));
        assert_eq!(backup(20, 820, GB, GB), Ok(()));
        assert_eq!(backup(5, 940, 0, SMALL), Ok(()));
        assert!(backup(20, 820, 0, 2 * GB).is_err());
        assert!(backup(25, 760, 0, SMALL).is_err());
    }

    #[test]
    fn the_advice_names_only_what_would_help() {
        let advice =
            |why: String| ["maxBackups", "BACKUP_RESERVE"].map(|setting| why.contains(setting));
        assert_eq!(backup(20, 860, SMALL, SMALL).map_err(advice), Err([false, true]));
        assert_eq!(backup(20, 820, 3 * GB, SMALL).map_err(advice), Err([true, true]));
        assert_eq!(backup(1, 990, GB, SMALL).map_err(advice), Err([true, false]));
        assert_eq!(backup(1, 990, 0, SMALL).map_err(advice), Err([false, false]));
    }
}
