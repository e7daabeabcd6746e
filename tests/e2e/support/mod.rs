//! What the scenarios share: a bed that stands just before the pivot, the operator's pivot command, the witness around both.

pub mod ballast;
pub mod on_node;
pub mod others;
pub mod runbook;
mod start;
pub mod usage;
pub mod workload;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use etcd_operator_bed::{Bed, TestBed, cgroup};
use etcd_operator_crash_plan::{Entry, Role, Shared, Then, When};
use etcd_operator_witness::verdict::Failure;
use etcd_operator_witness::{Invariant, Options as WitnessOptions, Verdict, Witness};
use serde_json::{Value, json};

/// A test bed with the operator on it; `start.rs` has the states that a scenario can start from.
pub struct Stage {
    /// The bed; taken away when this goes out of scope.
    pub bed: TestBed,
}

impl Stage {
    /// The faults of a crashing operator.
    #[must_use]
    pub fn faults(&self) -> Shared {
        Shared::at(self.bed.layout.shared())
    }

    /// The controller stands still at its next such call; [`Self::until_held`] waits for it, by the number that this returns.
    #[must_use]
    pub fn hold_next(&self, when: When, call: &str) -> usize {
        let number = self.faults().met().unwrap().len();
        self.faults()
            .plan(&[Entry { role: Role::Controller, call: call.into(), when, then: Then::Hold }])
            .unwrap();
        number
    }

    /// Waits until a process stands still.
    pub fn until_held(&self, number: usize, what: &str) {
        self.until(what, Duration::from_secs(300), || self.faults().holds(number));
        println!("== {what}");
    }

    fn program(&self, name: &str) -> PathBuf {
        self.bed.layout.path("bin").join(name)
    }

    /// `etcd-operator pivot` with more arguments; its lines are shown as they come.
    #[must_use]
    pub fn pivot_command(&self, size: u32) -> Command {
        let mut command = Command::new(self.program("etcd-operator"));
        command.arg("pivot").arg("--kubeconfig").arg(self.bed.layout.kubeconfig());
        command
            .arg("--boot-endpoint")
            .arg(self.boot_endpoint())
            .arg("--size")
            .arg(size.to_string());
        if self.bed.options().has_etcd_3_5() {
            command.args(["--etcd-version", self.bed.options().etcd_version()]);
        }
        command
    }

    /// Begins the pivot; it ends with the test at the latest.
    #[must_use]
    pub fn begin_pivot(&self, size: u32) -> Ended {
        Ended(self.pivot_command(size).spawn().unwrap())
    }

    /// Waits for the end of a pivot that was begun; it must be good.
    pub fn end_pivot(&self, mut pivot: Ended) {
        let status = pivot.0.wait().unwrap();
        assert!(status.success(), "the pivot ended with {status}; {}", self.explain());
    }

    /// Runs the pivot to its end.
    pub fn pivot(&self, size: u32) {
        let mut pivot = Ended(self.pivot_command(size).stdout(Stdio::piped()).spawn().unwrap());
        for line in BufReader::new(pivot.0.stdout.take().unwrap()).lines().map(Result::unwrap) {
            println!("{line}");
            assert!(
                !line.contains("removed while it is running"),
                "boot is a static pod, which its node's agent stops"
            );
        }
        self.end_pivot(pivot);
    }

    /// Boot's client endpoint.
    #[must_use]
    pub fn boot_endpoint(&self) -> String {
        self.description()["boot"]["clientEndpoint"].as_str().unwrap().to_owned()
    }

