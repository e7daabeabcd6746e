//! An adopted cluster is upgraded from the last release to today's operator, and from that to a
//! later build.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::{API_PORT, OPERATOR_IMAGE};
use etcd_operator_types::{Sha256, hex};
use serde_json::{Value, json};

use crate::rebuild::encrypted_cluster;
use crate::support::Fixture;
use crate::support::backups::{KEY_FILE, RECIPIENT, create_marker, until_nodes_record};
use crate::support::objects::{NAMESPACE, kubectl, status};
use crate::support::on_node::OPERATOR;
use crate::support::workload::{RATE, assert_unnoticed};

const LIMIT: Duration = Duration::from_secs(900);
/// An API server has a connection to etcd for each, so these exceed the soft limit on open files.
const CRDS: usize = 1200;

#[test]
#[ignore = "needs a test bed and the last release; core soak"]
fn an_upgrade_keeps_the_history_and_goes_on_saving_the_keys() {
    let fixture = Fixture::kubeadm_with(&encrypted_cluster(1));
    fixture.bed.load_release().unwrap();
    fixture.adopt(&["--allow-pause", "--backup-keys", "--recipient", RECIPIENT]);
    // Importing an image would delay the requests of a workload.
    fixture.bed.load_operator().unwrap();
    let node = fixture.bed.options().all().remove(0);
    let on_node = |path: &str| fixture.bed.layout.disk(&node, path);
    let reader_manifest = on_node("etc/kubernetes/manifests/keys-etcd-kube-etcd.yaml");
    let released_reader = std::fs::read(&reader_manifest).unwrap();
    let saved_keys = || status(&fixture, "etcdbackup", "default")["keys"].take();
    fixture.until("the release has saved the keys", LIMIT, || saved_keys()["current"] == true);
    let released_keys = saved_keys();

    upgrade_and_undelete(&fixture);
    fixture.until("the reader of the keys is upgraded", LIMIT, || {
        std::fs::read(&reader_manifest).unwrap() != released_reader
    });

    // A blank line changes the file, and leaves the key valid.
    let public_key = on_node("etc/kubernetes/pki/sa.pub");
    std::fs::write(&public_key, std::fs::read_to_string(&public_key).unwrap() + "\n").unwrap();
    fixture.until("a new version of the keys is saved", LIMIT, || {
        let keys = saved_keys();
        keys["current"] == true && keys["time"] != released_keys["time"]
    });
}

/// Deletes an object under the release, and brings it back after the upgrade.
fn upgrade_and_undelete(fixture: &Fixture) {
    fixture.until("the release records", LIMIT, || {
        status(fixture, "etcdbackup", "default")["recordings"][0]["windows"].is_array()
    });
    create_marker(fixture, "lost");
    kubectl(fixture, &["delete", "configmap/lost", "-n", NAMESPACE]);
    until_nodes_record(fixture, 1);
    upgrade(fixture, || install_today(fixture));

    let undelete = ["undelete", "configmap/lost", "-n", NAMESPACE, "--yes", "--identity", KEY_FILE];
    fixture.plugin(&undelete, 0, &[]);
    fixture.assert_has_marker("lost");
}

#[test]
#[ignore = "needs a test bed; soak"]
fn an_api_server_with_1200_crds_is_served_through_a_relay_and_its_upgrade() {
    let fixture = Fixture::kubeadm(1);
    fixture.adopt(&["--allow-pause"]);
    create_crds(&fixture);
    assert_all_are_served(&fixture);

    fixture.bed.load_another_build().unwrap();
    upgrade(&fixture, || {});
    assert_all_are_served(&fixture);
}

fn install_today(fixture: &Fixture) {
    fixture.succeed(&mut fixture.operator_command(&["install", "--image", OPERATOR_IMAGE]));
}

