//! The fault plan that a scenario shares with the processes of all nodes, through a directory that
//! the bed mounts everywhere.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

/// The operator's timers in scenarios that would otherwise wait minutes for them.
pub mod short {
    use std::time::Duration;

    /// The controller's timeout for a learner.
    pub const LEARNER_TIMEOUT: Duration = Duration::from_secs(40);
    /// For `--replace-after`. The timer restarts when two reconciles are more than a quarter of it
    /// apart, and they can be 7 s apart.
    pub const REPLACE_AFTER: Duration = Duration::from_secs(40);
    /// How long a restarted member must stay healthy.
    pub const SETTLE: Duration = Duration::from_secs(10);
    /// How long a member may take to become healthy with a new pod.
    pub const ROLL_OUT_TIMEOUT: Duration = Duration::from_secs(90);
}

/// The process that a fault applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The leading controller. The other replicas make no calls.
    Controller,
    /// Any node's agent that makes the call.
    Agent,
}

/// Whether a fault fires before or after the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum When {
    /// The call is not made.
    Before,
    /// The call takes effect, but the process never sees the result.
    After,
}

/// What a fault does to the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Then {
    /// The process exits.
    Die,
    /// The process makes no further call until [`SharedDir::release`].
    Hold,
}

/// The fault that a process must apply at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process exits.
    Die,
    /// The process pauses until the fired fault with this index is released.
    Hold(usize),
}

/// A fault that fires once, at the first call whose name starts with `call`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The process that it applies to.
    pub role: Role,
    /// A prefix of the call's name: `PUT etcdclusters/kube-etcd/status`, `MemberAdd`, `signal
    /// TERM`.
    pub call: String,
    /// Whether it fires before or after the call.
    pub when: When,
    /// What it does to the process.
    pub then: Then,
}

/// A fault that has fired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FiredFault {
    /// The fault.
    pub entry: Entry,
    /// The full name of the call.
    pub call: String,
    /// The number of the call since the process started, from 1.
    pub number: u64,
    /// The host name of the node.
    pub node: String,
}

/// The directory that holds the plan and the record of fired faults.
#[derive(Clone, Debug)]
pub struct SharedDir(PathBuf);

impl SharedDir {
    /// The folder at this path.
    #[must_use]
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Replaces the pending faults.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub fn plan(&self, entries: &[Entry]) -> io::Result<()> {
        let _lock = self.lock()?;
        self.write_plan(entries)
    }