    /// An EtcdCluster as an installer would post it.
    #[must_use]
    pub fn etcd_cluster(&self, size: u32) -> Value {
        json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
               "metadata": {"name": "kube-etcd", "namespace": "kube-system"},
               "spec": {"size": size, "selfHosted": {"bootMemberClientEndpoint": self.boot_endpoint()}}})
    }

    /// The pivot by hand, with more settings of the script.
    pub fn by_hand(&self, size: u32, settings: &[(&str, &str)]) {
        self.run_by_hand(&[], &[&[("SIZE", size.to_string().as_str())], settings].concat());
    }

    /// Another verb of the script for what is done by hand: `scale N`, `replace NODE`.
    pub fn run_by_hand(&self, verb: &[&str], settings: &[(&str, &str)]) {
        let mut command = Command::new(self.bed.layout.checkout.join("tests/bench/by-hand.sh"));
        let status = command
            .arg(self.bed.layout.path("bed.json"))
            .args(verb)
            .envs(settings.iter().copied())
            .status()
            .unwrap();
        assert!(status.success(), "by-hand.sh: {status}");
    }

    /// All nodes lose power and are switched on again; how long `/readyz` took from then on.
    pub fn power_cut_and_back(&self) -> Duration {
        let nodes = self.bed.options().all();
        self.bed.power_cut(&nodes).unwrap();
        self.bed.start(&nodes).unwrap();
        self.bed.wait_api().unwrap()
    }

    /// `bed.json`.
    #[must_use]
    pub fn description(&self) -> Value {
        serde_json::from_slice(&std::fs::read(self.bed.layout.path("bed.json")).unwrap()).unwrap()
    }

    /// The EtcdCluster.
    #[must_use]
    pub fn cluster(&self) -> Value {
        let text = self
            .bed
            .kubectl(&["get", "etcd", "kube-etcd", "-n", "kube-system", "-o", "json"])
            .unwrap();
        serde_json::from_str(&text).unwrap()
    }

    /// Names of etcd's members, asked at the first of these endpoints that answers.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let endpoints = [self.endpoints(), vec![self.boot_endpoint()]].concat();
        let answer = endpoints
            .iter()
            .find_map(|e| self.bed.etcdctl(e, &["member", "list", "-w", "json"]).ok())
            .expect("an etcd");
        let list: Value = serde_json::from_str(&answer).unwrap();
        let mut names: Vec<String> = list["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|m| m["name"].as_str().unwrap_or_default().to_owned())
            .collect();
        names.sort();
        names
    }

    /// Waits until a condition of the EtcdCluster is true.
    pub fn wait_for(&self, condition: &str, limit: Duration) {
        let (wanted, timeout) =
            (format!("--for=condition={condition}"), format!("--timeout={}s", limit.as_secs()));
        let done =
            self.bed.kubectl(&["wait", &wanted, &timeout, "-n", "kube-system", "etcd/kube-etcd"]);
        assert!(done.is_ok(), "{condition} did not come true: {}", self.explain());
    }

    /// Waits until Kubernetes goes on with what etcd has now: nodes, controller manager and scheduler renew their Leases, and Service `kubernetes` names API servers
    /// that answer, and no other.
    pub fn wait_converged(&self) {
        let limit = Duration::from_secs(120);
        let list = |args: &[&str]| -> Value {
            let text =
                self.bed.kubectl(&[&["get", "-o", "json"], args].concat()).unwrap_or_default();
            serde_json::from_str(&text).unwrap_or_default()
        };
        let renewed = || -> BTreeMap<String, String> {
            let all = list(&["leases", "--all-namespaces"])["items"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let text = |lease: &Value, part: &str, field: &str| {
                lease[part][field].as_str().unwrap_or_default().to_owned()
            };
            let named = all.iter().map(|lease| {
                let name = format!(
                    "{}/{}",
                    text(lease, "metadata", "namespace"),
                    text(lease, "metadata", "name")
                );
                (name, text(lease, "spec", "renewTime"))
            });
            let lives = |name: &str| {
                name.starts_with("kube-node-lease/") || name.starts_with("kube-system/kube-")
            };
            named.filter(|(name, _)| lives(name)).collect()
        };
        let mut before = BTreeMap::new();
        self.until("there are Leases", limit, || {
            before = renewed();
            before.len() >= self.bed.options().all().len() + 2
        });
        self.until("all Leases are renewed", limit, || {
            let now = renewed();
            before.iter().all(|(name, time)| now.get(name).is_some_and(|now| now > time))
        });
        self.until("Service kubernetes names API servers that answer", limit, || {
            let slice = list(&["endpointslice", "kubernetes", "-n", "default"]);
            let port = &slice["ports"][0]["port"];
            let addresses: Vec<Value> = slice["endpoints"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|e| e["addresses"][0].clone())
                .collect();
            let answers = |address: &Value| {
                let server =
                    format!("--server=https://{}:{port}", address.as_str().unwrap_or_default());
                self.bed.kubectl(&["get", "--raw=/readyz", "--request-timeout=3s", &server]).is_ok()
            };
            !addresses.is_empty() && addresses.iter().all(answers)
        });
        println!("== {} Leases are renewed, and Service kubernetes is right", before.len());
    }

    /// The cluster that all members are of, whose stores are the same.
    #[must_use]
    pub fn agreed_cluster(&self) -> u64 {
        let mut cluster = None;
        self.until("all members hold the same", Duration::from_secs(120), || {
            let hash = |endpoint: &String, revision: &str| {
                let text = self
                    .bed
                    .etcdctl(endpoint, &["endpoint", "hashkv", "--rev", revision, "-w", "json"])
                    .ok()?;
                Some(serde_json::from_str::<Value>(&text).ok()?[0]["HashKV"].clone())
            };
            let endpoints = self.endpoints();
            let Some(first) = endpoints.first().and_then(|endpoint| hash(endpoint, "0")) else {
                return false;
            };
            let revision = first["header"]["revision"].to_string();
            // What is compacted meanwhile is in one hash and not in the other.
            let said: Vec<_> =
                endpoints.iter().filter_map(|endpoint| hash(endpoint, &revision)).collect();
            let of = |hash: &Value| {
                (
                    hash["header"]["cluster_id"].as_u64(),
                    hash["hash"].as_u64(),
                    hash["compact_revision"].as_i64(),
                )
            };
            cluster = said.first().and_then(|first| first["header"]["cluster_id"].as_u64());
            said.len() == endpoints.len() && said.iter().all(|other| of(other) == of(&said[0]))
        });
        cluster.expect("an ID")
    }

    /// A setting of the controller's, which begins anew with it.
    pub fn set(&self, name: &str, value: &str) {
        let patch = json!({"data": {name: value}}).to_string();
        let done = |args: &[&str]| self.bed.kubectl(args).map(drop).unwrap();
        done(&[
            "patch",
            "configmap",
            "etcd-operator",
            "-n",
            "kube-system",
            "--type=merge",
            "-p",
            &patch,
        ]);
        done(&["rollout", "restart", "-n", "kube-system", "deployment/etcd-operator-controller"]);
        done(&[
            "rollout",
            "status",
            "-n",
            "kube-system",
            "--timeout=180s",
            "deployment/etcd-operator-controller",
        ]);
    }

    /// A merge patch of the EtcdCluster's spec.
    pub fn patch_spec(&self, spec: &Value) {
        let patch = json!({"spec": spec}).to_string();
        self.bed
            .kubectl(&[
                "patch",
                "etcd",
                "kube-etcd",
                "-n",
                "kube-system",
                "--type=merge",
                "-p",
                &patch,
            ])
            .unwrap();
    }

    /// A `spec.pod` that the controller accepts and a kubelet rejects: it requests all CPU, of which the agent has some.
    #[must_use]
    pub fn pod_that_does_not_fit(&self) -> Value {
        let all = self
            .bed
            .kubectl(&["get", "node", "cp1", "-o", "jsonpath={.status.allocatable.cpu}"])
            .unwrap();
        json!({"resources": {"requests": {"cpu": all.trim()}}})
    }

    /// `kubectl scale`, and what comes of it: so many members, all healthy.
    pub fn scale(&self, size: usize, limit: Duration) {
        self.bed
            .kubectl(&[
                "scale",
                "etcd/kube-etcd",
                "-n",
                "kube-system",
                &format!("--replicas={size}"),
            ])
            .unwrap();
        self.until(&format!("{size} members"), limit, || {
            let cluster = self.cluster();
            let is_done =
                cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"];
            is_done && self.members().len() == size && cluster["status"]["size"] == size
        });
        self.wait_for("Ready", limit);
    }

    /// How many controllers there are; those that are not wanted are gone.
    pub fn controllers(&self, replicas: u8) {
        let done = |args: &[&str]| self.bed.kubectl(args).map(drop).unwrap();
        done(&[
            "scale",
            "deployment/etcd-operator-controller",
            "-n",
            "kube-system",
            &format!("--replicas={replicas}"),
        ]);
        if replicas > 0 {
            return self.wait_for_operator();
        }
        let pods = "app.kubernetes.io/component=controller";
        done(&["wait", "--for=delete", "pod", "-n", "kube-system", "-l", pods, "--timeout=120s"]);
    }

    /// What the member at an endpoint says of itself; `Null` if it does not answer.
    #[must_use]
    pub fn endpoint_status(&self, endpoint: &str) -> Value {
        let answer = self.bed.etcdctl(endpoint, &["endpoint", "status", "-w", "json"]);
        let status: Value =
            answer.ok().and_then(|t| serde_json::from_str(&t).ok()).unwrap_or_default();
        status[0]["Status"].clone()
    }

    fn leads(&self, endpoint: &str) -> bool {
        let status = self.endpoint_status(endpoint);
        status["leader"].is_u64() && status["leader"] == status["header"]["member_id"]
    }

    /// Client URLs of the seats that there may be.
    fn endpoints(&self) -> Vec<String> {
        self.bed.options().all().iter().map(|n| format!("https://{}:2379", n.ip())).collect()
    }

    /// The node whose member leads.
    #[must_use]
    pub fn leader(&self) -> String {
        let nodes = self.bed.options().all();
        nodes
            .into_iter()
            .find(|n| self.leads(&format!("https://{}:2379", n.ip())))
            .expect("a leader")
            .name
    }

    /// Has boot lead, whoever was elected.
    pub fn let_boot_lead(&self) {
        self.let_lead(&self.boot_endpoint());
    }

    /// Has the member at this endpoint lead, whoever was elected.
    pub fn let_lead(&self, endpoint: &str) {
        let all = [self.endpoints(), vec![self.boot_endpoint()]].concat().join(",");
        self.until(&format!("{endpoint} leads"), Duration::from_secs(60), || {
            let id = self.endpoint_status(endpoint)["header"]["member_id"].as_u64();
            self.leads(endpoint)
                || id.is_some_and(|id| {
                    self.bed.etcdctl(&all, &["move-leader", &format!("{id:x}")]).is_ok()
                })
        });
    }

    /// Waits until the operator runs.
    pub fn wait_for_operator(&self) {
        wait_for_operator(&self.bed);
    }

    /// Looks until `look` says yes, for a quarter of the time at most: kubectl takes the CPU from what is looked at.
    pub fn until(&self, what: &str, limit: Duration, mut look: impl FnMut() -> bool) {
        let started = std::time::Instant::now();
        loop {
            let looked = std::time::Instant::now();
            if look() {
                return;
            }
            assert!(
                started.elapsed() < limit,
                "{what}: not within {} s; {}",
                limit.as_secs(),
                self.explain()
            );
            std::thread::sleep((looked.elapsed() * 3).max(Duration::from_millis(200)));
        }
    }

    /// What our members' etcds logged, node by node.
    #[must_use]
    pub fn etcd_logs(&self) -> Vec<String> {
        self.bed
            .options()
            .all()
            .iter()
            .map(|node| self.pod_log(node, "etcd-kube-etcd", SystemTime::UNIX_EPOCH))
            .collect()
    }

    /// What the etcds of this static pod logged on the node, in the files that were written to since then.
    #[must_use]
    pub fn pod_log(
        &self,
        node: &etcd_operator_bed::layout::Node,
        pod: &str,
        since: SystemTime,
    ) -> String {
        let folders = std::fs::read_dir(self.bed.layout.disk(node, "var/log/pods")).unwrap();
        let name = format!("/kube-system_{pod}-");
        let etcds = folders
            .map(|e| e.unwrap().path().join("etcd"))
            .filter(|f| f.to_string_lossy().contains(&name));
        let files = etcds
            .flat_map(|f| std::fs::read_dir(f).into_iter().flatten())
            .map(|e| e.unwrap().path());
        let written =
            |log: PathBuf| Some((std::fs::metadata(&log).and_then(|m| m.modified()).ok()?, log));
        let mut logs: Vec<_> = files.filter_map(written).filter(|(at, _)| *at >= since).collect();
        logs.sort();
        logs.iter().map(|(_, log)| std::fs::read_to_string(log).unwrap_or_default()).collect()
    }

    /// The last that the etcds said of a slow disk, late heartbeats and lost leaders: whether it was the machine that stood still.
    fn complaints(&self, since: SystemTime) -> Vec<String> {
        const SAID: [&str; 4] = [
            "slow fdatasync",
            "leader failed to send out heartbeat",
            "lost leader",
            "elected leader",
        ];
        let mut lines = Vec::new();
        for node in self.bed.options().all() {
            let logs =
                ["boot-etcd", "etcd-kube-etcd"].map(|pod| self.pod_log(&node, pod, since)).concat();
            let said: Vec<_> =
                logs.lines().filter(|line| SAID.iter().any(|what| line.contains(what))).collect();
            lines.extend(
                said.iter().rev().take(4).rev().map(|line| format!("{}: {line}", node.name)),
            );
        }
        lines
    }

    /// How often each of them logged that this member was removed.
    #[must_use]
    pub fn removals_logged(&self, id: &str) -> Vec<usize> {
        let removals = |log: &String| {
            log.lines().filter(|l| l.contains("\"removed member\"") && l.contains(id)).count()
        };
        self.etcd_logs().iter().map(removals).collect()
    }

    /// What a human would look at first.
    #[must_use]
    pub fn explain(&self) -> String {
        let show = |args: &[&str]| self.bed.kubectl(args).unwrap_or_else(|e| e.to_string());
        format!(
            "{}\n{}\n{}\n{}",
            // When the load balancer saw which API server as not ready.
            std::fs::read_to_string(self.bed.layout.path("haproxy.log")).unwrap_or_default(),
            show(&["get", "etcd", "-n", "kube-system", "-o", "yaml"]),
            show(&["get", "etcdmembers", "-n", "kube-system", "-o", "yaml"]),
            show(&[
                "logs",
                "-n",
                "kube-system",
                "-l",
                "app.kubernetes.io/name=etcd-operator",
                "--tail=40",
                "--prefix"
            ])
        )
    }

    /// Runs `act` under the witness, with a quiet time before and after it.
    pub fn under_witness(
        &self,
        size: Option<usize>,
        configure: impl FnOnce(&mut WitnessOptions),
        act: impl FnOnce(),
    ) -> Verdict {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        self.bed.settle_disk().unwrap();
        let began = SystemTime::now();
        let out = self.bed.layout.path("witness");
        let _ = std::fs::remove_dir_all(&out);
        let mut options = WitnessOptions::new(self.bed.layout.path("bed.json"), out);
        options.size = size;
        configure(&mut options);
        // Another lane that starts its API server must not delay the writes that are judged here, least of all where none may fail.
        cgroup::set_lane_weight(if options.allow.contains(&Invariant::FailedWrite) {
            8
        } else {
            cgroup::URGENT
        })
        .unwrap();
        let running = runtime.block_on(Witness::start(options)).unwrap();
        std::thread::sleep(Duration::from_secs(3));
        act();
        std::thread::sleep(Duration::from_secs(10));
        let verdict = runtime.block_on(running.stop()).unwrap();
        cgroup::set_lane_weight(1).unwrap();
        println!("{}", serde_json::to_string_pretty(&verdict).unwrap());
        if !verdict.clean {
            self.complaints(began).iter().for_each(|line| println!("{line}"));
        }
        verdict
    }
}

