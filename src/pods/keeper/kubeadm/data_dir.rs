//! Notices that an administrator has moved etcd's data away, as a restore by hand does.
//!
//! The keeper's mount and etcd's open files follow the old data. Restarting kubeadm's pod would
//! make etcd open the new data, but now restarts only the stand-in. Every write that the keeper's
//! etcd acknowledged from then on would be lost at the next cold start.

use std::path::{Path, PathBuf};

use etcd_operator_node::proc::mount_source;

/// Follows the mount of the data directory.
pub struct DataDirWatch {
    dir: PathBuf,
    /// Where the mounted directory was when the keeper started.
    source: Option<String>,
}

impl DataDirWatch {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), source: read_source(dir) }
    }

    /// Whether the mounted directory was renamed or deleted on the node.
    pub fn is_moved(&self) -> bool {
        self.source.is_some() && read_source(&self.dir).is_some_and(|now| Some(now) != self.source)
    }
}

fn read_source(dir: &Path) -> Option<String> {
    mount_source(Path::new("/proc"), dir)
}
