//! The files of `/proc` that describe processes, mounts and memory. `sockets` reads those of TCP.

use std::path::Path;

pub use procfs_core::ProcError;
use procfs_core::process::{LimitValue, Limits, MountInfos, Stat};
use procfs_core::{FromRead as _, Meminfo};

/// The name, the parent and the start time of the process with this directory.
///
/// # Errors
/// When the process has exited or is hidden.
pub fn stat(process: &Path) -> Result<Stat, ProcError> {
    Stat::from_file(process.join("stat"))
}

/// The soft limit on open files of the process with this directory.
#[must_use]
pub fn open_files_limit(process: &Path) -> Option<u64> {
    match Limits::from_file(process.join("limits")).ok()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => Some(limit),
        LimitValue::Unlimited => None,
    }
}

/// The path, within its file system, of the directory that was mounted last at `mount_point`. A mount
/// follows its directory, so the path changes when somebody renames that directory or a parent.
#[must_use]
pub fn mount_source(proc: &Path, mount_point: &Path) -> Option<String> {
    let mounts = MountInfos::from_file(proc.join("self/mountinfo")).ok()?;
    mounts.into_iter().rfind(|mount| mount.mount_point == mount_point).map(|mount| mount.root)
}

/// The bytes of memory that new programs can use without swapping.
#[must_use]
pub fn available_memory() -> Option<u64> {
    Meminfo::from_file("/proc/meminfo").ok()?.mem_available
}

#[cfg(test)]
mod tests {
    use rustix::process::{Resource, getrlimit};

    use super::*;

    #[test]
    fn the_source_of_a_mount_is_its_root() {
        let proc = tempfile::tempdir().unwrap();
        let mountinfo = "20 1 0:5 / / rw - overlay overlay rw\n\
                         21 20 8:1 /var/lib/etcd.old /var/lib/etcd rw - ext4 /dev/sda1 rw\n";
        std::fs::create_dir(proc.path().join("self")).unwrap();
        std::fs::write(proc.path().join("self/mountinfo"), mountinfo).unwrap();
        let source = |mount_point: &str| mount_source(proc.path(), Path::new(mount_point));
        assert_eq!(source("/var/lib/etcd").as_deref(), Some("/var/lib/etcd.old"));
        assert_eq!(source("/var/lib"), None);
    }

    #[test]
    fn this_kernels_files_are_readable() {
        assert_eq!(open_files_limit(Path::new("/proc/self")), getrlimit(Resource::Nofile).current);
        assert!(mount_source(Path::new("/proc"), Path::new("/proc")).is_some());
        assert!(available_memory().is_some());
    }
}
