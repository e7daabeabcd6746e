//! Requests to the API servers themselves while a fault happens, and the faults that the relay's
//! scenarios and benchmark share.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use etcd_operator_bed::cgroup;
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::{API_PORT, BOOT_API_PORT, Node};
use etcd_operator_witness::workload::{Pace, Report, Workload};

use super::Fixture;

const LIMIT: Duration = Duration::from_secs(600);
/// Requests per second, to all API servers together.
pub const RATE: u32 = 50;
/// For the scenarios of `make test`, which must not overload a slow machine.
pub const ADAPTIVE: Pace = Pace { rate: 30, max_in_flight: 4 };

/// A fault in a cluster of three nodes, each with an API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No fault, as a baseline.
    None,
    /// A follower's machine loses its power.
    FollowerDies,
    /// The leader's machine loses its power.
    LeaderDies,
    /// The leader's etcd is paused for 8 s.
    LeaderFreezes,
    /// etcdctl transfers the leadership this many times.
    LeaderMoves(u32),
}

impl Fixture {
    /// Runs `act` under a workload on the API servers of all nodes but `spared`.
    pub fn under_workload(
        &self,
        spared: Option<&Node>,
        pace: impl Into<Pace>,
        act: impl FnOnce(),
    ) -> Report {
        let mut servers = self.bed.state.api_servers().unwrap();
        servers.retain(|url| {
            spared.is_none_or(|node| {
                ![API_PORT, BOOT_API_PORT].map(|port| node.url(port)).contains(url)
            })
        });
        self.bed.settle_disk().unwrap();
        under_workload_on(&self.bed.layout.kubeconfig(), &servers, pace.into(), act)
    }

    /// Injects the fault under a workload, and afterwards brings the cluster back to health.
    pub fn inject_fault(&self, fault: Fault, rate: u32) -> Report {
        let (nodes, leader) = (self.bed.options().all(), self.leader());
        let victim = nodes
            .iter()
            .find(|node| (node.name == leader) != (fault == Fault::FollowerDies))
            .unwrap();
        let dies = matches!(fault, Fault::FollowerDies | Fault::LeaderDies);
        let report = self.under_workload(dies.then_some(victim), rate, || match fault {
            Fault::None => sleep(Duration::from_secs(10)),
            Fault::FollowerDies | Fault::LeaderDies => {
                self.bed.power_cut(std::slice::from_ref(victim)).unwrap();
                sleep(Duration::from_secs(5));
            }
            Fault::LeaderFreezes => {
                faults::signal(victim, Process::Etcd, Signal::Pause).unwrap();
                sleep(Duration::from_secs(8));
                faults::signal(victim, Process::Etcd, Signal::Resume).unwrap();
            }
            Fault::LeaderMoves(count) => self.move_leader(&leader, count),
        });
        println!("== {fault:?}: {report}");
        if dies {
            self.bed.start(std::slice::from_ref(victim)).unwrap();
            self.until_api_servers_are_ready();
        }
        report
    }

    fn move_leader(&self, leader: &str, count: u32) {
        let first = self.bed.options().all().iter().position(|node| node.name == leader).unwrap();
        let id = |url: &String| {
            format!("{:x}", self.endpoint_status(url)["header"]["member_id"].as_u64().unwrap())
        };
        let members: Vec<(String, String)> =
            self.endpoints().into_iter().map(|url| (id(&url), url)).collect();
        let turns = members.iter().cycle().skip(first);
        for ((_, from), (to, url)) in turns.clone().zip(turns.skip(1)).take(count as usize) {
            if self.bed.etcdctl(from, &["move-leader", to]).is_err() {
                self.make_leader(url);
            }
            sleep(Duration::from_millis(200));
        }
    }

    /// Waits until every API server and every member serves.
    pub fn until_api_servers_are_ready(&self) {
        self.until_each_api_server_serves();
        self.until("all members serve", LIMIT, || {
            self.bed.etcdctl(&self.endpoints().join(","), &["endpoint", "health"]).is_ok()
        });
    }

    /// For a cluster in which some nodes have no member.
    pub fn until_each_api_server_serves(&self) {
        for server in self.bed.state.api_servers().unwrap() {
            let ready = ["get", "--raw=/readyz", "--request-timeout=3s", "--server", &server];
            self.until(&format!("{server} is ready"), LIMIT, || self.bed.kubectl(&ready).is_ok());
        }
    }

    /// The sum of a series of the relays on the nodes, named without the prefix of their metrics.
    #[must_use]
    pub fn relay_metric(&self, series: &str) -> f64 {
        let of_node = |node: &Node| {
            let mut curl = std::process::Command::new("ip");
            let output = curl
                .args([
                    "netns",
                    "exec",
                    &node.netns(),
                    "curl",
                    "-s",
                    "--noproxy",
                    "*",
                    "http://127.0.0.1:2385/metrics",
                ])
                .output()
                .unwrap();
            let name = format!("etcd_operator_relay_{series} ");
            String::from_utf8_lossy(&output.stdout)
                .lines()
                .find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok())
        };
        self.bed
            .options()
            .all()
            .iter()
            .map(|node| of_node(node).unwrap_or_else(|| panic!("no {series} on {}", node.name)))
            .sum()
    }
}

/// Runs `act` under a workload on these API servers.
pub fn under_workload_on(
    kubeconfig: &Path,
    servers: &[String],
    pace: Pace,
    act: impl FnOnce(),
) -> Report {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    cgroup::set_lane_weight(cgroup::URGENT).unwrap();
    let workload = runtime.block_on(Workload::start(kubeconfig, servers, pace)).unwrap();
    sleep(Duration::from_secs(2));
    act();
    sleep(Duration::from_secs(5));
    let report = runtime.block_on(workload.stop());
    cgroup::set_lane_weight(1).unwrap();
    report
}

/// Asserts that no request failed, no write was lost or applied twice, no watch event is missing,
/// and no cache relisted.
pub fn assert_unnoticed(what: &str, report: &Report) {
    println!("== {what}: {report}");
    assert!(report.is_clean(), "{what}: {report}");
}
