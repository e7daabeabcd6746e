//! The data disk: checks that it is mounted and not in use, and archives data instead of deleting
//! it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::wal::{self, DataDir};
use etcd_operator_types::Bytes;
use rustix::fs::{CWD, FlockOperation, RenameFlags, fcntl_lock, flock, renameat_with, statvfs};
use rustix::io::Errno;

use crate::clock;
use crate::contract::{Layout, Paths};
use crate::files::{PathError, at, sync_dir};

/// Identifies the data directory's file system by its ID and by the content of the marker file.
///
/// Neither is enough alone. Some file systems (XFS) derive the ID from the device number, which may
/// change at a reboot, and the marker may be empty. A disk counts as another one only if both
/// differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSystem {
    id: String,
    marker: String,
}

impl FileSystem {
    /// Inspects the data directory. Returns `None` if it has no marker, which means that the disk
    /// is not mounted.
    ///
    /// # Errors
    /// When the file system fails.
    pub fn of(paths: &Paths) -> io::Result<Option<Self>> {
        let marker = match fs::read(paths.marker()) {
            Ok(marker) => marker,
            // An administrator or `kubeadm reset` may have emptied etcd's own directory.
            Err(error) if is_missing(&error) && paths.layout == Layout::Kubeadm => Vec::new(),
            Err(error) if is_missing(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let marker = String::from_utf8_lossy(&marker)
            .split_whitespace()
            .next()
            .unwrap_or_default()
            .chars()
            .take(64)
            .collect();
        let id = format!("{:016x}", statvfs(&paths.data)?.f_fsid);
        Ok(Some(Self { id, marker }))
    }

    /// The form in which the state file records it.
    #[must_use]
    pub fn record(&self) -> String {
        format!("{} {}", self.id, self.marker).trim_end().to_owned()
    }

    /// Whether this is the recorded file system.
    #[must_use]
    pub fn matches(&self, recorded: &str) -> bool {
        let (id, marker) = recorded.split_once(' ').unwrap_or((recorded, ""));
        self.id == id || (!marker.is_empty() && self.marker == marker)
    }
}

/// Inspects a member's data.
///
/// # Errors
/// When the file system fails.
pub fn classify(paths: &Paths, member_name: &str) -> io::Result<DataDir> {
    match paths.layout {
        Layout::PerMember => wal::classify(&paths.member(member_name)),
        Layout::Kubeadm if paths.tombstone().is_file() => Ok(DataDir::Empty),
        Layout::Kubeadm => wal::classify_shared(&paths.data),
    }
}

/// Whether anything is in the place of a member's data, other than a tombstone.
#[must_use]
pub fn has_files(paths: &Paths, member_name: &str) -> bool {
    let files = paths.member_files(member_name);
    files.exists() && !(paths.layout == Layout::Kubeadm && files.is_file())
}

/// Moves the data directory `from` into the place of a member's, which must have no files.
///
/// # Errors
/// When the file system fails.
pub fn install(paths: &Paths, member_name: &str, from: &Path) -> io::Result<()> {
    let to = paths.member_files(member_name);
    let files = from.join("member");
    match paths.layout {
        Layout::PerMember => fs::rename(from, to)?,
        Layout::Kubeadm if to.is_file() => exchange(&files, &to)?,
        Layout::Kubeadm => fs::rename(files, to)?,
    }
    sync_dir(&paths.data)
}

/// Exchanges two names atomically.
///
/// # Errors
/// When they are on different mounts, or the file system cannot do that.
pub fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

/// Moves kubeadm's data into the new directory `to`, and leaves a tombstone in the same step.
fn leave_tombstone(paths: &Paths, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    File::create(to.join("member"))?.sync_all()?;
    exchange(&to.join("member"), &paths.tombstone())?;
    sync_dir(to)
}

/// The bytes that etcd needs for its log. It allocates segments of 64 MB, one ahead, and exits if it
/// cannot.
pub const LOG_RESERVE: u64 = 128 << 20;

/// Why new data does not fit on a disk.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum RoomError {
    #[error(
        "{dir} has {} free, and this needs {}; free space there, but delete nothing in etcd's \
         directory `member`",
        Bytes(*free), Bytes(*needed)
    )]
    TooLittle { dir: PathBuf, free: u64, needed: u64 },
    #[error(transparent)]
    Io(#[from] PathError),
}

