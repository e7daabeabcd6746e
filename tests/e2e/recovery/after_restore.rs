//! Two disasters in a row, under default settings. A cluster of three is restored to a moment at
//! which it had one member. It then loses two nodes, and the database on the third is damaged.
//! `etcd-operator recover`, without arguments, brings back every write that the third had.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::process::Stdio;
use std::slice::from_ref;
use std::time::Duration;

use etcd_operator_bed::layout::{BOOT_API_PORT, Node};
use etcd_operator_bed::node;
use etcd_operator_etcd::client::CALL_TIMEOUT;
use etcd_operator_etcd::db::Db;
use serde_json::{Value, json};

use crate::support::backups::{assert_has_backup, create_marker, until_nodes_record_changes};
use crate::support::objects::{NAMESPACE, get, kubectl, object, status, wait_ready};
use crate::support::on_node::{OPERATOR, until_keeper_has_started};
use crate::support::{Fixture, space, text_of};

const LIMIT: Duration = Duration::from_secs(600);
const WRITES: usize = 20;
/// The size of a page in a database that was restored.
const PAGE: usize = 4096;

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn recover_loses_no_write_after_a_restore_two_lost_nodes_and_a_damaged_database() {
    let fixture = Fixture::relayed(3);
    let nodes = fixture.bed.options().all();
    // The first node has the only API server.
    let (survivor, lost) = nodes.split_first().unwrap();
    fixture.pivot(1);
    until_nodes_record_changes(&fixture, 1);
    create_marker(&fixture, "before-the-backup");
    let moment = space::revision(&fixture);
    create_marker(&fixture, "after-the-backup");

    change_the_operator(&fixture);
    let setup = operator_setup(&fixture);
    restore(&fixture, moment);
    assert_eq!(operator_setup(&fixture), setup);

    until_nodes_record_changes(&fixture, 2);
    let written = write(&fixture, survivor);
    fixture.bed.power_cut(&nodes).unwrap();
    damage_database(&fixture, survivor);
    fixture.bed.start(from_ref(survivor)).unwrap();
    until_keeper_has_started(survivor, &fixture);

    recover(survivor);
    assert_eq!(config_maps(&fixture, survivor), written);

    fixture.bed.start(lost).unwrap();
    until_three_members(&fixture, 3);
    let agreed = format!("{:016x}", fixture.agreed_cluster());
    assert_eq!(fixture.cluster()["status"]["clusterID"], agreed);
    assert_eq!(config_maps(&fixture, survivor), written);
    assert_has_backup(&fixture);
}

/// Changes the size, the EtcdBackups and, as an upgrade does, the controller's pods.
fn change_the_operator(fixture: &Fixture) {
    kubectl(fixture, &["rollout", "restart", "deploy/etcd-operator-controller", "-n", NAMESPACE]);
    fixture.wait_for_operator();
    fixture.scale(3, LIMIT);
    let spec = json!({"clusterName": "kube-etcd", "suspend": true});
    fixture.bed.apply(&object("EtcdBackup", "later", &spec)).unwrap();
}

fn operator_setup(fixture: &Fixture) -> Value {
    let selector = "--selector=app.kubernetes.io/component in (controller,agent)";
    let uids = "--output=jsonpath={.items[*].metadata.uid}";
    json!({
        "cluster": fixture.cluster()["spec"],
        "backups": kubectl(fixture, &["get", "etcdbackups", "-n", NAMESPACE, uids]),
        "controller": get(fixture, "deployment", "etcd-operator-controller")["spec"],
        "pods": kubectl(fixture, &["get", "pods", "-n", NAMESPACE, selector, uids]),
    })
}

fn restore(fixture: &Fixture, revision: i64) {
    fixture.plugin(
        &["restore", "default", "--to", &revision.to_string(), "--may-lose-writes"],
        0,
        &["is restored"],
    );
    assert_eq!(fixture.cluster()["spec"]["size"], 3, "the size went back with the backup");
    until_three_members(fixture, 2);
    assert_has_backup(fixture);
    let phases = "--output=jsonpath={.items[*].status.phase}";
    assert_eq!(
        kubectl(fixture, &["get", "etcdrestores", "-n", NAMESPACE, phases]).trim(),
        "Succeeded"
    );
}

fn until_three_members(fixture: &Fixture, lineage: i64) {
    fixture.until(&format!("lineage {lineage} has three members"), LIMIT, || {
        let status = status(fixture, "etcd", "kube-etcd");
        let started = || fixture.members().iter().filter(|name| !name.is_empty()).count();
        status["lineage"] == lineage && status["size"] == 3 && started() == 3
    });
    wait_ready(fixture, "kube-etcd", 3, LIMIT);
}

/// Creates ConfigMaps, and returns them once the survivor's member has them all.
fn write(fixture: &Fixture, survivor: &Node) -> String {
    for number in 0..WRITES {
        let data = format!("--from-literal=number={number}");
        kubectl(fixture, &["create", "configmap", &format!("written-{number}"), &data]);
    }
    let written = config_maps(fixture, survivor);
    assert_eq!(written.matches("written-").count(), WRITES, "{written}");
    // A member answers a linearizable read only after it has applied all earlier writes.
    fixture.call_etcd(&survivor.url(2379), async |etcd| etcd.revision(CALL_TIMEOUT).await.unwrap());
    written
}

/// Asks the node's own API server, because the load balancer notices its return only later.
fn config_maps(fixture: &Fixture, node: &Node) -> String {
    let server = format!("--server={}", node.url(BOOT_API_PORT));
    let columns = "--output=custom-columns=NAME:.metadata.name,UID:.metadata.uid,DATA:.data.number";
    kubectl(fixture, &["get", "configmaps", &server, columns])
}

/// Zeroes each page that has the key of the first marker. The member's log begins after that write,
/// so only a backup has the marker then, and only the log is sure to have the last writes.
fn damage_database(fixture: &Fixture, node: &Node) {
    let data = fixture.bed.layout.disk(node, "var/lib/etcd/kube-system/kube-etcd");
    let path = data.join(format!("{}-1/member/snap/db", node.name));
    let content = std::fs::read(&path).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    let key = b"/configmaps/kube-system/before-the-backup";
    for (offset, bytes) in content.windows(key.len()).enumerate() {
        if bytes == key {
            file.write_all_at(&[0; PAGE], (offset / PAGE * PAGE) as u64).unwrap();
        }
    }
    file.sync_all().unwrap();
    assert!(Db::open(&path).unwrap().verify().is_err(), "the database is still intact");
}

/// Runs the command as an administrator does, and answers its question.
fn recover(node: &Node) {
    let mut command = node::inside(node).unwrap();
    command.arg(format!("/{OPERATOR}/bin/keeper")).arg("recover");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = command.spawn().unwrap();
    running.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let output = running.wait_with_output().unwrap();
    let text = text_of(&output);
    println!("--- {}: recover\n{text}", node.name);
    assert!(output.status.success() && text.contains("The API server on this node serves"));
}
