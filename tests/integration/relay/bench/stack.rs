//! A control plane on loopback: etcd with kubeadm's flags, and an API server for each member.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use etcd_operator_test_etcd::{Cluster, Timeouts};
use etcd_operator_witness::workload::{Pace, Report, Workload};

use crate::api_server::ApiServer;
use crate::doctor::harness::WITH_SYNCS;
use crate::history::bench::Recorder;
use crate::history::harness::{History, runtime};
use crate::keeper::common::Bed;
use crate::relay::harness::{Member, Relay};

/// Clients that wait for their responses, and so cause no overload.
pub const CLOSED_LOOP: Pace = Pace { rate: 10_000, max_in_flight: 16 };

/// How the API servers reach etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiring {
    Kubeadm,
    Adopted,
    /// As on a node where the socket cannot be used.
    AdoptedOverTls,
}

pub struct Stack {
    servers: Vec<ApiServer>,
    recorder: Option<Recorder>,
    pub relays: Vec<Relay>,
    pub members: Vec<Member>,
    kubeconfig: PathBuf,
    _history: History,
    _bed: Bed,
}

impl Stack {
    pub fn start(wiring: Wiring, size: usize) -> Self {
        let bed = Bed::new();
        let history = History::on_disk();
        let mut members = start_members(&bed, size);
        let mut relays = Vec::new();
        let mut urls = Vec::from_iter(members.iter().map(|member| member.url.clone()));
        if wiring != Wiring::Kubeadm {
            for (index, member) in members.iter_mut().enumerate() {
                let mut relay = Relay::started(&bed, &format!("n{index}"), &member.url);
                if wiring == Wiring::Adopted {
                    relay.give_socket(member);
                }
                urls[index] = relay.take_over(member);
                relays.push(relay);
            }
        }
        let recorder = relays.first().map(|_| Recorder::start(&members[0].etcd, &history));
        let dir_of = |index: usize| bed.tmp.path().join(format!("api{index}"));
        let start_server = |(index, url): (usize, String)| {
            fs::create_dir(dir_of(index)).unwrap();
            let mut server = ApiServer::with_ca(&dir_of(index), bed.ca.clone());
            server.storage = Some(url);
            server.start();
            server
        };
        let servers = urls.into_iter().enumerate().map(start_server).collect();
        // A relay that has begun with another member returns to its own, and its watches follow.
        for (relay, member) in relays.iter().zip(&members) {
            let own = Some(format!("{:016x}", member.etcd.id()));
            relay.until("it uses its own member", |relay| relay.status().home == own);
        }
        let kubeconfig = dir_of(0).join("admin.kubeconfig");
        Self { servers, recorder, relays, members, kubeconfig, _history: history, _bed: bed }
    }

    /// Sends requests for this time. `observe` is called when they begin, and when they end.
    pub fn load<T>(&self, pace: Pace, time: Duration, observe: impl Fn() -> T) -> (Report, [T; 2]) {
        let urls = Vec::from_iter(self.servers.iter().map(|server| server.url.clone()));
        runtime().block_on(async {
            let workload = Workload::start(&self.kubeconfig, &urls, pace).await.unwrap();
            let before = observe();
            tokio::time::sleep(time).await;
            let after = observe();
            (workload.stop().await, [before, after])
        })
    }

    /// The CPU time of each program so far, in milliseconds.
    pub fn cpu(&self) -> BTreeMap<&'static str, f64> {
        let total = |pids: Vec<u32>| pids.into_iter().map(cpu_milliseconds).sum();
        BTreeMap::from([
            ("API server", total(self.servers.iter().map(ApiServer::pid).collect())),
            ("etcd", total(self.members.iter().map(|member| member.etcd.pid()).collect())),
            ("relay", total(self.relays.iter().flat_map(Relay::workers).collect())),
            ("recorder", total(self.recorder.iter().map(|recorder| recorder.0.id()).collect())),
        ])
    }
}

/// The members have no proxy, whose CPU time would be the test's.
fn start_members(bed: &Bed, size: usize) -> Vec<Member> {
    let member = |index: usize| {
        let name = format!("n{index}");
        let mut member =
            etcd_operator_test_etcd::Member::new(&name, "https").with_certificates(&bed.ca);
        member.flags.extend([WITH_SYNCS, "--snapshot-count=10000"].map(String::from));
        member
    };
    let cluster = Cluster::of((0..size).map(member).collect(), bed.ca.clone());
    let direct = |etcd: etcd_operator_test_etcd::Member| {
        let url = etcd.url.clone();
        Member::new(etcd, url)
    };
    cluster.with_timeouts(Timeouts::Real).started().members.into_iter().map(direct).collect()
}

/// `/proc/PID/stat` counts in ticks of 10 ms, and includes the threads that have ended.
fn cpu_milliseconds(pid: u32) -> f64 {
    let stat = etcd_operator_node::proc::stat(format!("/proc/{pid}").as_ref()).unwrap();
    10.0 * (stat.utime + stat.stime) as f64
}
