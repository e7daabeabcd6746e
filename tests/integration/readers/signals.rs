//! A command is ended while it decrypts a backup, which it reads from a pipe that stays open.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use etcd_operator_test_etcd::temp_dir;
use rustix::process::{Pid, Signal, kill_process};

use super::save;
use crate::doctor::harness::Cluster;
use crate::history::commands::{snapshot, text};
use crate::history::harness::put_megabytes;
use crate::history::stored::{KEY, keys};
use crate::keeper::common::wait_for;

const CAUGHT: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// Returns the path of an encrypted backup that is large enough to be decrypted in parts.
fn encrypted_backup(cluster: &Cluster, dir: &Path) -> String {
    let member = &cluster.members[0];
    let mut noise = vec![0; 1 << 20];
    std::io::Read::read_exact(&mut File::open("/dev/urandom").unwrap(), &mut noise).unwrap();
    member.call(async |etcd| etcd.put("noise", noise, None).await.unwrap());
    put_megabytes(member, 1);
    let row = save(member, dir, &["--recipient", &keys().recipients().concat()]);
    row["file"].as_str().unwrap().to_owned()
}

/// Whether the process has written to a file below `dir`, with or without a name.
fn has_written(child: &Child, dir: &Path) -> bool {
    let open_files = fs::read_dir(format!("/proc/{}/fd", child.id())).unwrap().flatten();
    open_files.map(|entry| entry.path()).any(|link| {
        fs::read_link(&link).is_ok_and(|file| file.starts_with(dir))
            && link.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
    })
}

/// Runs `snapshot` with most of the backup on its standard input, and checks `dir` after the signal.
#[track_caller]
fn leaves_nothing(args: &[&str], backup: &str, signal: Signal, dir: &Path) {
    // The tests themselves may run with ignored signals, as under nohup.
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(crate::operator_path());
    command.arg("snapshot").args(args).args(["--identity", KEY]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let stored = fs::read(backup).unwrap();
    let mut pipe = child.stdin.take().unwrap();
    pipe.write_all(&stored[..stored.len() - 100]).unwrap();
    wait_for("decrypted data", String::new, || has_written(&child, dir).then_some(()));

    kill_process(Pid::from_child(&child), signal).unwrap();
    // The pipe stays open, because its end would make the command fail and clean up by itself.
    let left = || format!("{:?}", Vec::from_iter(fs::read_dir(dir).unwrap()));
    let status = wait_for("the command's end", left, || child.try_wait().unwrap());
    assert!(!status.success());
    assert_eq!(left(), "[]", "{args:?} after {signal:?}");
}

#[test]
#[ignore = "needs etcd"]
fn get_leaves_nothing_even_if_it_is_killed_and_the_next_run_works() {
    let backups = temp_dir();
    let backup = encrypted_backup(&Cluster::start(1, &[]), backups.path());
    let dir = temp_dir();
    let out = dir.path().join("out.db");
    for signal in CAUGHT.into_iter().chain([Signal::KILL]) {
        leaves_nothing(&["get", "/dev/stdin", text(&out)], &backup, signal, dir.path());
    }
    snapshot(&["get", &backup, text(&out), "--identity", KEY], 0, "");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
#[ignore = "needs etcd; long"]
fn the_other_commands_leave_nothing_when_they_are_interrupted() {
    let backups = temp_dir();
    let mut cluster = Cluster::start(1, &[]);
    let backup = encrypted_backup(&cluster, backups.path());
    cluster.members[0].stop();
    let data = cluster.members[0].root.join("data");
    let dir = temp_dir();
    let out = dir.path().join("out");
    for args in [
        &["restore", "/dev/stdin", text(&out)][..],
        &["usage", "/dev/stdin", "--temp-dir", text(dir.path())],
        &["verify", "/dev/stdin", "--temp-dir", text(dir.path())],
        &["salvage", text(&data), text(&out), "--backup", "/dev/stdin"],
    ] {
        for signal in CAUGHT {
            leaves_nothing(args, &backup, signal, dir.path());
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn restore_removes_the_work_of_a_killed_run_and_not_that_of_a_running_one() {
    let backups = temp_dir();
    let backup = encrypted_backup(&Cluster::start(1, &[]), backups.path());
    let dir = temp_dir();
    let mut command = Command::new(crate::operator_path());
    command.args(["snapshot", "restore", "/dev/stdin", text(dir.path()), "--identity", KEY]);
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let stored = fs::read(&backup).unwrap();
    child.stdin.as_ref().unwrap().write_all(&stored[..stored.len() - 100]).unwrap();
    wait_for("decrypted data", String::new, || has_written(&child, dir.path()).then_some(()));
    let restore = ["restore", &backup, text(dir.path()), "--identity", KEY];
    snapshot(&restore, 1, "restore-");

    child.kill().unwrap();
    child.wait().unwrap();
    snapshot(&restore, 0, "");
    let left = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(Vec::from_iter(left), ["member"]);
}
