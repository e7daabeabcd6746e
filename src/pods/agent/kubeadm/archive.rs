//! Moves archived data out of kubeadm's data directory, which `kubeadm reset` empties and `kubeadm
//! upgrade` copies. The keeper has to archive within that directory, because a rename is atomic
//! and cannot leave the file system.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use etcd_operator_node::contract::Paths;
use etcd_operator_node::{ARCHIVE_LIMIT, disk};

use crate::context::MemberContext;
use crate::task::Task;

/// Moves one entry at a time. What does not fit stays, and is reported as leftover data.
pub(super) fn reconcile(context: &MemberContext, task: &Task<()>) {
    let paths = context.paths();
    let reserve = context.args().backup_reserve;
    let Some(entry) = next_entry(&paths) else { return };
    task.run(context, &entry.display().to_string(), async move {
        tokio::task::spawn_blocking(move || move_out(&entry, &paths, reserve)).await?
    });
}

/// The first entry that the keeper has made and completed.
fn next_entry(paths: &Paths) -> Option<PathBuf> {
    let entries = fs::read_dir(paths.archive()).into_iter().flatten().flatten();
    let own = entries.map(|entry| entry.path()).filter(|entry| disk::is_archive_entry(entry));
    // In a new entry, `member` is a file until the keeper has exchanged it with the data.
    own.filter(|entry| entry.join("member").is_dir()).min()
}

/// `reserve` is the percentage of the file system that stays free.
pub(super) fn move_out(entry: &Path, paths: &Paths, reserve: u64) -> io::Result<()> {
    let archive = paths.moved_archive();
    let name = entry.file_name().unwrap_or_default();
    let to = archive.join(name);
    let partial = archive.join(".partial");
    fs::create_dir_all(&archive)?;
    if !to.exists() {
        let _ = fs::remove_dir_all(&partial);
        let space = rustix::fs::statvfs(&archive)?;
        let size = disk::size(entry)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_own_copies_in_the_archive_stay_where_they_are() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("etcd");
        let paths = Paths::of(root.path().join("operator"), data.clone()).with_kubeadm(&data);
        for name in ["before-upgrade", "cp1-20261231", "cp1-20261231214035"] {
            fs::create_dir_all(paths.archive().join(name).join("member")).unwrap();
        }
        assert_eq!(next_entry(&paths), None);

        fs::create_dir(data.join("member")).unwrap();
        let archived = disk::archive(&paths, "cp1", ARCHIVE_LIMIT).unwrap();
        assert_eq!(next_entry(&paths), Some(archived));
    }
}
