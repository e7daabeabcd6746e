//! Planned operations of the operator under a relayed workload.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::relay::RELAY_URL;
use serde_json::{Value, json};

use crate::support::objects::{NAMESPACE, get, kubectl};
use crate::support::workload::{RATE, assert_unnoticed};
use crate::support::{Fixture, assert_clean, seed_data};

const LIMIT: Duration = Duration::from_secs(300);

fn relays(fixture: &Fixture) -> Vec<Value> {
    let of = |node: &str| {
        get(fixture, "etcdmember", &format!("kube-etcd-{node}"))["status"]["relay"].clone()
    };
    fixture.bed.options().all().iter().map(|node| of(&node.name)).collect()
}

#[test]
#[ignore = "needs a test bed; soak"]
fn a_relayed_pivot_fails_no_write_and_every_node_has_a_relay_after_a_power_cut() {
    let fixture = Fixture::relayed(3);
    assert_clean(&fixture.under_witness(Some(3), |_| {}, || fixture.pivot(3)));
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    let status = fixture.cluster()["status"].take();
    assert_eq!(status["relayEndpoint"], RELAY_URL);
    assert_eq!(status["currentVersion"], fixture.bed.options().etcd_version());
    fixture.until("all relays are healthy", LIMIT, || {
        relays(&fixture).iter().all(|relay| relay["healthy"] == true)
    });

    // The boot node's relay must find the members without boot etcd, its own member and an agent.
    let nodes = fixture.bed.options().all();
    fixture.bed.power_cut(&nodes).unwrap();
    std::fs::remove_file(
        fixture.bed.layout.disk(&nodes[0], "etc/kubernetes/manifests/etcd-kube-etcd.yaml"),
    )
    .unwrap();
    fixture.bed.start(&nodes).unwrap();
    fixture.bed.wait_api().unwrap();
    let _ = fixture.agreed_cluster();
}

#[test]
#[ignore = "needs a test bed; soak"]
fn no_request_fails_in_a_rollout_and_an_upgrade_of_the_relays() {
    let fixture = Fixture::handed_over();
    let nodes = fixture.bed.options().all();
    let pids =
        |process| nodes.iter().map(|node| faults::find(node, process).unwrap()).collect::<Vec<_>>();
    let all_differ = |before: &[Vec<i32>], now: Vec<Vec<i32>>| {
        before.iter().zip(now).all(|(a, b)| b.len() == 1 && *a != b)
    };
    let (etcds, workers, api_servers) =
        (pids(Process::Etcd), pids(Process::Relay), pids(Process::KubeApiserver));
    let report = fixture.under_workload(None, RATE, || {
        fixture.patch_spec(&json!({"etcd": {"extraArgs": {"metrics": "extensive"}}}));
        fixture
            .until("all members are restarted", LIMIT, || all_differ(&etcds, pids(Process::Etcd)));
    });
    assert_unnoticed("rollout", &report);

    fixture.bed.load_another_build().unwrap();
    let old = relays(&fixture)[0]["binary"].clone();
    let report = fixture.under_workload(None, RATE, || {
        kubectl(
            &fixture,
            &[
                "rollout",
                "restart",
                "-n",
                NAMESPACE,
                "deployment/etcd-operator-controller",
                "daemonset/etcd-operator-agent",
            ],
        );
        fixture.until("all relays are upgraded", LIMIT * 2, || {
            std::thread::sleep(Duration::from_secs(2));
            let relays = relays(&fixture);
            assert!(
                relays.iter().filter(|relay| relay["upgrading"] == true).count() <= 1,
                "{relays:#?}"
            );
            relays.iter().all(|relay| relay["binary"].is_string() && relay["binary"] != old)
        });
    });
    assert_unnoticed("upgrade of the relays", &report);
    assert!(all_differ(&workers, pids(Process::Relay)));
    assert_eq!(pids(Process::KubeApiserver), api_servers);
}

#[test]
#[ignore = "needs a test bed; soak"]
fn no_request_fails_while_a_gigabyte_is_defragmented() {
    let fixture = Fixture::handed_over();
    seed_data::fill(
        &fixture,
        &format!("https://{}:2379", fixture.bed.options().all()[0].ip()),
        1_000,
    );
    let report = fixture.under_workload(None, RATE, || {
        let mut defrag = std::process::Command::new(fixture.bed.layout.bin("etcd-operator"));
        defrag.args(["ctl", "defrag"]).env("KUBECONFIG", fixture.bed.layout.kubeconfig());
        assert!(seed_data::with_flushing(&fixture, || defrag.status().unwrap()).success());
    });
    assert_unnoticed("defragmenting 1 GB", &report);
    assert!(fixture.etcd_logs().iter().all(|log| log.contains("finished defragmenting")));
}