/// A process that ends with the test, however that ends.
pub struct Ended(pub Child);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn wait_for_operator(bed: &Bed) {
    for what in ["daemonset/etcd-operator-agent", "deployment/etcd-operator-controller"] {
        bed.kubectl(&["rollout", "status", "-n", "kube-system", "--timeout=180s", what]).unwrap();
    }
}

/// Runs of a pivot of which one has to be clean: two in a row that lose a write to the transfer are no rarity on two cores, three are.
const RUNS: u32 = 3;

/// A pivot that must lose nothing, under the witness. Runs again from the start if it lost writes to nothing but the transfer of the leadership:
/// raft drops proposals while it lasts, a few milliseconds on a quiet machine and more on two cores that also run three nodes. That is known,
/// printed, and not hidden: one of [`RUNS`] must be clean, and any other loss fails at once.
#[must_use]
pub fn pivot_that_loses_nothing(boot_node: &str, size: u32) -> Stage {
    let mut left = RUNS;
    loop {
        left -= 1;
        let stage = Stage::with_boot_on(boot_node);
        let verdict = stage.under_witness(Some(size as usize), |_| {}, || stage.pivot(size));
        if left == 0 || !lost_to_the_transfer_alone(&verdict) {
            assert_clean(&verdict);
            return stage;
        }
        println!(
            "{} WRITES WERE LOST TO THE TRANSFER OF THE LEADERSHIP; once more from the start",
            verdict.writes.failed
        );
    }
}