/// Checks that the disk of `dir` has room for `bytes` of new data, and for the [`LOG_RESERVE`].
///
/// # Errors
/// When it has not, or the file system fails.
pub fn check_room(dir: &Path, bytes: u64) -> Result<(), RoomError> {
    let disk = statvfs(dir).map_err(io::Error::from).map_err(at(dir))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = bytes.saturating_add(LOG_RESERVE);
    if free < needed {
        return Err(RoomError::TooLittle { dir: dir.to_owned(), free, needed });
    }
    Ok(())
}

/// Why data cannot be locked or moved.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Another process is using the data.
    #[error("another process holds a lock on {0}")]
    InUse(PathBuf),
    /// The archive would exceed its size limit.
    #[error(
        "the old data does not fit in the archive: {archive} holds {held} bytes, the data \
         has {more}, and the limit is {limit}. Delete archived data that is no longer needed"
    )]
    Full {
        /// The archive's directory.
        archive: PathBuf,
        /// Bytes in the archive.
        held: u64,
        /// Bytes that would be added.
        more: u64,
        /// The size limit, in bytes.
        limit: u64,
    },
    /// The file system failed.
    #[error(transparent)]
    Io(#[from] PathError),
}

/// etcd's two locks on a data directory: a flock on the database and a record lock on the last log
/// segment. No etcd can use the data while they are held.
///
/// etcd takes an open file description lock on the segment. rustix only has the process-wide kind,
/// but the two conflict in both directions.
#[derive(Debug)]
pub struct Locks {
    _held: Vec<File>,
}

/// Locks the database and the last log segment, as far as they exist.
///
/// # Errors
/// [`ArchiveError::InUse`] if another process holds one.
pub fn lock(member: &Path) -> Result<Locks, ArchiveError> {
    let mut held = Vec::new();
    let exclusive = FlockOperation::NonBlockingLockExclusive;
    held.extend(lock_file(&member.join("member/snap/db"), |file| flock(file, exclusive))?);
    let wal_dir = member.join("member/wal");
    let segment = match wal::last_segment(&wal_dir) {
        Err(error) if is_missing(&error) => None,
        segment => segment.map_err(at(&wal_dir))?,
    };
    if let Some(segment) = segment {
        held.extend(lock_file(&segment, |file| fcntl_lock(file, exclusive))?);
    }
    Ok(Locks { _held: held })
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Opens and locks a file. Returns `None` if it does not exist.
fn lock_file(
    path: &Path,
    lock: impl FnOnce(&File) -> Result<(), Errno>,
) -> Result<Option<File>, ArchiveError> {
    let file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if is_missing(&error) => return Ok(None),
        file => file.map_err(at(path))?,
    };
    match lock(&file) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => Err(ArchiveError::InUse(path.to_owned())),
        Err(errno) => Err(at(path)(errno.into()).into()),
    }
}

/// Checks that a member's data, if there is any, fits in the archive.
///
/// # Errors
/// When the archive would hold more than `limit` bytes, or the file system fails.
pub fn fits_archive(paths: &Paths, member_name: &str, limit: u64) -> Result<(), ArchiveError> {
    let size_of = |path: PathBuf| match size(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        size => size.map_err(at(&path)),
    };
    let archive = paths.archive();
    let held = size_of(archive.clone())?;
    let more = size_of(paths.member_files(member_name))?;
    if held.saturating_add(more) > limit {
        return Err(ArchiveError::Full { archive, held, more, limit });
    }
    Ok(())
}

