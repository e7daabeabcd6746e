//! `doctor` on the "machine" of a member: a directory for `--root` whose `proc` shows only that member.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

pub use etcd_operator_test_etcd::{Cluster, Member};
use rustix::process::Signal;
use serde_json::Value;

use crate::keeper::common::{kill, wait_for};

/// The flag for a member whose syncs are measured or delayed, or whose files are the subject.
pub const WITH_SYNCS: &str = "--unsafe-no-fsync=false";
/// Debian 12 has etcd 3.4, which needs these flags for the output that the fixture reads.
pub const JSON_LOG: &[&str] = &["--logger=zap", "--log-outputs=stderr"];

/// The machine of a member.
pub trait Machine {
    /// Writes the unit that would start the member.
    fn write_unit(&self);
    /// Makes its paths the same with and without `--root`.
    fn mirror_paths(&self);
    /// Runs a command line that `doctor` has printed.
    fn shell(&self, line: &str);
    fn doctor(&self, args: &[&str]) -> Report;
    /// Delays each sync until the result is dropped.
    fn slow_disk(&self, delay: Duration) -> Strace;
    /// Delays every tenth sync of each thread until the result is dropped.
    fn stalling_disk(&self, delay: Duration) -> Strace;
    /// Stalls the Raft log until the result is dropped. The database still serves.
    fn stall_log(&self) -> Strace;
}

impl Machine for Member {
    fn write_unit(&self) {
        let unit = format!("[Service]\nExecStart=/usr/bin/etcd {}\n", self.flags.join(" "));
        self.write("etc/systemd/system/etcd.service", &unit);
        self.mirror_paths();
    }

    fn mirror_paths(&self) {
        let inside = self.root.join(self.root.strip_prefix("/").unwrap());
        fs::create_dir_all(inside.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&self.root, inside).unwrap();
    }

    fn shell(&self, line: &str) {
        let ours = Path::new(crate::operator_path()).parent().unwrap();
        let path = format!(
            "{}:{}:/usr/bin:/bin",
            ours.display(),
            self.program.parent().unwrap().display()
        );
        let output = Command::new("sh").args(["-c", line]).env("PATH", path).output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output));
    }

    fn doctor(&self, args: &[&str]) -> Report {
        doctor(&self.root, args, &[])
    }

    fn slow_disk(&self, delay: Duration) -> Strace {
        delay_syncs(self, delay, "", &[])
    }

    fn stalling_disk(&self, delay: Duration) -> Strace {
        delay_syncs(self, delay, ":when=1+10", &[])
    }

    fn stall_log(&self) -> Strace {
        let log = self.root.join("data/member/wal/0000000000000000-0000000000000000.wal");
        delay_syncs(self, Duration::from_secs(30), "", &["-P", log.to_str().unwrap()])
    }
}

fn delay_syncs(member: &Member, delay: Duration, when: &str, only: &[&str]) -> Strace {
    assert!(member.flags.iter().any(|flag| flag == WITH_SYNCS), "{} never syncs", member.name);
    let inject = format!("inject=fsync,fdatasync:delay_enter={}{when}", delay.as_micros());
    let mut strace = Command::new("strace");
    strace.args(["-f", "-q", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", &inject]);
    let strace = Strace(strace.args(only).args(["-p", &member.pid().to_string()]).spawn().unwrap());
    let status = || fs::read_to_string(format!("/proc/{}/status", member.pid())).unwrap();
    wait_for("strace", status, || (!status().contains("TracerPid:\t0")).then_some(()));
    strace
}

/// A network namespace with only a loopback, as a container has.
pub struct Network {
    /// The command that runs a program in it.
    pub prefix: Vec<String>,
    holder: Child,
}

impl Network {
    pub fn new() -> Self {
        let script = "ip link set lo up && echo && exec cat";
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().unwrap();
        std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        Self {
            prefix: vec!["nsenter".into(), format!("--net=/proc/{}/ns/net", holder.id())],
            holder,
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = (self.holder.kill(), self.holder.wait());
    }
}

pub struct Strace(Child);

impl Drop for Strace {
    fn drop(&mut self) {
        kill(self.0.id(), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// The result of `doctor -o json`.
pub struct Report {
    pub code: i32,
    pub json: Value,
    pub text: String,
}

pub fn operator() -> Command {
    let mut command = Command::new(crate::operator_path());
    command.env_clear().stdin(Stdio::null());
    command
}

pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into()
}

pub fn doctor(root: &Path, args: &[&str], variables: &[(&str, String)]) -> Report {
    let mut command = operator();
    command.args(["doctor", "-o", "json", "--root"]).arg(root).args(args).envs(variables.to_vec());
    let output = command.output().unwrap();
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Report { code: output.status.code().unwrap(), json, text: text(&output) }
}

impl Report {
    /// Asserts the exit code, and all findings other than advice.
    #[track_caller]
    pub fn has(&self, problems: &[&str]) -> &Self {
        let all = self.json["findings"].as_array().unwrap_or_else(|| panic!("{}", self.text));
        let found = all.iter().filter(|it| it["severity"] != "Advice");
        let found = Vec::from_iter(found.map(|it| it["problem"].as_str().unwrap()));
        assert_eq!(found, problems, "{}", self.text);
        assert_eq!(self.code, if problems.is_empty() { 0 } else { 3 }, "{}", self.text);
        self
    }

    /// How a check has ended.
    #[track_caller]
    pub fn outcome(&self, check: &str) -> &str {
        let all = self.json["checks"].as_array().unwrap_or_else(|| panic!("{}", self.text));
        all.iter().find(|it| it["check"] == check).unwrap()["outcome"].as_str().unwrap()
    }

    /// Asserts that there is no verdict, because this was not checked.
    #[track_caller]
    pub fn is_unknown(&self, check: &str) -> &Self {
        let found = (self.outcome(check), &self.json["verdict"], &self.json["healthy"], self.code);
        assert_eq!(found, ("NotChecked", &"Unknown".into(), &false.into(), 3), "{}", self.text);
        self
    }

    #[track_caller]
    pub fn says(&self, phrases: &[&str]) -> &Self {
        phrases.iter().for_each(|it| assert!(self.text.contains(it), "{it}: {}", self.text));
        self
    }

    #[track_caller]
    pub fn fails_with(&self, phrase: &str) {
        assert_eq!(self.code, 1, "{}", self.text);
        self.says(&[phrase]);
    }
}
