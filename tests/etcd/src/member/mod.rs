//! One etcd: its flags and its process.

mod requests;

use std::fmt::Display;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::pki::Ca;
use crate::programs::{has_exited, is_stopped};
use crate::wait::wait_for;
use crate::{Timeouts, Voter, etcd_bin, kill, ports, temp_dir};

const SERVES_CLIENTS: &str = "serving client traffic";
const SERVES_PEERS: &str = "serving peer traffic";

/// An etcd that is killed when this is dropped. By default it is a cluster of its own.
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its working directory, with `data`, `pki` and `log`. It also serves as a machine for the
    /// operator's `--root`: its `proc` shows only this member.
    pub root: PathBuf,
    /// Its client URL.
    pub url: String,
    /// Its peer URL.
    pub peer: String,
    /// The etcd of its next start.
    pub program: PathBuf,
    /// The flags of its next start. Of two with one name, the later counts.
    pub flags: Vec<String>,
    /// Further variables for its next start.
    pub environment: Vec<(String, String)>,
    /// The command through which etcd and etcdctl run.
    pub prefix: Vec<String>,
    process: Option<Child>,
    _dir: TempDir,
}

impl Member {
    /// A member on free ports that has not started. The scheme is `http` or `https`.
    pub fn new(name: &str, scheme: &str) -> Self {
        Self::at(name, &ports::url(scheme), &ports::url(scheme))
    }

    /// A member at these URLs that has not started.
    pub fn at(name: &str, url: &str, peer: &str) -> Self {
        let dir = temp_dir();
        let root = dir.path().join(name);
        fs::create_dir(&root).unwrap();
        let mut flags = vec![
            format!("--name={name}"),
            format!("--data-dir={}/data", root.display()),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={name}={peer}"),
            // The page cache outlives a killed process.
            "--unsafe-no-fsync=true".into(),
            // Otherwise etcd refuses changes of membership for 5 s after a voter has connected.
            "--strict-reconfig-check=false".into(),
        ];
        for (url, prefix, certificate) in [(url, "--", "server"), (peer, "--peer-", "peer")] {
            if url.starts_with("https") {
                flags.extend([
                    format!("{prefix}client-cert-auth"),
                    format!("{prefix}trusted-ca-file={}/pki/ca.crt", root.display()),
                    format!("{prefix}cert-file={}/pki/{certificate}.crt", root.display()),
                    format!("{prefix}key-file={}/pki/{certificate}.key", root.display()),
                ]);
            }
        }
        let mut member = Self {
            name: name.into(),
            root,
            url: url.into(),
            peer: peer.into(),
            program: etcd_bin("etcd"),
            flags,
            environment: Vec::new(),
            prefix: Vec::new(),
            process: None,
            _dir: dir,
        };
        member.set_timeouts(Timeouts::SoleVoter);
        member
    }

    /// Writes the certificates that it needs for `https`.
    pub fn with_certificates(self, ca: &Ca) -> Self {
        ca.write(&self.pki(), &[Ipv4Addr::LOCALHOST.into()]);
        self
    }

    /// Sets or replaces a flag, which is named without its dashes.
    pub fn set_flag(&mut self, name: &str, value: impl Display) {
        let prefix = format!("--{name}=");
        self.flags.retain(|flag| !flag.starts_with(&prefix));
        self.flags.push(format!("{prefix}{value}"));
    }

    /// Sets the timeouts of its next start.
    pub fn set_timeouts(&mut self, timeouts: Timeouts) {
        for (name, value) in timeouts.flags() {
            self.set_flag(name, value);
        }
    }

