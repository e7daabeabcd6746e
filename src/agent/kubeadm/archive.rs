//! Moves archived data out of kubeadm's data directory, which `kubeadm reset` empties and `kubeadm
//! upgrade` copies. The keeper has to archive within that directory, because a rename is atomic
//! and cannot leave the file system.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use etcd_operator_node::contract::Paths;
use etcd_operator_node::{ARCHIVE_LIMIT, disk};

use crate::context::MemberContext;
use crate::task::Task;

/// Moves one entry at a time. What does not fit stays, and is reported as leftover data.
pub(super) fn reconcile(context: &MemberContext, task: &Task<()>) {
    let (paths, reserve) = (context.paths(), context.args().backup_reserve);
    let entries = fs::read_dir(paths.archive()).into_iter().flatten().flatten();
    // In a new entry, `member` is a file until the keeper has exchanged it with the data.
    let complete = entries.map(|entry| entry.path()).filter(|it| it.join("member").is_dir());
    let Some(entry) = complete.min() else { return };
    task.run(context, &entry.display().to_string(), async move {
        tokio::task::spawn_blocking(move || move_out(&entry, &paths, reserve)).await?
    });
}

/// `reserve` is the percentage of the file system that stays free.
pub(super) fn move_out(entry: &Path, paths: &Paths, reserve: u64) -> io::Result<()> {
    let (archive, name) = (paths.moved_archive(), entry.file_name().unwrap_or_default());
    let (to, partial) = (archive.join(name), archive.join(".partial"));
    fs::create_dir_all(&archive)?;
    if !to.exists() {
        let _ = fs::remove_dir_all(&partial);
        let (space, size) = (rustix::fs::statvfs(&archive)?, disk::size(entry)?);
        let usable = space.f_bavail.saturating_sub(space.f_blocks / 100 * reserve) * space.f_frsize;
        if size > usable || disk::size(&archive)? + size > ARCHIVE_LIMIT {
            return Err(io::ErrorKind::StorageFull.into());
        }
        copy(entry, &partial)?;
        fs::rename(&partial, &to)?;
    }
    rustix::fs::syncfs(File::open(&archive)?)?;
    fs::remove_dir_all(entry)?;
    // This fails while there are other entries.
    let _ = fs::remove_dir(paths.archive());
    Ok(())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).and_then(|_| File::open(to)?.sync_all());
    }
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    File::open(to)?.sync_all()
}
