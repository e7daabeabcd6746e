//! Notices that the directory `member` is no longer the one that etcd has used.
//!
//! A failed `kubeadm upgrade` deletes that directory, and puts an earlier copy in its place. The copy
//! is a valid log of the same member, but lacks entries that the member has acknowledged since. The
//! high-water mark is too old to show that.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_etcd::wal::{self, Owner};
use etcd_operator_node::contract::RequiredIndex;

/// Follows the directory `member` of the last etcd.
pub struct MemberDirWatch {
    path: PathBuf,
    used: Option<UsedDir>,
}

struct UsedDir {
    pid: u32,
    owner: Owner,
    /// Keeping the directory open keeps its inode number from being reused.
    opened: File,
}

impl MemberDirWatch {
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join("member"), used: None }
    }

    /// Takes the directory as that of this etcd, at the first call for it.
    pub fn follow(&mut self, pid: u32, owner: Owner) {
        if self.used.as_ref().is_none_or(|used| used.pid != pid) {
            self.used = File::open(&self.path).ok().map(|opened| UsedDir { pid, owner, opened });
        }
    }

    /// Whether the etcd with this PID uses a directory that is no longer in its place.
    pub fn is_replaced_under(&self, pid: u32) -> bool {
        self.replaced().is_some_and(|used| used.pid == pid)
    }

    /// Whether the used directory was deleted, and not moved.
    pub fn is_deleted(&self) -> bool {
        let metadata = self.used.as_ref().and_then(|used| used.opened.metadata().ok());
        metadata.is_some_and(|metadata| metadata.nlink() == 0)
    }

    /// The index that a log in the place of the used one must reach, if that one is gone. Unless it
    /// was deleted, etcd must have exited, so that its log has ended.
    pub fn required_index(&self, owner: Owner) -> Option<RequiredIndex> {
        let UsedDir { opened, .. } = self.replaced().filter(|used| used.owner == owner)?;
        let index = if self.is_deleted() {
            RequiredIndex::OF_DELETED_LOG
        } else {
            let moved_log = format!("/proc/self/fd/{}/wal", opened.as_raw_fd());
            wal::last_index(Path::new(&moved_log)).ok()?
        };
        Some(RequiredIndex { member: owner.member.to_string(), index })
    }

    fn replaced(&self) -> Option<&UsedDir> {
        let id = |metadata: Metadata| (metadata.dev(), metadata.ino());
        self.used.as_ref().filter(|used| match fs::metadata(&self.path) {
            Ok(found) => used.opened.metadata().is_ok_and(|opened| id(opened) != id(found)),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_operator_types::{ClusterId, MemberId};

    use super::*;

    const OWNER: Owner = Owner { cluster: ClusterId(1), member: MemberId(2) };

    fn following(data_dir: &Path) -> (MemberDirWatch, PathBuf) {
        let (mut watch, member) = (MemberDirWatch::new(data_dir), data_dir.join("member"));
        fs::create_dir(&member).unwrap();
        watch.follow(1, OWNER);
        (watch, member)
    }

    #[test]
    fn a_replaced_directory_concerns_only_the_etcd_that_used_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let (mut watch, member) = following(dir.path());
        assert!(!watch.is_replaced_under(1));

        fs::rename(&member, dir.path().join("old")).unwrap();
        assert!(watch.is_replaced_under(1));
        fs::create_dir(&member).unwrap();
        watch.follow(1, OWNER);
        assert!(watch.is_replaced_under(1) && !watch.is_replaced_under(2));

        watch.follow(2, OWNER);
        assert!(!watch.is_replaced_under(2));
    }

    #[test]
    fn no_copy_can_take_the_place_of_a_deleted_log_unless_it_is_of_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let (watch, member) = following(dir.path());
        assert_eq!(watch.required_index(OWNER), None);

        fs::remove_dir(&member).unwrap();
        fs::create_dir(&member).unwrap();
        assert_eq!(watch.required_index(OWNER).unwrap().index, RequiredIndex::OF_DELETED_LOG);
        assert_eq!(watch.required_index(Owner { cluster: ClusterId(3), ..OWNER }), None);
    }
}
