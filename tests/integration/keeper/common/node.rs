//! A node with a keeper, and the file operations that stand in for the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use etcd_operator_node::contract::{EtcdSettings, FORMAT, Order, Paths, Run, State};
use etcd_operator_node::files;
use etcd_operator_test_etcd::{Timeouts, Voter, ports};
use etcd_operator_types::KeeperPhase;
use rustix::process::Signal;

use super::bed::Bed;
use super::host::{children, is_etcd, keeper_bin};
use super::{etcd_bin, kill, port};
use crate::wait::{PATIENCE, wait_for};

/// A node with a keeper.
pub struct Node {
    pub name: String,
    pub paths: Paths,
    pub order: Order,
    pub probe_port: u16,
    pub keeper: Option<Child>,
    /// The binary that is started as the keeper.
    pub program: PathBuf,
    /// The image's etcd.
    pub etcd: PathBuf,
    log: PathBuf,
    env: Vec<(String, String)>,
}

impl Node {
    pub(super) fn new(bed: &Bed, name: &str, timeouts: Timeouts) -> Self {
        let root = bed.tmp.path().join(name);
        let paths =
            Paths::new(&root.join("operator"), &root.join("etcd"), "kube-system", "kube-etcd");
        fs::create_dir_all(&paths.dir).unwrap();
        fs::create_dir_all(&paths.data).unwrap();
        fs::write(paths.marker(), name).unwrap();
        bed.ca.write(&paths.pki(), &["127.0.0.1".parse().unwrap()]);
        let boot = bed.boot.as_ref().map(|boot| boot.url.clone());
        let order = Order {
            format: FORMAT,
            lineage: 1,
            sequence: 1,
            adopt: None,
            release: None,
            cluster_id: None,
            member_id: None,
            member_name: format!("{name}-1"),
            run: Run::Run,
            etcd: EtcdSettings {
                peer_url: ports::url("https"),
                client_url: ports::url("https"),
                metrics_port: port(),
                client_http_port: port(),
                expose_metrics: false,
                client_http: false,
                max_learners: 0,
                quota_backend_bytes: 0,
                heartbeat_ms: timeouts.heartbeat_ms(),
                election_ms: timeouts.election_ms(),
                max_request_bytes: 0,
                max_txn_ops: 0,
                snapshot_count: 0,
                extra_args: BTreeMap::from([
                    ("initial-election-tick-advance".into(), timeouts.advances_ticks().to_string()),
                    ("strict-reconfig-check".into(), bed.has_strict_reconfig_check.to_string()),
                ]),
            },
            peers: boot.into_iter().collect(),
            permission: None,
            drain: None,
            archive: None,
            finalize: false,
            skip_peer_address_check: false,
            restart: None,
            keeper: None,
        };
        let env = [("KEEPER_MEMBERS_POLL_MS", "500"), ("KEEPER_QUIET_MS", "1000")]
            .map(|(name, ms)| (name.to_owned(), ms.to_owned()))
            .into();
        Self {
            name: name.into(),
            log: root.join("keeper.log"),
            paths,
            order,
            probe_port: port(),
            keeper: None,
            program: keeper_bin(),
            etcd: etcd_bin("etcd"),
            env,
        }
    }

    pub fn client(&self) -> String {
        self.order.etcd.client_url.clone()
    }

    pub(super) fn as_voter(&self) -> Voter {
        let peer_url = self.order.etcd.peer_url.clone();
        Voter { peer_url, pki: self.paths.pki(), log: self.log.clone() }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.paths.member(&self.order.member_name)
    }

    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Writes the order atomically, as the agent does.
    pub fn write_order(&self) {
        files::write(&self.paths.order(), &self.order).unwrap();
    }

