//! A pivot with an installer other than kubeadm: from the package, with default settings, and by the
//! commands of `docs/installers.md`.

use std::time::Duration;

use etcd_operator_bed::layout::{API_PORT, Node};
use etcd_operator_bed::{bootkube, node};

use crate::support::Fixture;
use crate::support::backups::{assert_has_backup, restore_to_marker, until_nodes_record_changes};
use crate::support::objects::{NAMESPACE, get, kubectl};
use crate::support::runbook::Runbook;
use crate::support::user::{IMAGE, User};
use crate::support::workload::{ADAPTIVE, assert_unnoticed, under_workload_on};

const LIMIT: Duration = Duration::from_secs(900);

#[test]
#[ignore = "needs a test bed; long"]
fn a_cluster_is_handed_over_scales_and_restores_three_members() {
    let mut user = User::with_release_files();
    let nodes = user.fixture.bed.options().all();
    // The bed has done this for cp1, and the operator will do it for cp3.
    install_relay(&user, &nodes[1]);
    user.run(&script(&user.fixture, "Install the operator"));
    pivot(&user);
    hand_over(&mut user.fixture, &nodes);

    let fixture = &user.fixture;
    unnoticed(fixture, "scale to 3", || drop(user.run(&script(fixture, "Scale"))));
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.until_service_lists(&["cp1-1", "cp2-1", "cp3-1"]);
    until_nodes_record_changes(fixture, 2);
    restore_to_marker(fixture, 3, |commands| drop(user.run(commands)));

    kubectl(fixture, &["delete", "etcdbackup/default", "-n", NAMESPACE]);
    unnoticed(fixture, "scale to 1", || fixture.scale(1, LIMIT));
    assert_has_backup(fixture);
    assert!(get(fixture, "etcdbackup", "default").is_null(), "the deleted backup is back");
}

/// The commands of a section of the page, with the bed's addresses and images.
fn script(fixture: &Fixture, heading: &str) -> String {
    Runbook::of_manual(fixture, "installers.md")
        .section(heading)
        .script()
        .replace("https://10.0.0.1:12379", &fixture.boot_endpoint())
        .replace(concat!("localhost/etcd-operator:v", env!("CARGO_PKG_VERSION")), IMAGE)
        .replace("registry.k8s.io/etcd", "etcd.test/etcd")
        .replace("3.6.18", fixture.bed.options().etcd_version())
}

fn unnoticed(fixture: &Fixture, what: &str, act: impl FnOnce()) {
    assert_unnoticed(what, &fixture.under_workload(None, ADAPTIVE, act));
}

fn install_relay(user: &User, on: &Node) {
    const FOLDER: &str = "var/lib/installer";
    let folder = user.fixture.bed.layout.disk(on, FOLDER);
    std::fs::create_dir(&folder).unwrap();
    user.run(&format!("cp etcd-operator etcd-ca.* '{}'", folder.display()));
    let commands = script(&user.fixture, "Install the relay");
    node::exec(on, &["bash", "-ec", &format!("cd /{FOLDER}; PATH=$PWD; {commands}")]).unwrap();
}

fn pivot(user: &User) {
    let fixture = &user.fixture;
    fixture.bed.apply(&bootkube::etcd_service()).unwrap();
    unnoticed(fixture, "pivot", || drop(user.run(&script(fixture, "Request the pivot"))));
    // bootkube waits for these two.
    assert_eq!(fixture.cluster()["status"]["phase"], "Running");
    fixture.until_service_lists(&["cp1-1"]);
    assert!(get(fixture, "etcdbackup", "default")["spec"]["continuous"].is_object());
}

/// The client uses the temporary API server until the permanent ones serve, and then those.
fn hand_over(fixture: &mut Fixture, nodes: &[Node]) {
    let start = || fixture.bed.start_permanent_control_plane(&[]).unwrap();
    unnoticed(fixture, "start of the permanent control plane", start);
    let servers = Vec::from_iter(nodes.iter().map(|node| node.url(API_PORT)));
    let kubeconfig = fixture.bed.layout.kubeconfig();
    let finish = || fixture.bed.finish_handover().unwrap();
    assert_unnoticed("handover", &under_workload_on(&kubeconfig, &servers, ADAPTIVE, finish));
}
