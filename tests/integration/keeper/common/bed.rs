//! A test cluster, and the etcdctl calls that stand in for the controller.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_operator_node::contract::{Permission, PermissionKind};
use etcd_operator_test_etcd::{Member, Timeouts, elect, ports, temp_dir};
use etcd_operator_types::KeeperPhase;

use super::node::Node;
use super::{etcd_bin, pki};
use crate::wait::{PATIENCE, wait_for};

/// The timeout of a call that can be retried.
const ATTEMPT: Duration = Duration::from_secs(3);

/// A test cluster: its CA, its boot etcd, and a directory for its nodes.
pub struct Bed {
    pub tmp: tempfile::TempDir,
    pub ca: pki::Ca,
    pub boot: Option<Member>,
    /// Those of boot etcd and of each node that is not a sole voter.
    timeouts: Timeouts,
    pub(super) has_strict_reconfig_check: bool,
}

impl Bed {
    /// A cluster with real timeouts, for a test in which leaders die. The keepers restart their
    /// etcds unasked, and wait for three election timeouts before a recovery.
    pub fn new() -> Self {
        Self {
            tmp: temp_dir(),
            ca: pki::Ca::new(),
            boot: None,
            timeouts: Timeouts::Real,
            has_strict_reconfig_check: false,
        }
    }

    /// A cluster whose first member stays the leader.
    pub fn stable() -> Self {
        Self { timeouts: Timeouts::Stable, ..Self::new() }
    }

    /// A cluster in which boot etcd stays the leader.
    pub fn with_boot() -> Self {
        Self::stable().and_boot()
    }

    /// Lets etcd check changes of membership, as it does by default. Each new voter then delays the
    /// next change by 5 s.
    pub fn with_strict_reconfig_check(self) -> Self {
        Self { has_strict_reconfig_check: true, ..self }
    }

    /// Starts boot etcd.
    pub fn and_boot(mut self) -> Self {
        self.boot = Some(self.start_plain(Member::new("boot", "https")));
        self
    }

    /// Starts a new cluster without a keeper.
    pub fn start_plain(&self, member: Member) -> Member {
        let mut member = member.with_certificates(&self.ca);
        member.set_timeouts(self.timeouts);
        member.set_flag("strict-reconfig-check", self.has_strict_reconfig_check);
        // Tests read its files, which grow in another way without syncs.
        member.set_flag("unsafe-no-fsync", false);
        // The keeper sets the same limit. etcd 3.5 has a fixed one, and ignores the variable.
        member.environment.push(("ETCD_MAX_LEARNERS".into(), "9".into()));
        member.start_alone();
        member
    }

    pub fn boot(&self) -> &Member {
        self.boot.as_ref().unwrap()
    }

    pub fn cluster_id(&self) -> String {
        self.etcdctl(&self.boot().url, &["member", "list"])["header"]["cluster_id"]
            .as_u64()
            .map(|id| format!("{id:016x}"))
            .unwrap()
    }

