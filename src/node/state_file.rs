//! Loading and saving the keeper's state.

use std::io;
use std::path::PathBuf;

use crate::contract::{FORMAT, State};
use crate::files::{read, write};

/// The state and the file in which it is stored.
#[derive(Debug)]
pub struct StateFile {
    path: PathBuf,
    on_disk: Option<State>,
    /// The current state, which may not have been saved yet.
    pub state: State,
}

/// Whether the keeper found a state at its start. Without one it cannot know which members have
/// run on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateAtStart {
    /// The file was loaded.
    Found,
    /// The file was missing or unusable.
    Lost,
}

impl StateFile {
    /// Loads the state. An unusable file is treated as missing.
    #[must_use]
    pub fn load(path: PathBuf) -> (Self, StateAtStart) {
        let on_disk = match read::<State>(&path) {
            Ok(Some(state)) if state.format == FORMAT => Some(state),
            Ok(Some(state)) => {
                tracing::error!(
                    format = state.format,
                    "the state file has an unsupported format; starting without it"
                );
                None
            }
            Ok(None) => None,
            Err(error) => {
                tracing::error!(
                    path = %path.display(),
                    why = %error,
                    "the state file is unusable; starting without it"
                );
                None
            }
        };
        let at_start = if on_disk.is_some() { StateAtStart::Found } else { StateAtStart::Lost };
        let state = State {
            format: FORMAT,
            reads_orders: vec![FORMAT],
            keeper_version: env!("CARGO_PKG_VERSION").to_owned(),
            // These three describe the previous keeper process.
            etcd_pid: None,
            etcd_starts: 0,
            keeper_binary: None,
            ..on_disk.clone().unwrap_or_default()
        };
        (Self { path, on_disk, state }, at_start)
    }

    /// Writes the state if it has changed.
    ///
    /// # Errors
    /// When it cannot be written. The previous state is then still on disk.
    pub fn save(&mut self) -> io::Result<()> {
        if self.on_disk.as_ref() == Some(&self.state) {
            return Ok(());
        }
        write(&self.path, &self.state)?;
        self.on_disk = Some(self.state.clone());
        Ok(())
    }
}

/// Appends an ID to one of the state's lists, unless it is already there.
pub fn insert_unique(list: &mut Vec<String>, id: &str) {
    if !list.iter().any(|listed| listed == id) {
        list.push(id.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_state_is_persisted_and_written_only_when_it_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        let (mut file, found) = StateFile::load(path.clone());
        assert_eq!(found, StateAtStart::Lost);
        insert_unique(&mut file.state.started_members, "a1");
        insert_unique(&mut file.state.started_members, "a1");
        file.save().unwrap();
        let before = fs::metadata(&path).unwrap().modified().unwrap();
        file.save().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().modified().unwrap(), before);
        let (reloaded, found) = StateFile::load(path.clone());
        assert_eq!(reloaded.state.started_members, ["a1"]);
        assert_eq!(found, StateAtStart::Found);
        fs::write(&path, &fs::read(&path).unwrap()[..40]).unwrap();
        assert_eq!(StateFile::load(path).1, StateAtStart::Lost);
    }
}