/// Upgrades to the binary in the nodes' image under a workload.
fn upgrade(fixture: &Fixture, install: impl FnOnce()) {
    let (nodes, layout) = (fixture.bed.options().all(), &fixture.bed.layout);
    let read = |file: &str| -> Vec<Vec<u8>> {
        nodes.iter().map(|node| std::fs::read(layout.disk(node, file)).unwrap()).collect()
    };
    let lasting = || {
        let etcds = nodes.iter().map(|node| faults::find(node, Process::Etcd).unwrap());
        let pods = ["etcd", "etcd-kube-etcd", "relay-etcd-kube-etcd"]
            .map(|pod| read(&format!("etc/kubernetes/manifests/{pod}.yaml")).concat())
            .map(|text| String::from_utf8(text).unwrap());
        (etcds.collect::<Vec<_>>(), pods, fixture.untouched())
    };
    let binary = std::fs::read(layout.bin("etcd-operator")).unwrap();
    let hash = hex(&Sha256::digest(&binary));
    let is_installed =
        |name: &str| read(&format!("{OPERATOR}/bin/{name}")).iter().all(|file| *file == binary);
    assert!(!is_installed("keeper") && !is_installed("relay"), "there is nothing to upgrade");

    let before = lasting();
    let report = fixture.under_workload(None, RATE, || {
        install();
        // The image's tag is always the same.
        let operator = ["deployment/etcd-operator-controller", "daemonset/etcd-operator-agent"];
        kubectl(fixture, &[&["rollout", "restart", "-n", NAMESPACE], &operator[..]].concat());
        for node in &nodes {
            fixture.until(&format!("{} is upgraded", node.name), LIMIT, || {
                std::thread::sleep(Duration::from_secs(2));
                let status = status(fixture, "etcdmember", &format!("kube-etcd-{}", node.name));
                ["keeper", "relay"].iter().all(|part| status[part]["binary"] == hash)
                    && status["relay"]["upgrading"] != true
            });
        }
        fixture.wait_for("KeepersCurrent", LIMIT);
    });
    assert_unnoticed("upgrade", &report);
    fixture.until("the binaries are in place", LIMIT, || {
        is_installed("keeper") && is_installed("relay")
    });
    // A member whose pod counts as outdated would be restarted later.
    fixture.until_adopted(nodes.len(), LIMIT);
    assert_eq!(lasting(), before);
}

/// Sends the requests to the API server directly. On two cores its `/readyz` stalls for seconds
/// while it opens hundreds of new resources, also without the operator. The load balancer would
/// then close all connections.
fn create_crds(fixture: &Fixture) {
    let crds: Vec<Value> = (0..CRDS).map(crd).collect();
    let file = fixture.bed.layout.shared().join("crds.json");
    let list = json!({"apiVersion": "v1", "kind": "List", "items": crds});
    std::fs::write(&file, list.to_string()).unwrap();
    let server = format!("--server={}", fixture.bed.options().all()[0].url(API_PORT));
    kubectl(fixture, &["create", &server, "--validate=false", "-f", file.to_str().unwrap()]);
}

fn crd(number: usize) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": name(number)},
        "spec": {
            "group": group(number),
            "scope": "Cluster",
            "names": {"plural": format!("things{number}"), "kind": format!("Thing{number}")},
            "versions": [{
                "name": "v1",
                "served": true,
                "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}},
            }],
        },
    })
}

fn name(number: usize) -> String {
    format!("things{number}.{}", group(number))
}

/// The API server's work for a new CRD grows with the size of its group.
fn group(number: usize) -> String {
    format!("group{}.example.com", number / 30)
}

/// Lists each resource, for which the API server asks etcd on that resource's own connection.
fn assert_all_are_served(fixture: &Fixture) {
    let all: Vec<String> = (0..CRDS).map(name).collect();
    let list = ["get", &all.join(","), "--request-timeout=20s"];
    fixture.until("all resources are listed", LIMIT, || fixture.bed.kubectl(&list).is_ok());
    let connections = fixture.relay_metric("connections");
    assert!(connections >= CRDS as f64, "the relay has {connections} connections");
}