/// Whether all that broke are writes that were due in the second before a new leader was seen, and timed out in raft.
fn lost_to_the_transfer_alone(verdict: &Verdict) -> bool {
    let at_a_transfer = |due: f64| {
        verdict.etcd.leaders.iter().skip(1).any(|l| (l.at - 1.0..l.at + 0.2).contains(&due))
    };
    // Where the member is stopped that still waits for what was dropped long ago, it says that instead.
    let is_stopped =
        |f: &Failure| f.after_ms > 1000.0 && f.error.contains("etcdserver: server stopped");
    let in_raft = |f: &Failure| {
        f.error.contains("etcdserver: request timed out")
            || f.error.contains("raft proposal dropped")
            || is_stopped(f)
    };
    !verdict.violations.is_empty()
        && verdict.violations.iter().all(|v| v.invariant == Invariant::FailedWrite)
        && verdict.writes.failed == verdict.writes.failures.len()
        && verdict.writes.failures.iter().all(|f| at_a_transfer(f.due) && in_raft(f))
}

/// Nothing broke, and every write that was due was sent and acknowledged.
pub fn assert_clean(verdict: &Verdict) {
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    assert!(verdict.clean);
    assert_eq!(verdict.writes.failed, 0, "{:#?}", verdict.writes.failures);
}

/// As [`assert_clean`], in a scenario that breaks something else than the transfer of the leadership: what that alone lost is printed and not
/// judged once more.
pub fn assert_unharmed(verdict: &Verdict) {
    if lost_to_the_transfer_alone(verdict) {
        println!("{} WRITES WERE LOST TO THE TRANSFER OF THE LEADERSHIP", verdict.writes.failed);
    } else {
        assert_clean(verdict);
    }
}

/// The text of a command's two outputs.
#[must_use]
pub fn text_of(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
