//! With cgroup v2, a container that runs out of memory is killed as a whole. Killing its first process
//! has the same effect with either version of cgroups.

use std::fs;
use std::process::Command;
use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use serde_json::{Value, json};

use crate::support::Fixture;
use crate::support::objects::status;
use crate::support::standalone::{apply_standalone, enable_standalone};

const LIMIT: Duration = Duration::from_secs(300);
const DIR: &str = "var/lib/etcd-operator/kube-system/small";

#[test]
#[ignore = "needs a test bed; soak"]
fn the_status_names_the_memory_limit_and_a_power_cut_is_not_counted() {
    let fixture = Fixture::pivoted(1);
    let node = &fixture.bed.options().all()[0];
    enable_standalone(&fixture);
    let resources = json!({"requests": {"memory": "100Mi"}, "limits": {"memory": "300Mi"}});
    apply_standalone(&fixture, "small", json!({"size": 1, "pod": {"resources": resources}}));
    fixture.until("its member is healthy", LIMIT, || {
        status(&fixture, "etcd", "small")["memberStates"][0]["healthy"] == true
    });
    let state_file = fixture.bed.layout.disk(node, DIR).join("state.json");
    let state = || serde_json::from_slice::<Value>(&fs::read(&state_file).unwrap()).unwrap();

    for how_often in ["killed once", "killed 2 times"] {
        kill_keeper(node);
        fixture.until(how_often, LIMIT, || {
            let state = state();
            state["phase"] == "Running" && state["earlierKills"].to_string().contains(how_often)
        });
    }
    kill_keeper(node);
    fixture.until("the status has the cause during the kubelet's backoff", LIMIT, || {
        let cluster = status(&fixture, "etcd", "small").to_string();
        let has_cause = cluster.contains("EtcdExited") && cluster.contains("limit of 300 MiB");
        let is_waiting = keeper(node).is_none();
        if !is_waiting && state()["phase"] == "Running" {
            kill_keeper(node);
        }
        has_cause && is_waiting
    });
    println!("== {}", status(&fixture, "etcd", "small"));

    let nodes = std::slice::from_ref(node);
    fixture.bed.power_cut(nodes).unwrap();
    let before = state();
    fixture.bed.start(nodes).unwrap();
    fixture.until("etcd runs again", LIMIT, || state() != before && state()["phase"] == "Running");
    assert_eq!(state()["earlierKills"], Value::Null);
}

/// The PID of the standalone cluster's keeper.
fn keeper(node: &Node) -> Option<i32> {
    let is_standalone = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(DIR))
    };
    faults::find(node, Process::Keeper).unwrap().into_iter().find(is_standalone)
}

fn kill_keeper(node: &Node) {
    if let Some(pid) = keeper(node) {
        Command::new("kill").args(["-KILL", &pid.to_string()]).status().unwrap();
    }
}
