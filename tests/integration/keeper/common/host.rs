//! The test machine's ports, processes and files.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use super::wait_for;

/// A port that nothing listens on.
pub fn port() -> u16 {
    crate::ports::reserve(1)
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

/// Whether each thread of a process is stopped or has exited.
fn is_stopped(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return true };
    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status.lines().find_map(|line| line.strip_prefix("State:\t"));
        state.is_none_or(|state| state.starts_with(['T', 't', 'Z', 'X']))
    })
}

/// The PIDs of a process's children.
pub fn children(pid: u32) -> Vec<u32> {
    let found = Command::new("pgrep").args(["--parent", &pid.to_string()]).output().unwrap();
    String::from_utf8(found.stdout).unwrap().lines().map(|pid| pid.parse().unwrap()).collect()
}

/// Whether this process is the etcd on this data. The PID may have been reused.
pub fn is_etcd(pid: u32, data: &Path) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|line| line.contains(&*data.display().to_string()))
}

/// Copies a data directory.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
