//! A cluster that an earlier release adopted is upgraded to today's operator, and released.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::{API_PORT, OPERATOR_IMAGE};
use etcd_operator_etcd::snapshot::hex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::rebuild::encrypted_cluster;
use crate::support::Fixture;
use crate::support::backups::{KEY_FILE, RECIPIENT, create_marker, until_nodes_record};
use crate::support::objects::{NAMESPACE, get, kubectl, status};
use crate::support::on_node::OPERATOR;
use crate::support::workload::{RATE, assert_unnoticed};

const LIMIT: Duration = Duration::from_secs(900);
/// An API server has a connection to etcd for each, so these exceed the soft limit on open files.
const CRDS: usize = 1200;

#[test]
#[ignore = "needs a test bed and release 0.2.0; soak"]
fn the_release_ignores_the_files_of_format_3() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    for (fixture, backups) in [("continuous", 1), ("encrypted", 0)] {
        let script = format!(
            "\"$(tests/tools.sh release 4129e36)/etcd-operator\" snapshot list -o json tests/fixtures/format-3/{fixture}"
        );
        let mut command = std::process::Command::new("sh");
        let output = command.args(["-c", &script]).current_dir(root).output().unwrap();
        let listed: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((listed.len(), &*String::from_utf8_lossy(&output.stderr)), (backups, ""));
    }
}

#[test]
#[ignore = "needs a test bed and release 0.2.0; soak"]
fn an_upgrade_fails_no_request_and_restarts_no_etcd_and_the_release_follows() {
    let fixture = Fixture::kubeadm(3);
    let manifests = fixture.manifests();
    adopt_with_the_release(&fixture, "4129e36", &[]);
    upgrade(&fixture, || install_today(&fixture));
    assert!(get(&fixture, "etcdbackup", "default").is_null(), "the upgrade has created a backup");

    assert_unnoticed("release", &fixture.under_workload(None, RATE, || fixture.release(&[])));
    assert_eq!(fixture.manifests(), manifests);
    fixture.bed.options().all().iter().for_each(|node| fixture.assert_left_to_kubeadm(node));
}

#[test]
#[ignore = "needs a test bed and release 0.3.0; soak"]
fn an_upgrade_from_0_3_0_keeps_the_history_and_creates_no_backup() {
    let fixture = Fixture::kubeadm(1);
    adopt_with_the_release(&fixture, "50cd836", &[]);
    upgrade_and_undelete(&fixture, &[]);
    assert!(fixture.cluster()["status"]["defaultBackup"].is_null());
    kubectl(&fixture, &["delete", "etcdbackup/default", "-n", NAMESPACE]);
    fixture.patch_spec(&json!({"defaultBackup": true}));
    fixture.until("one is created on request", LIMIT, || {
        get(&fixture, "etcdbackup", "default").is_object()
    });
}

#[test]
#[ignore = "needs a test bed and release 0.4.0; soak"]
fn an_upgrade_from_0_4_0_keeps_the_history() {
    let fixture = Fixture::kubeadm(1);
    adopt_with_the_release(&fixture, "6742636", &[]);
    upgrade_and_undelete(&fixture, &[]);
}

#[test]
#[ignore = "needs a test bed and release 0.5.0; soak"]
fn an_upgrade_from_0_5_0_keeps_the_history_and_goes_on_saving_the_keys() {
    upgrade_with_saved_keys("c5ec0877");
}

#[test]
#[ignore = "needs a test bed and release 0.6.0; core soak"]
fn an_upgrade_from_0_6_0_keeps_the_history_and_goes_on_saving_the_keys() {
    upgrade_with_saved_keys("4ae38bfd");
}

/// Adopts with a release that saves the control plane's keys, upgrades, and changes a key.
fn upgrade_with_saved_keys(commit: &str) {
    let fixture = Fixture::kubeadm_with(&encrypted_cluster(1));
    adopt_with_the_release(&fixture, commit, &["--backup-keys", "--recipient", RECIPIENT]);
    let node = fixture.bed.options().all().remove(0);
    let on_node = |path: &str| fixture.bed.layout.disk(&node, path);
    let reader_manifest = on_node("etc/kubernetes/manifests/keys-etcd-kube-etcd.yaml");
    let released_reader = std::fs::read(&reader_manifest).unwrap();
    let saved_keys = || status(&fixture, "etcdbackup", "default")["keys"].take();
    fixture.until("the release has saved the keys", LIMIT, || saved_keys()["current"] == true);
    let released_keys = saved_keys();

    upgrade_and_undelete(&fixture, &["--identity", KEY_FILE]);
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
fn upgrade_and_undelete(fixture: &Fixture, undelete_flags: &[&str]) {
    fixture.until("the release records", LIMIT, || {
        status(fixture, "etcdbackup", "default")["recordings"][0]["windows"].is_array()
    });
    create_marker(fixture, "lost");
    kubectl(fixture, &["delete", "configmap/lost", "-n", NAMESPACE]);
    until_nodes_record(fixture, 1);
    upgrade(fixture, || install_today(fixture));

    let undelete = ["undelete", "configmap/lost", "-n", NAMESPACE, "--yes"];
    fixture.plugin(&[&undelete, undelete_flags].concat(), 0, &[]);
    fixture.assert_has_marker("lost");
}

/// An upgrade replaces only a relay's worker, so this one keeps the release's supervisor, and the
/// limits that it was started with.
#[test]
#[ignore = "needs a test bed and release 0.2.0; soak"]
fn an_api_server_with_1200_crds_is_served_through_a_relay_and_its_upgrade() {
    let fixture = Fixture::kubeadm(1);
    adopt_with_the_release(&fixture, "4129e36", &[]);
    // The bed must not hide the limit, which that release does not raise.
    let worker = faults::find(&fixture.bed.options().all()[0], Process::Relay).unwrap()[0];
    let limits = std::fs::read_to_string(format!("/proc/{worker}/limits")).unwrap();
    let open_files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    assert_eq!(open_files.unwrap().split_whitespace().next(), Some("1024"));
    upgrade(&fixture, || install_today(&fixture));

    create_crds(&fixture);
    assert_all_are_served(&fixture);

    fixture.bed.load_another_build().unwrap();
    upgrade(&fixture, || {});
    assert_all_are_served(&fixture);
}

fn adopt_with_the_release(fixture: &Fixture, commit: &str, flags: &[&str]) {
    fixture.bed.load_release(commit).unwrap();
    fixture.adopt(&[&["--allow-pause"], flags].concat());
    // Importing an image would delay the requests of a workload.
    fixture.bed.load_operator().unwrap();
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
