//! Reading and writing the JSON files: whole or not at all, also through a power cut.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::contract::{FORMAT, State};

/// No file of ours is near this; a larger one is not read.
const MAX_FILE: u64 = 1 << 20;

/// What was found.
#[derive(Debug, PartialEq, Eq)]
pub enum Found<T> {
    /// The file, whole.
    Whole(T),
    /// No file.
    Missing,
    /// Something that is no such file; why.
    Unusable(String),
}

/// Reads a JSON file.
pub fn read<T: DeserializeOwned>(path: &Path) -> Found<T> {
    let mut text = Vec::new();
    let result = File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut text));
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Found::Missing,
        Err(error) => Found::Unusable(format!("cannot be read: {error}")),
        Ok(size) if size as u64 > MAX_FILE => {
            Found::Unusable(format!("is larger than {MAX_FILE} bytes"))
        }
        Ok(_) => match serde_json::from_slice(&text) {
            Ok(value) => Found::Whole(value),
            Err(error) => Found::Unusable(format!("is truncated or malformed: {error}")),
        },
    }
}

/// Writes a JSON file: beside it, fsync, rename, fsync of the directory.
///
/// # Errors
/// When any of that fails; the old file is then still there.
pub fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let mut text = serde_json::to_vec_pretty(value).map_err(io::Error::other)?;
    text.push(b'\n');
    write_text(path, &text)
}

/// The same for what is no JSON.
///
/// # Errors
/// When any of that fails; the old file is then still there.
pub fn write_text(path: &Path, text: &[u8]) -> io::Result<()> {
    if path.file_name().and_then(|name| name.to_str()).is_none() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a file path"));
    }
    write_from(path, text, 0o600)
}

/// The same from a reader, and with a mode.
///
/// # Errors
/// When any of that fails; the old file is then still there.
pub fn write_from(path: &Path, mut content: impl Read, mode: u32) -> io::Result<()> {
    let temporary = temporary(path);
    let mut step = || -> io::Result<()> {
        // A leftover of a crash may have another mode.
        remove_if_there(&temporary)?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        io::copy(&mut content, &mut file)?;
        file.flush()?;
        // The umask must not decide.
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        sync_parent(path)
    };
    step().inspect_err(|_| {
        // Best effort: a leftover begins with a dot and is overwritten the next time.
        let _ = fs::remove_file(&temporary);
    })
}

/// Where a file is written before it gets its name. Begins with a dot: the kubelet takes every other name in its static pod directory
/// for a pod. In the same directory, so that the rename stays on one mount.
#[must_use]
pub fn temporary(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.tmp"))
}

/// Removes a file. Returns whether there was one.
///
/// # Errors
/// When the file system fails.
pub fn remove_if_there(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Makes renames and creations in the file's directory durable.
///
/// # Errors
/// When the file system fails.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// Makes renames in a directory last.
///
/// # Errors
/// When the file system fails.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The state, and the file it is kept in. Written only when something changed.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    written: Option<State>,
    /// The state as it should be.
    pub state: State,
}

/// Whether there was a state when the keeper started. Without one, nobody knows which members ran here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateAtStart {
    /// There was.
    Found,
    /// There was none, or it could not be used.
    Lost,
}

impl Store {
    /// Loads the state; what cannot be used counts as missing.
    #[must_use]
    pub fn load(path: PathBuf) -> (Self, StateAtStart) {
        let (mut state, at_start, written) = match read::<State>(&path) {
            Found::Whole(state) if state.format == FORMAT => {
                (state.clone(), StateAtStart::Found, Some(state))
            }
            Found::Whole(state) => {
                tracing::error!(
                    format = state.format,
                    "the state file has an unsupported format; starting without it"
                );
                (State::default(), StateAtStart::Lost, None)
            }
            Found::Missing => (State::default(), StateAtStart::Lost, None),
            Found::Unusable(why) => {
                tracing::error!(path = %path.display(), why, "the state file is unusable; starting without it");
                (State::default(), StateAtStart::Lost, None)
            }
        };
        state.format = FORMAT;
        state.reads_orders = vec![FORMAT];
        state.keeper_version = env!("CARGO_PKG_VERSION").to_owned();
        // Of this keeper's life, not of the last one's.
        state.etcd_pid = None;
        state.etcd_starts = 0;
        state.keeper_binary = None;
        (Self { path, written, state }, at_start)
    }

    /// Writes the state if it changed.
    ///
    /// # Errors
    /// When it cannot be written: the state on disk is then the one before.
    pub fn save(&mut self) -> io::Result<()> {
        if self.written.as_ref() == Some(&self.state) {
            return Ok(());
        }
        write(&self.path, &self.state)?;
        self.written = Some(self.state.clone());
        Ok(())
    }
}

/// Adds a word to a list that is a set.
pub fn note(list: &mut Vec<String>, word: &str) {
    if !list.iter().any(|w| w == word) {
        list.push(word.to_owned());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_state_survives_and_is_written_only_when_it_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        let (mut store, found) = Store::load(path.clone());
        assert_eq!(found, StateAtStart::Lost);
        note(&mut store.state.ran_here, "a1");
        note(&mut store.state.ran_here, "a1");
        store.save().unwrap();
        let before = fs::metadata(&path).unwrap().modified().unwrap();
        store.save().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().modified().unwrap(), before);
        let (again, found) = Store::load(path.clone());
        assert_eq!((again.state.ran_here, found), (vec!["a1".to_owned()], StateAtStart::Found));
        fs::write(&path, &fs::read(&path).unwrap()[..40]).unwrap();
        assert_eq!(Store::load(path).1, StateAtStart::Lost);
    }
}
