//! File locks that serialize changes to the bed and to the cache.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;

use crate::error::{At, Error, Result};
use crate::layout::RUN;

/// An exclusive file lock, released on drop.
pub struct Lock {
    _file: OwnedFd,
}

/// Locks the machine's bed for this process. A bed's names and addresses exist once per machine.
///
/// # Errors
/// If another `bed` process holds the lock.
pub fn lock_machine() -> Result<Lock> {
    fs::create_dir_all(RUN).at(Path::new(RUN))?;
    let path = Path::new(RUN).join("lock");
    let file = OwnedFd::from(
        fs::File::options().create(true).write(true).truncate(false).open(&path).at(&path)?,
    );
    match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Lock { _file: file }),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Error::State(
            "another `bed` command is changing the bed right now: wait for it or end it".into(),
        )),
        Err(e) => Err(Error::State(format!("{}: {e}", path.display()))),
    }
}

/// Waits for an exclusive lock on a file, which is created if need be.
///
/// # Errors
/// If the file cannot be opened.
pub fn wait_for_lock(path: &Path) -> Result<Lock> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).at(folder)?;
    }
    let file = fs::File::options().create(true).write(true).truncate(false).open(path).at(path)?;
    file.lock().at(path)?;
    Ok(Lock { _file: file.into() })
}
