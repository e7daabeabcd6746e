//! File operations that fail with a [`Problem`]. Writes are atomic: after a power cut, a file has
//! either its old or its new content.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files::{remove_if_there, sync_parent};
use etcd_operator_types::hex;

use crate::problem::Problem;

/// The mode of keys and of anything else that may hold secrets.
pub(crate) const SECRET: u32 = 0o600;
/// The mode of files that all users may read.
pub(crate) const PUBLIC: u32 = 0o644;

/// Writes a hidden temporary file, syncs it, renames it, and syncs the directory.
pub(crate) fn write(path: &Path, content: &[u8], mode: u32) -> Result<(), Problem> {
    write_from(path, content, mode)
}

/// Like [`write`], for content that does not fit in memory.
pub(crate) fn write_from(path: &Path, content: impl io::Read, mode: u32) -> Result<(), Problem> {
    etcd_operator_node::files::write_from(path, content, mode)
        .map_err(|error| Problem::file("write", path, &error))
}

/// Removes a file. Returns whether there was one.
///
/// The directory is synced. Otherwise a power cut could bring back the manifest of a pod whose
/// files are gone.
pub(crate) fn remove(path: &Path) -> Result<bool, Problem> {
    let failed = |error| Problem::file("remove", path, &error);
    let existed = remove_if_there(path).map_err(failed)?;
    if existed {
        sync_parent(path).map_err(failed)?;
    }
    Ok(existed)
}

/// Removes a directory with its contents, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<(), Problem> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Problem::file("remove", dir, &error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Writes a file unless it has that content already. Returns whether it wrote.
pub(crate) fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, Problem> {
    if read(path)?.is_some_and(|current| current == content) {
        return Ok(false);
    }
    write(path, content, mode).map(|()| true)
}

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, Problem> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Problem::file("read", path, &error)),
    }
}

/// Reads a JSON file. Returns `None` if it is missing or cannot be parsed, so that the caller
/// writes it again.
pub(crate) fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>, Problem> {
    Ok(read(path)?.and_then(|content| match serde_json::from_slice(&content) {
        Ok(value) => Some(value),
        Err(error) => {
            let path = path.display();
            tracing::warn!(%path, %error, "cannot parse the file; treating it as missing");
            None
        }
    }))
}

/// The keeper's state, or the default if no keeper has written one.
pub(crate) fn read_state(paths: &Paths) -> Result<State, Problem> {
    Ok(read_json(&paths.state())?.unwrap_or_default())
}

/// Writes a JSON file atomically.
pub(crate) fn write_json<T: serde::Serialize>(
    path: &Path,
    value: &T,
    mode: u32,
) -> Result<(), Problem> {
    let text = serde_json::to_vec_pretty(value)
        .map_err(|error| Problem::file("encode", path, &io::Error::other(error)))?;
    write(path, &text, mode)
}

/// Creates a directory and its parents. The directory gets at most `mode`, even if it existed.
/// Missing parents get 0755.
pub(crate) fn make_dir(path: &Path, mode: u32) -> Result<(), Problem> {
    let create = || -> io::Result<()> {
        let missing: Vec<_> = path.ancestors().take_while(|dir| !dir.is_dir()).collect();
        if !missing.is_empty() {
            if let Some(parent) = path.parent() {
                DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
            }
            DirBuilder::new().recursive(true).mode(mode).create(path)?;
        }
        // Permissions are only removed, so a stricter mode that an admin set stays.
        let current = fs::metadata(path)?.permissions().mode() & 0o777;
        if current & !mode != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(current & mode))?;
        }
        missing.into_iter().try_for_each(sync_parent)
    };
    create().map_err(|error| Problem::file("create directory", path, &error))
}

/// Moves a file, by copying if necessary: rename fails even between two bind mounts of one file
/// system. The copy is synced before the original is removed.
pub(crate) fn move_file(from: &Path, to: &Path) -> Result<(), Problem> {
    match fs::rename(from, to) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let file = File::open(from).map_err(|error| Problem::file("read", from, &error))?;
            write_from(to, file, SECRET)?;
            fs::remove_file(from).map_err(|error| Problem::file("remove", from, &error))?;
        }
        Err(error) => return Err(Problem::file("move", from, &error)),
    }
    sync_parent(from)
        .and_then(|()| sync_parent(to))
        .map_err(|error| Problem::file("sync directory of", from, &error))
}

/// The hexadecimal `f_fsid` of the file system that holds `path`.
pub(crate) fn file_system(path: &Path) -> Result<String, Problem> {
    Ok(format!("{:016x}", stat_file_system(path)?.f_fsid))
}

/// The bytes that root can still use on the file system that holds `path`.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, Problem> {
    stat_file_system(path).map(|stat| stat.f_bfree.saturating_mul(stat.f_frsize))
}

/// If `path` does not exist, its nearest existing parent is used.
fn stat_file_system(path: &Path) -> Result<rustix::fs::StatVfs, Problem> {
    let existing = path.ancestors().find(|existing| existing.exists()).unwrap_or(Path::new("/"));
    rustix::fs::statvfs(existing)
        .map_err(|error| Problem::file("stat file system of", existing, &error.into()))
}

/// Random bytes from the kernel, as hex.
pub(crate) fn random_hex(bytes: usize) -> Result<String, Problem> {
    let source = Path::new("/dev/urandom");
    let mut buffer = vec![0_u8; bytes];
    File::open(source)
        .and_then(|mut file| file.read_exact(&mut buffer))
        .map_err(|error| Problem::file("read", source, &error))?;
    Ok(hex(&buffer))
}

#[cfg(test)]
mod tests {
    use etcd_operator_node::files::temporary;

    use super::*;

    #[test]
    fn a_write_replaces_the_content_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("order.json");
        // A crash left a temporary file that is longer than the new content.
        fs::write(temporary(&path), "a torn and much longer content").unwrap();
        write(&path, b"one", SECRET).unwrap();
        assert!(!write_if_changed(&path, b"one", SECRET).unwrap());
        assert!(write_if_changed(&path, b"two", SECRET).unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, SECRET);
        let names: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["order.json"]);
    }

    #[test]
    fn a_failed_write_names_the_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("missing").join("x");
        let problem = write(&path, b"one", SECRET).unwrap_err();
        assert_eq!(problem.reason.to_string(), "NodeFiles");
        assert!(problem.message.contains("missing/x"), "{problem}");
    }

    #[test]
    fn a_temporary_file_is_hidden() {
        assert_eq!(temporary(Path::new("/m/etcd.yaml")), Path::new("/m/.etcd.yaml.tmp"));
    }

    #[test]
    fn a_torn_json_file_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        fs::write(&path, "{\"format\": 1, ").unwrap();
        assert_eq!(read_json::<serde_json::Value>(&path).unwrap(), None);
        assert_eq!(read_json::<serde_json::Value>(&dir.path().join("none")).unwrap(), None);
    }

    #[test]
    fn a_file_moves_between_file_systems() {
        // `TMPDIR` may be in `/dev/shm` too.
        let here = tempfile::tempdir_in("/tmp").unwrap();
        let other = tempfile::tempdir_in("/dev/shm").expect("this test needs /dev/shm");
        let from = here.path().join("a");
        let to = other.path().join("b");
        fs::write(&from, "manifest").unwrap();
        let renamed = fs::rename(&from, &to).map_err(|error| error.kind());
        assert_eq!(renamed, Err(io::ErrorKind::CrossesDevices), "this test needs two file systems");
        move_file(&from, &to).unwrap();
        assert!(!from.exists());
        assert_eq!(fs::read(to).unwrap(), b"manifest");
    }
}
