//! etcd's binaries, and signals to processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::wait::wait_for;

/// The path of etcd, etcdctl or etcdutl.
pub fn etcd_bin(name: &str) -> PathBuf {
    let Some(etcd) = std::env::var_os("ETCD_BIN") else {
        panic!("set ETCD_BIN to the folder with etcd: export ETCD_BIN=$(tests/tools.sh etcd)");
    };
    let path = PathBuf::from(etcd).join(name);
    assert!(path.is_file(), "{} is missing: tests/tools.sh etcd", path.display());
    path
}

/// An etcd of another minor version: `etcd-3.5`, `etcd-3.7`.
pub fn other_etcd(name: &str) -> PathBuf {
    tool(&[name]).join("etcd")
}

/// The directory that `tests/tools.sh` prints for these arguments.
pub fn tool(arguments: &[&str]) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("tools.sh");
    let built = Command::new(script).args(arguments).stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "{arguments:?} was not installed");
    Path::new(String::from_utf8_lossy(&built.stdout).trim()).to_owned()
}

/// Sends a signal, and returns whether it was sent. After SIGSTOP it waits until the process
/// has stopped: the other threads keep running until the one that got the signal is scheduled.
pub fn kill(pid: u32, signal: Signal) -> bool {
    let process = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    let is_sent = kill_process(process, signal).is_ok();
    if signal == Signal::STOP {
        wait_for("the process to stop", || format!("PID {pid}"), || is_stopped(pid).then_some(()));
    }
    is_sent
}

/// Whether a process is frozen or has exited.
pub(crate) fn is_stopped(pid: u32) -> bool {
    are_all_threads_in(&['T', 'Z', 'X'], pid)
}

pub(crate) fn has_exited(pid: u32) -> bool {
    are_all_threads_in(&['Z', 'X'], pid)
}

fn are_all_threads_in(states: &[char], pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return true };
    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status.lines().find_map(|line| line.strip_prefix("State:\t"));
        state.is_none_or(|state| state.starts_with(states))
    })
}