    /// The faults that have not fired yet.
    ///
    /// # Errors
    /// When the plan cannot be read.
    pub fn pending(&self) -> io::Result<Vec<Entry>> {
        match fs::read(self.file("plan.json")) {
            Ok(text) => Ok(serde_json::from_slice(&text)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// The faults that have fired, in order.
    ///
    /// # Errors
    /// When the record cannot be read.
    pub fn fired(&self) -> io::Result<Vec<FiredFault>> {
        match fs::read_to_string(self.file("met.jsonl")) {
            Ok(text) => text
                .lines()
                .map(|line| serde_json::from_str(line).map_err(io::Error::from))
                .collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Whether a process is paused by the fault at this index of [`Self::fired`].
    #[must_use]
    pub fn holds(&self, index: usize) -> bool {
        self.hold(index).exists()
    }

    /// Resumes the process that this fault paused.
    ///
    /// # Errors
    /// When the marker file cannot be removed.
    pub fn release(&self, index: usize) -> io::Result<()> {
        fs::remove_file(self.hold(index))
    }

    fn hold(&self, index: usize) -> PathBuf {
        self.file(&format!("hold-{index}"))
    }

    /// Removes the plan and all records.
    ///
    /// # Errors
    /// When the folder cannot be made or a file cannot be removed.
    pub fn clear(&self) -> io::Result<()> {
        use std::os::unix::fs::PermissionsExt as _;
        fs::create_dir_all(&self.0)?;
        // The controller is not root.
        fs::set_permissions(&self.0, fs::Permissions::from_mode(0o777))?;
        for entry in fs::read_dir(&self.0)? {
            fs::remove_file(entry?.path())?;
        }
        self.lock().map(drop)
    }

    /// Removes the fault for this call from the plan, if there is one, and records that it fired.
    /// Only one of several racing processes gets it.
    ///
    /// # Errors
    /// When the folder cannot be read or written.
    pub fn take(
        &self,
        role: Role,
        when: When,
        call: &str,
        number: u64,
    ) -> io::Result<Option<Fault>> {
        let is_due = |e: &Entry| e.role == role && e.when == when && call.starts_with(&e.call);
        // Almost no call has a fault, so the first check is made without the lock.
        if !self.pending()?.iter().any(is_due) {
            return Ok(None);
        }
        let _lock = self.lock()?;
        let mut entries = self.pending()?;
        let Some(index) = entries.iter().position(is_due) else { return Ok(None) };
        let entry = entries.remove(index);
        let fired_index = self.fired()?.len();
        let fault = match entry.then {
            Then::Die => Fault::Die,
            Then::Hold => Fault::Hold(fired_index),
        };
        let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let line =
            serde_json::to_string(&FiredFault { entry, call: call.to_owned(), number, node })?;
        let mut record = File::options().create(true).append(true).open(self.file("met.jsonl"))?;
        open_to_all(&record)?;
        writeln!(record, "{line}")?;
        if let Fault::Hold(index) = fault {
            open_to_all(&File::create(self.hold(index))?)?;
        }
        self.write_plan(&entries)?;
        Ok(Some(fault))
    }

    fn write_plan(&self, entries: &[Entry]) -> io::Result<()> {
        // The temporary file's name is unique to this process.
        let temporary = self.file(&format!(".plan.{}", std::process::id()));
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(entries)?)?;
        open_to_all(&file)?;
        fs::rename(temporary, self.file("plan.json"))
    }

    fn lock(&self) -> io::Result<File> {
        let path: &Path = &self.file("lock");
        let file = File::options().create(true).truncate(false).write(true).open(path)?;
        // This fails if another user created the file, but that user has then set the mode.
        let _ = open_to_all(&file);
        flock(&file, FlockOperation::LockExclusive)?;
        Ok(file)
    }
}

/// The host's tests, the agents and the controller are different users.
fn open_to_all(file: &File) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    match file.set_permissions(fs::Permissions::from_mode(0o666)) {
        // Another user made it and did this already.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]

    use super::*;

    fn entry(role: Role, call: &str, when: When, then: Then) -> Entry {
        Entry { role, call: call.into(), when, then }
    }

    #[test]
    fn a_fault_fires_once_on_its_side_of_its_call() {
        let folder = tempfile::tempdir().unwrap();
        let shared = SharedDir::at(folder.path());
        shared.clear().unwrap();
        let add = entry(Role::Controller, "MemberAdd", When::Before, Then::Die);
        let promote = entry(Role::Controller, "MemberPromote", When::After, Then::Hold);
        let patch = entry(Role::Agent, "PATCH etcdmembers", When::After, Then::Die);
        shared.plan(&[add, promote, patch.clone()]).unwrap();

        let take = |role, when, call| shared.take(role, when, call, 7).unwrap();
        assert_eq!(
            take(Role::Agent, When::Before, "MemberAdd x"),
            None,
            "the fault is for another role"
        );
        assert_eq!(
            take(Role::Controller, When::After, "MemberAdd x"),
            None,
            "the other side of the call"
        );
        assert_eq!(take(Role::Controller, When::Before, "MemberAdd x"), Some(Fault::Die));
        assert_eq!(
            take(Role::Controller, When::Before, "MemberAdd x"),
            None,
            "a fault fires only once"
        );
        assert!(!shared.holds(0));
        assert_eq!(take(Role::Controller, When::After, "MemberPromote 1"), Some(Fault::Hold(1)));
        assert!(shared.holds(1));
        shared.release(1).unwrap();
        assert_eq!(shared.pending().unwrap(), [patch]);
        let fired = shared.fired().unwrap();
        assert_eq!(
            fired.iter().map(|m| (m.call.as_str(), m.number)).collect::<Vec<_>>(),
            [("MemberAdd x", 7), ("MemberPromote 1", 7)]
        );
    }
}
