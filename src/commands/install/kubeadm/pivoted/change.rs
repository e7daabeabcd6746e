//! The changes that a release makes to a node's files. Each one is durable before the next begins.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use etcd_operator_node::disk;
use etcd_operator_node::files::{self, PathError, at};

#[derive(Debug)]
pub(super) enum Change {
    /// Replaces a file atomically.
    Write(PathBuf, Vec<u8>),
    /// Creates or replaces a symbolic link atomically. It fails if a directory is in its place.
    Link { link: PathBuf, target: PathBuf },
    /// Exchanges two names atomically.
    Exchange(PathBuf, PathBuf),
    /// Removes a file, a link or an empty directory. A directory with content stays.
    Remove(PathBuf),
    /// Like [`Self::Remove`], with a directory's content.
    RemoveAll(PathBuf),
}

impl Change {
    pub(super) fn apply(&self) -> Result<(), PathError> {
        match self {
            Self::Write(path, content) => write(path, content).map_err(at(path)),
            Self::Link { link, target } => replace_link(link, target).map_err(at(link)),
            Self::Exchange(one, other) => exchange(one, other).map_err(at(one)),
            Self::Remove(path) => remove(path, |dir| fs::remove_dir(dir)).map_err(at(path)),
            Self::RemoveAll(path) => remove(path, |dir| fs::remove_dir_all(dir)).map_err(at(path)),
        }
    }
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        files::sync_parent(dir)?;
    }
    files::write_text(path, content)
}

fn replace_link(link: &Path, target: &Path) -> io::Result<()> {
    let temporary = files::temporary(link);
    files::remove_if_there(&temporary)?;
    symlink(target, &temporary)?;
    fs::rename(&temporary, link)?;
    files::sync_parent(link)
}

fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    disk::exchange(one, other)?;
    files::sync_parent(one)?;
    files::sync_parent(other)
}

fn remove(path: &Path, remove_dir: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let removed = fs::symlink_metadata(path)
        .and_then(|found| if found.is_dir() { remove_dir(path) } else { fs::remove_file(path) });
    match removed {
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) =>
        {
            Ok(())
        }
        removed => removed.and_then(|()| files::sync_parent(path)),
    }
}