/// Moves a member's data into the archive while holding etcd's locks, and returns its new path. The
/// data is never deleted or copied.
///
/// # Errors
/// When it is in use, the archive would hold more than `limit` bytes, or the file system fails.
pub fn archive(paths: &Paths, member_name: &str, limit: u64) -> Result<PathBuf, ArchiveError> {
    let from = paths.member(member_name);
    let archive = paths.archive();
    let _locks = lock(&from)?;
    fs::create_dir_all(&archive).map_err(at(&archive))?;
    fits_archive(paths, member_name, limit)?;
    let mut number = clock::now().as_millis();
    let to = loop {
        let to = archive.join(format!("{member_name}-{number}"));
        match fs::symlink_metadata(&to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => break to,
            Err(error) => return Err(at(&to)(error).into()),
            Ok(_) => number += 1,
        }
    };
    match paths.layout {
        Layout::PerMember => fs::rename(&from, &to).map_err(at(&to))?,
        Layout::Kubeadm => leave_tombstone(paths, &to).map_err(at(&to))?,
    }
    sync_dir(&archive).map_err(at(&archive))?;
    sync_dir(&paths.data).map_err(at(&paths.data))?;
    Ok(to)
}

/// Whether a path has a name that [`archive`] gives: a member's name, a dash, and a time in
/// milliseconds. In kubeadm's data directory, a user may have a directory `archive` too.
#[must_use]
pub fn is_archive_entry(path: &Path) -> bool {
    // All times from 2001 to 2286 have so many digits.
    const DIGITS: usize = 13;
    let parts = path.file_name().and_then(|name| name.to_str()?.rsplit_once('-'));
    parts.is_some_and(|(_, time)| time.len() == DIGITS && time.parse::<u64>().is_ok())
}

/// The total size of the files under a directory, in bytes.
///
/// # Errors
/// When the file system fails.
pub fn size(path: &Path) -> io::Result<u64> {
    let mut total: u64 = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        total = total.saturating_add(if metadata.is_dir() {
            size(&entry.path())?
        } else {
            metadata.len()
        });
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(dir: &Path) -> Paths {
        let paths = Paths::of(dir.join("op"), dir.join("data"));
        fs::create_dir_all(paths.member("cp1-1").join("member/snap")).unwrap();
        fs::create_dir_all(paths.member("cp1-1").join("member/wal")).unwrap();
        fs::write(paths.member("cp1-1").join("member/snap/db"), [0; 1000]).unwrap();
        fs::write(
            paths.member("cp1-1").join("member/wal/0000000000000000-0000000000000000.wal"),
            [0; 24],
        )
        .unwrap();
        paths
    }

    #[test]
    fn a_disk_is_a_different_one_only_if_both_its_id_and_its_marker_differ() {
        let dir = tempfile::tempdir().unwrap();
        let paths = paths(dir.path());
        assert_eq!(FileSystem::of(&paths).unwrap(), None);
        fs::write(paths.marker(), "7f3a\n").unwrap();
        let here = FileSystem::of(&paths).unwrap().unwrap();
        assert!(here.matches(&here.record()));
        assert!(here.matches(&here.id), "recorded when the marker was empty");
        assert!(here.matches("0000000000000bad 7f3a"), "the device number changed");
        assert!(!here.matches("0000000000000bad 7f3b") && !here.matches("0000000000000bad"));
        fs::write(paths.marker(), "").unwrap();
        let unmarked = FileSystem::of(&paths).unwrap().unwrap();
        assert!(unmarked.matches(&unmarked.record()) && !unmarked.matches("0000000000000bad"));
    }

    #[test]
    fn data_is_moved_not_deleted_and_only_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let paths = paths(dir.path());
        assert!(matches!(
            archive(&paths, "cp1-1", 1000),
            Err(ArchiveError::Full { held: 0, more: 1024, .. })
        ));
        let to = archive(&paths, "cp1-1", 1024).unwrap();
        assert_eq!(fs::metadata(to.join("member/snap/db")).unwrap().len(), 1000);
        assert!(!paths.member("cp1-1").exists());
    }

    #[test]
    fn data_in_use_is_not_touched() {
        let dir = tempfile::tempdir().unwrap();
        let paths = paths(dir.path());
        let database = File::open(paths.member("cp1-1").join("member/snap/db")).unwrap();
        flock(&database, FlockOperation::NonBlockingLockExclusive).unwrap();
        assert!(matches!(archive(&paths, "cp1-1", 1 << 20), Err(ArchiveError::InUse(_))));
    }
}
