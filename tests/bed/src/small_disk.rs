//! A small tmpfs for tests of a full disk.

use std::path::{Path, PathBuf};

use crate::cmd::{run, succeeds};
use crate::error::Result;

/// A mounted tmpfs that is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system of this size at `at`.
    ///
    /// # Errors
    /// If the mount fails. It requires root.
    pub fn mount(at: PathBuf, mebibytes: u32) -> Result<Self> {
        let disk = Self(at);
        disk.run_mount("rw", mebibytes)?;
        Ok(disk)
    }

    /// Changes the size and keeps the content.
    ///
    /// # Errors
    /// If the content does not fit.
    pub fn resize(&self, mebibytes: u32) -> Result<()> {
        self.run_mount("remount", mebibytes)
    }

    fn run_mount(&self, how: &str, mebibytes: u32) -> Result<()> {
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
