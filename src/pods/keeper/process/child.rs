//! Starts, signals and reaps child processes, including the orphans that PID 1 inherits.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, io};

use etcd_operator_node::proc::{self, ProcError};
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};

use crate::clock::instant;

/// The length at which the kernel truncates the name of a process, in bytes.
const MAX_PROCESS_NAME: usize = 15;

/// A running etcd or self-check.
///
/// The keeper does not use [`std::process::Child`], because as PID 1 it has to reap every process
/// that exits, and gets all exit statuses that way.
#[derive(Debug)]
pub struct Child {
    pid: Pid,
    pub started: Instant,
}

/// etcd also reads flags from its environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Environment {
    /// Only the rendered flags apply.
    WithoutFlags,
    /// The pod's variables apply too, as they do in kubeadm's pod.
    Inherited,
}

/// Why a process cannot be inherited.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("{0} is not a valid PID")]
    InvalidPid(u32),
    #[error("process {0}: {1}")]
    Unreadable(u32, #[source] ProcError),
    #[error("process {0} is not a child of this keeper")]
    NotAChild(u32),
    #[error("process {pid} is `{name}`, not {expected}")]
    OtherProgram { pid: u32, name: String, expected: String },
}

impl Child {
    /// Starts a binary. Its output goes to `output`, or else to the keeper's log.
    pub fn spawn(
        binary: &Path,
        flags: &[String],
        output: Option<File>,
        environment: Environment,
    ) -> io::Result<Self> {
        let mut command = Command::new(binary);
        command.args(flags).stdin(Stdio::null());
        if let Some(output) = output {
            command.stdout(output.try_clone()?).stderr(output);
        }
        for (name, _) in std::env::vars_os() {
            if environment == Environment::WithoutFlags
                && name.to_string_lossy().starts_with("ETCD_")
            {
                command.env_remove(name);
            }
        }
        Self::spawn_command(command)
    }

    /// Starts a command. Dropping it closes the keeper's copies of the child's files.
    pub fn spawn_command(mut command: Command) -> io::Result<Self> {
        let pid =
            to_pid(command.spawn()?.id()).ok_or_else(|| io::Error::other("PID out of range"))?;
        Ok(Self { pid, started: instant() })
    }

    /// Inherits an etcd that the previous binary of this process started, since execve preserves a
    /// process's children. That etcd may have exited already, so the caller must reap next.
    pub fn inherit(pid: u32, binary: &Path, uptime: Duration) -> Result<Self, ProcessError> {
        let id = to_pid(pid).ok_or(ProcessError::InvalidPid(pid))?;
        let stat = proc::stat(format!("/proc/{pid}").as_ref())
            .map_err(|error| ProcessError::Unreadable(pid, error))?;
        if u32::try_from(stat.ppid) != Ok(std::process::id()) {
            return Err(ProcessError::NotAChild(pid));
        }
        // `/proc/<pid>/exe` would be more precise than the name, but a zombie has none.
        let expected = binary.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if stat.comm != expected.get(..MAX_PROCESS_NAME).unwrap_or(&expected) {
            return Err(ProcessError::OtherProgram { pid, name: stat.comm, expected });
        }
        Ok(Self { pid: id, started: instant().checked_sub(uptime).unwrap_or_else(instant) })
    }

    /// Its PID in the keeper's PID namespace.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// Sends SIGTERM. etcd finishes its requests before it exits.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        // The child has not been reaped, so its PID cannot have been reused.
        if let Err(error) = kill_process(self.pid, signal) {
            tracing::error!(pid = self.pid(), ?signal, %error, "cannot signal a child");
        }
    }

    /// Reaps all children that have exited. Returns this one's status if it is among them.
    pub fn reap(&self) -> Option<Exit> {
        reap_all().remove(&self.pid())
    }
}

fn to_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw)
}

/// Reaps all children that have exited, and returns their exit statuses by PID.
pub fn reap_all() -> BTreeMap<u32, Exit> {
    let mut reaped = BTreeMap::new();
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        reaped.insert(pid.as_raw_nonzero().get().unsigned_abs(), Exit(status));
    }
    reaped
}

/// Reaps and discards exit statuses. Only call this while no etcd is running.
pub fn reap_orphans() {
    reap_all();
}

/// How a child exited.
#[derive(Clone, Copy, Debug)]
pub struct Exit(WaitStatus);

impl Exit {
    pub fn is_success(self) -> bool {
        self.0.exit_status() == Some(0)
    }

    /// Whether it shut down in an orderly way. After SIGTERM etcd raises that signal again to exit.
    pub fn is_graceful(self) -> bool {
        self.is_success() || self.0.terminating_signal() == Some(Signal::TERM.as_raw())
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.exit_status(), self.0.terminating_signal()) {
            (Some(code), _) => write!(f, "exit code {code}"),
            // With cgroup v1, the kernel kills only the container's largest process.
            (None, Some(signal)) if signal == Signal::KILL.as_raw() => {
                write!(f, "signal {signal} (`dmesg` shows whether memory ran out)")
            }
            (None, Some(signal)) => write!(f, "signal {signal}"),
            (None, None) => write!(f, "an unknown status"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_etcd_that_is_a_child_of_this_process_is_inherited() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let inherit = |pid, binary: &str| {
            let inherited = Child::inherit(pid, Path::new(binary), Duration::ZERO);
            inherited.map(|etcd| etcd.pid()).map_err(|error| error.to_string())
        };
        // The process only gets its name once it has called execve.
        while inherit(child.id(), "/bin/sleep").is_err() {
            std::thread::yield_now();
        }
        assert!(inherit(child.id(), "/bin/sleepy").unwrap_err().contains("is `sleep`, not sleepy"));
        assert!(
            inherit(std::process::id(), "/bin/sleep")
                .unwrap_err()
                .contains("not a child of this keeper")
        );
        child.kill().unwrap();
        // A zombie is still a child.
        let is_zombie =
            || proc::stat(format!("/proc/{}", child.id()).as_ref()).unwrap().state == 'Z';
        while !is_zombie() {
            std::thread::yield_now();
        }
        assert_eq!(inherit(child.id(), "/bin/sleep"), Ok(child.id()));
        child.wait().unwrap();
        assert!(inherit(child.id(), "/bin/sleep").unwrap_err().contains("not found"));
    }
}