    /// Runs etcdctl until it succeeds, and returns its JSON output.
    pub fn etcdctl(&self, endpoint: &str, args: &[&str]) -> serde_json::Value {
        // A membership change that timed out may still be applied, and then every retry fails.
        let is_repeatable = !matches!(args, ["member", "add" | "promote" | "remove", ..]);
        let timeout = if is_repeatable { ATTEMPT } else { PATIENCE };
        let start = Instant::now();
        loop {
            match self.run_etcdctl(endpoint, args, timeout) {
                Ok(value) => return value,
                Err(why) => assert!(start.elapsed() < PATIENCE, "etcdctl {args:?}: {why}"),
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Runs etcdctl once with a short timeout, for a call that is polled or expected to fail.
    pub fn try_etcdctl(&self, endpoint: &str, args: &[&str]) -> Result<serde_json::Value, String> {
        self.run_etcdctl(endpoint, args, ATTEMPT)
    }

    fn run_etcdctl(
        &self,
        endpoint: &str,
        args: &[&str],
        timeout: Duration,
    ) -> Result<serde_json::Value, String> {
        let pki = self.client_pki();
        let output = Command::new(etcd_bin("etcdctl"))
            .args([
                "--endpoints",
                endpoint,
                "-w",
                "json",
                &format!("--command-timeout={}s", timeout.as_secs()),
                "--dial-timeout=2s",
            ])
            .arg("--cacert")
            .arg(pki.join("ca.crt"))
            .arg("--cert")
            .arg(pki.join("client.crt"))
            .arg("--key")
            .arg(pki.join("client.key"))
            .args(args)
            .output()
            .unwrap();
        if output.status.success() {
            return Ok(serde_json::from_slice(&output.stdout).unwrap_or(serde_json::Value::Null));
        }
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Adds a learner through a member, and returns its ID in hex.
    pub fn add_learner(&self, through: &str, peer_url: &str) -> String {
        let answer = self.etcdctl(
            through,
            &["member", "add", "new", "--learner", &format!("--peer-urls={peer_url}")],
        );
        format!("{:016x}", answer["member"]["ID"].as_u64().unwrap())
    }

    pub fn promote(&self, through: &str, id: &str) {
        self.etcdctl(through, &["member", "promote", id]);
    }

    /// Removes a member. A call that timed out may still have succeeded.
    pub fn remove(&self, through: &str, id: &str) {
        let context = || format!("{:?}", self.try_etcdctl(through, &["member", "list"]));
        wait_for("the removal", context, || {
            let gone = |why: &String| why.contains("member not found");
            self.try_etcdctl(through, &["member", "remove", id])
                .map_or_else(|why| gone(&why).then_some(()), |_| Some(()))
        });
    }

    /// With its strict check, etcd refuses membership changes for 5 s after a voter has connected,
    /// which is most of a drain.
    pub fn wait_until_removals_are_allowed(&self) {
        let boot = &self.boot().url;
        let learner = self.add_learner(boot, &ports::url("https"));
        self.remove(boot, &learner);
    }

    /// Writes this value to each key, over one connection.
    pub fn put_all(&self, endpoint: &str, keys: impl IntoIterator<Item = String>, value: &str) {
        let options = pki::client_options(&self.client_pki()).with_timeout(ATTEMPT);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let connecting = etcd_client::Client::connect([endpoint], Some(options));
        let mut etcd = runtime.block_on(connecting).unwrap();
        for key in keys {
            let put = || runtime.block_on(etcd.put(key.as_str(), value, None)).ok();
            wait_for("a write", || format!("{key} at {endpoint}"), put);
        }
    }

    /// The directory with the certificate of the test's own clients.
    pub fn client_pki(&self) -> PathBuf {
        let pki = self.tmp.path().join("ctl-pki");
        if !pki.exists() {
            self.ca.write(&pki, &[]);
        }
        pki
    }

    /// Holds a watch open on a member until the result is dropped, which prolongs the member's
    /// drain.
    pub fn watch(&self, endpoint: &str) -> OpenWatch {
        let pki = self.client_pki();
        let mut child = Command::new(etcd_bin("etcdctl"))
            .args(["--endpoints", endpoint])
            .arg("--cacert")
            .arg(pki.join("ca.crt"))
            .arg("--cert")
            .arg(pki.join("client.crt"))
            .arg("--key")
            .arg(pki.join("client.key"))
            .args(["watch", "watched"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut output = child.stdout.take().unwrap();
        let watch = OpenWatch(child);
        // The watch is open once an event has arrived. The output is read to its end, or etcdctl
        // would die of a broken pipe and close its stream.
        let (sender, events) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 1024];
            while output.read(&mut buffer).is_ok_and(|n| n > 0) {
                let _ = sender.send(());
            }
        });
        wait_for("an event", String::new, || {
            self.etcdctl(endpoint, &["put", "watched", "x"]);
            events.recv_timeout(Duration::from_millis(200)).ok()
        });
        watch
    }

    /// The IDs of the listed members.
    pub fn members(&self, through: &str) -> Vec<String> {
        let list = self.etcdctl(through, &["member", "list"]);
        list["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|m| format!("{:016x}", m["ID"].as_u64().unwrap()))
            .collect()
    }

    /// A node with certificates and a marked data disk. Nothing runs on it yet.
    pub fn node(&self, name: &str) -> Node {
        Node::new(self, name, self.timeouts)
    }

    /// A node whose keeper runs a new cluster of one member.
    pub fn bootstrapped(&self, name: &str) -> Node {
        self.bootstrapped_with(name, etcd_bin("etcd"))
    }

    /// Like [`Self::bootstrapped`], with another etcd.
    pub fn bootstrapped_with(&self, name: &str, etcd: PathBuf) -> Node {
        self.bootstrap(name, etcd, Timeouts::SoleVoter)
    }

    fn bootstrap(&self, name: &str, etcd: PathBuf, timeouts: Timeouts) -> Node {
        let mut node = Node::new(self, name, timeouts);
        node.etcd = etcd;
        node.write_order();
        node.start_keeper();
        // Like the controller, grant the permission only after the keeper has written its state.
        node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
        node.change_order(|o| {
            o.permission =
                Some(Permission { id: format!("boot-{name}"), kind: PermissionKind::Bootstrap })
        });
        if timeouts != Timeouts::SoleVoter {
            elect(&[node.as_voter()]);
        }
        node.wait_ready();
        let identity = node.state().identity.unwrap();
        node.order.cluster_id = Some(identity.cluster_id);
        node.order.member_id = Some(identity.member_id);
        node.order.sequence += 1;
        node.order.permission = None;
        node.write_order();
        let sequence = node.order.sequence;
        node.wait_state("the order with its IDs", |s| s.order_sequence == sequence);
        node
    }

    /// Three voters of a new cluster, all with this etcd.
    pub fn three_voters(&self, etcd: &Path) -> Vec<Node> {
        self.voters(3, etcd)
    }

    /// A new cluster with this number of voters.
    pub fn voters(&self, count: u8, etcd: &Path) -> Vec<Node> {
        let first = self.bootstrap("cp1", etcd.to_owned(), self.timeouts);
        let through = first.client();
        let mut nodes = vec![first];
        for number in 2..=count {
            let node = self.learner_with(&format!("cp{number}"), etcd, &through);
            self.promote(&through, &node.member_id());
            node.wait_ready();
            nodes.push(node);
        }
        nodes
    }

    /// A voter in boot etcd's cluster that writes its high-water mark often, and has certificates
    /// for these addresses.
    pub fn voter_with_watermark(&self, name: &str, ips: &[&str]) -> Node {
        let mut node = self.node(name);
        node.set_env("KEEPER_MARK_MS", "300");
        self.ca.write(
            &node.paths.pki(),
            &ips.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>(),
        );
        node.write_order();
        node.start_keeper();
        node.join(self, &self.boot().url);
        self.promote(&self.boot().url, &node.member_id());
        node.wait_ready();
        node
    }

    /// A node that has joined boot etcd's cluster and has been promoted.
    pub fn joined(&self, name: &str) -> Node {
        let node = self.learner(name);
        self.promote(&self.boot().url, &node.member_id());
        node.wait_ready();
        node
    }

    /// A node that has joined as a learner, so that boot etcd alone is the quorum.
    pub fn learner(&self, name: &str) -> Node {
        self.learner_with(name, &etcd_bin("etcd"), &self.boot().url)
    }

    /// A learner with this etcd, which has joined through the member at this URL.
    pub fn learner_with(&self, name: &str, etcd: &Path, through: &str) -> Node {
        let mut node = self.node(name);
        node.etcd = etcd.to_owned();
        node.write_order();
        node.start_keeper();
        node.join(self, through);
        node
    }
}

pub struct OpenWatch(Child);

impl Drop for OpenWatch {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