    /// Its default data directory.
    pub fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    /// The directory with its certificates.
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// Its output since its last start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.root.join("log")).unwrap_or_default()).into_owned()
    }

    /// Its entry in `--initial-cluster`.
    pub fn as_peer(&self) -> String {
        format!("{}={}", self.name, self.peer)
    }

    /// What an election needs to know of it.
    pub fn as_voter(&self) -> Voter {
        Voter { peer_url: self.peer.clone(), pki: self.pki(), log: self.root.join("log") }
    }

    /// Starts the process, and does not wait.
    pub fn start(&mut self) {
        assert!(!self.is_running(), "{} runs already", self.name);
        let log = File::create(self.root.join("log")).unwrap();
        let mut command = self.command(&self.program);
        command.args(&self.flags).envs(self.environment.clone());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().unwrap());
        self.show_process(self.pid());
    }

    /// Starts the process, and waits until it responds to its peers. New members that start at the
    /// same time would query each other until a timeout.
    pub fn start_listening(&mut self) {
        self.start();
        self.wait_for_output(SERVES_PEERS);
    }

    /// Starts the only voter of a cluster, and waits until it serves, whatever its timeouts.
    pub fn start_alone(&mut self) {
        self.start();
        if self.flags.contains(&format!("--election-timeout={}", Timeouts::Stable.election_ms())) {
            crate::elect(&[self.as_voter()]);
        }
        self.wait_until_serving();
    }

    /// Adds it as a voter to the cluster of another member, and waits until it serves. Its old data
    /// is moved aside.
    pub fn join_anew(&mut self, other: &Self) {
        let _ = fs::rename(self.data(), self.root.join("data.old"));
        // A second voter would cost the quorum until it runs, and its start waits for that quorum.
        let added =
            other.etcdctl(&["member", "add", &self.name, "--learner", "--peer-urls", &self.peer]);
        let entries = added["members"].as_array().unwrap().iter().map(|listed| {
            let name = listed["name"].as_str().unwrap_or(&self.name);
            format!("{name}={}", listed["peerURLs"][0].as_str().unwrap())
        });
        let all = Vec::from_iter(entries).join(",");
        self.set_flag("initial-cluster", all);
        self.set_flag("initial-cluster-state", "existing");
        self.start();
        self.wait_until_serving();
        other.etcdctl(&["member", "promote", &format!("{:x}", self.id())]);
        self.etcdctl(&["get", "any"]);
    }

    /// Whether it has found a leader since its last start, and has caught up with it.
    pub fn has_served(&self) -> bool {
        self.log().contains(SERVES_CLIENTS)
    }

    /// Waits for [`Self::has_served`].
    pub fn wait_until_serving(&self) {
        self.wait_for_output(SERVES_CLIENTS);
    }

    /// Starts an etcd that is expected to fail, and returns its output.
    pub fn fail_to_start(&mut self) -> String {
        self.start();
        assert!(!self.wait_for_exit().success());
        self.log()
    }

    /// Waits until the process has exited.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let process = self.process.as_mut().unwrap();
        let status = wait_for("etcd's exit", String::new, || process.try_wait().unwrap());
        self.stop();
        status
    }

    /// Kills the process, if there is one.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
            let _ = fs::remove_file(self.root.join(format!("proc/{}", process.id())));
        }
    }

    /// Sends a signal with [`kill`].
    pub fn signal(&self, signal: Signal) {
        assert!(kill(self.pid(), signal), "{} has exited", self.name);
    }

    /// The ID of its process.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    /// Whether it has a process, which may be frozen.
    pub fn is_running(&self) -> bool {
        self.process.is_some() && !has_exited(self.pid())
    }

    /// Makes a process one of this member's machine.
    pub fn show_process(&self, pid: u32) {
        let name = format!("proc/{pid}");
        fs::create_dir_all(self.root.join("proc")).unwrap();
        std::os::unix::fs::symlink(format!("/{name}"), self.root.join(name)).unwrap();
    }

    /// Writes a file below its root, and returns its path.
    pub fn write(&self, path: &str, content: &str) -> PathBuf {
        let file = self.root.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, content).unwrap();
        file
    }

    /// Whether it runs and is not frozen.
    pub(crate) fn is_active(&self) -> bool {
        self.process.is_some() && !is_stopped(self.pid())
    }

    fn wait_for_output(&self, phrase: &str) {
        wait_for(
            phrase,
            || self.name.clone(),
            || {
                assert!(self.is_running(), "{} has exited", self.name);
                self.log().contains(phrase).then_some(())
            },
        );
    }

    fn command(&self, program: &Path) -> Command {
        let mut words = self.prefix.iter().map(Path::new).chain([program]);
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(&self.root);
        command
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            let log = self.log();
            let lines = Vec::from_iter(log.lines());
            let last = lines[lines.len().saturating_sub(10)..].join("\n");
            eprintln!("--- the end of {}'s log\n{last}", self.name);
        }
    }
}