    /// Changes the order and writes it with the next sequence.
    pub fn change_order(&mut self, change: impl FnOnce(&mut Order)) {
        self.order.sequence += 1;
        change(&mut self.order);
        self.write_order();
    }

    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command
            .arg(&self.paths.dir)
            .arg(&self.paths.data)
            .arg(&self.etcd)
            .arg(self.probe_port.to_string());
        command.envs(self.env.clone());
        command
    }

    pub fn start_keeper(&mut self) {
        assert!(self.keeper.is_none(), "one keeper at a time");
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        let before = files::stamp(&self.paths.state());
        self.keeper = Some(
            self.command()
                .stdout(log.try_clone().unwrap())
                .stderr(log)
                .stdin(Stdio::null())
                .spawn()
                .unwrap(),
        );
        // After this wait the state comes from the new keeper.
        wait_for(
            "its first state",
            || self.log(),
            || (files::stamp(&self.paths.state()) != before).then_some(()),
        );
    }

    pub fn keeper_pid(&self) -> u32 {
        self.keeper.as_ref().unwrap().id()
    }

    pub fn state(&self) -> State {
        self.try_state().unwrap_or_default()
    }

    pub fn try_state(&self) -> Option<State> {
        serde_json::from_slice(&fs::read(self.paths.state()).ok()?).ok()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub fn wait_state(&self, what: &str, wanted: impl Fn(&State) -> bool) -> State {
        let context = || {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            format!(
                "{}: {:#?}\n{}",
                self.name,
                self.try_state(),
                lines[lines.len().saturating_sub(25)..].join("\n")
            )
        };
        wait_for(what, context, || self.try_state().filter(|s| wanted(s)))
    }

    pub fn wait_phase(&self, phase: KeeperPhase, reason: &str) -> State {
        self.wait_state(&format!("{phase:?} {reason}"), |s| s.phase == phase && s.reason == reason)
    }

    pub fn wait_ready(&self) {
        wait_for(
            "readiness",
            || format!("{:#?}\n{}", self.state(), self.log()),
            || (self.probe("/readyz") == Some(200)).then_some(()),
        );
    }

    /// The HTTP status of a probe.
    pub fn probe(&self, path: &str) -> Option<u16> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.probe_port)).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.split(' ').nth(1)?.parse().ok()
    }

    /// Adds this node as a learner, orders it to run, and waits until it is listed and serves.
    pub fn join(&mut self, bed: &Bed, through: &str) {
        self.wait_state("its state, before it is added", |s| s.etcd_version.is_some());
        let id = bed.add_learner(through, &self.order.etcd.peer_url);
        let cluster =
            bed.etcdctl(through, &["member", "list"])["header"]["cluster_id"].as_u64().unwrap();
        self.change_order(|order| {
            order.member_id = Some(id.clone());
            order.cluster_id = Some(format!("{cluster:016x}"));
            order.peers = vec![through.to_owned()];
        });
        self.wait_phase(KeeperPhase::Running, "Joining");
        wait_for(
            "its name in the list",
            || self.log(),
            || {
                let list = bed.etcdctl(through, &["member", "list"]);
                list["members"]
                    .as_array()?
                    .iter()
                    .find(|m| m["name"] == self.order.member_name)
                    .map(|_| ())
            },
        );
        // The controller also waits for this before a promotion. Until then the keeper may restart
        // the learner.
        bed.etcdctl(&self.client(), &["endpoint", "status"]);
    }

    pub fn member_id(&self) -> String {
        self.order.member_id.clone().unwrap()
    }

    pub fn etcd_pid(&self) -> u32 {
        self.wait_state("a running etcd", |s| s.etcd_pid.is_some()).etcd_pid.unwrap()
    }

    pub fn signal_keeper(&self, signal: Signal) {
        kill(self.keeper_pid(), signal);
    }

    /// Sends SIGTERM, as the kubelet does, and waits for the exit.
    pub fn stop_keeper(&mut self) -> ExitStatus {
        self.signal_keeper(Signal::TERM);
        self.wait_keeper()
    }

    pub fn wait_keeper(&mut self) -> ExitStatus {
        let mut keeper = self.keeper.take().unwrap();
        let start = Instant::now();
        loop {
            if let Some(status) = keeper.try_wait().unwrap() {
                return status;
            }
            if start.elapsed() > PATIENCE {
                let _ = keeper.kill();
                panic!("the keeper did not exit\n{}", self.log());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Like [`Self::kill_container`], and also loses the count of such kills, which is in memory.
    pub fn power_off(&mut self) {
        self.kill_container();
        let _ = fs::remove_file(etcd_operator_keeper::attempts_file(&self.paths));
    }

    /// Kills the keeper and all its children at once, as when a container dies. That includes an
    /// etcd that the state does not name yet.
    pub fn kill_container(&mut self) {
        let mut started: BTreeSet<u32> = self
            .state()
            .etcd_pid
            .into_iter()
            .filter(|pid| is_etcd(*pid, &self.paths.data))
            .collect();
        if let Some(mut keeper) = self.keeper.take() {
            kill(keeper.id(), Signal::STOP);
            started.extend(children(keeper.id()));
            let _ = keeper.kill();
            let _ = keeper.wait();
        }
        for pid in started {
            kill(pid, Signal::KILL);
            wait_for("etcd to exit", String::new, || {
                (!is_etcd(pid, &self.paths.data)).then_some(())
            });
        }
    }

    /// The entries of the archive.
    pub fn archived(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.paths.archive());
        entries.map(|entries| entries.map(|e| e.unwrap().path()).collect()).unwrap_or_default()
    }

    /// Asserts that the keeper stays in this phase, without an etcd, for several rounds of
    /// deciding.
    pub fn assert_stays_down(&self, phase: KeeperPhase, reason: &str) {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(5) {
            let state = self.state();
            assert_eq!((state.phase, state.reason.as_str()), (phase, reason), "{}", self.log());
            assert_eq!(state.etcd_pid, None);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.power_off();
    }
}
