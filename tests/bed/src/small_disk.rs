//! A small file system of its own, for what happens on a full one.

use std::path::{Path, PathBuf};

use crate::cmd::{run, succeeds};
use crate::error::Result;

/// Mounted in a folder; taken away when this is dropped.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// So many MiB in the folder at `at`.
    ///
    /// # Errors
    /// If it cannot be mounted, which takes root.
    pub fn mount(at: PathBuf, mebibytes: u32) -> Result<Self> {
        let disk = Self(at);
        disk.mounted("rw", mebibytes)?;
        Ok(disk)
    }

    /// Has another size from now on; what is on it stays.
    ///
    /// # Errors
    /// If it is smaller than what is on it.
    pub fn resize(&self, mebibytes: u32) -> Result<()> {
        self.mounted("remount", mebibytes)
    }

    fn mounted(&self, how: &str, mebibytes: u32) -> Result<()> {
        let options = format!("{how},size={mebibytes}m");
        run(&["mount", "-t", "tmpfs", "-o", &options, "etcdbed-small", &self.0.to_string_lossy()])
            .map(drop)
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        succeeds(&["umount", "--lazy", &self.0.to_string_lossy()]);
    }
}
