//! A small cluster of the last release has the CA's key in its Secret. It is upgraded, gets a new CA,
//! and returns to stock kubeadm. With fewer than three members the API pauses, so no client runs.

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;

use super::page::{Admin, IMAGE, LIMIT, join_command, line_with};
use super::rebuilt::{OLD_IMAGE, load_release};
use super::{ca_key, release};
use crate::support::backups::create_marker;
use crate::support::objects::{NAMESPACE, get, kubectl, wait_ready};

#[test]
#[ignore = "needs a test bed and the last release; core soak"]
fn two_nodes_get_the_key_then_a_new_ca_and_return_to_kubeadm() {
    upgrade_rotate_and_release(2);
}

#[test]
#[ignore = "needs a test bed and the last release; soak"]
fn one_node_gets_the_key_then_a_new_ca_and_returns_to_kubeadm() {
    upgrade_rotate_and_release(1);
}

fn upgrade_rotate_and_release(size: u8) {
    let admin = Admin::with_blank_nodes("", size);
    let fixture = &admin.fixture;
    let nodes = fixture.bed.options().all();
    create_with_last_release(&admin, &nodes);
    create_marker(fixture, "before");

    let etcd_pids =
        || Vec::from_iter(nodes.iter().map(|node| faults::find(node, Process::Etcd).unwrap()));
    let pids_before_upgrade = etcd_pids();
    fixture.bed.load_operator().unwrap();
    admin.run_with_kubectl(&nodes[0], &format!("etcd-operator install --image {IMAGE}"));
    let old_key = ca_key::until_nodes_have_key(&admin, &nodes);
    fixture.wait_for("KeepersCurrent", LIMIT);
    fixture.until("the status asks for a new CA", LIMIT, || {
        let status = "KUBECONFIG=/etc/kubernetes/admin.conf kubectl etcd status";
        let (code, screen) = admin.attempt(&nodes[0], status);
        code == 0 && screen.contains("kubectl etcd rotate-ca")
    });
    assert_eq!(etcd_pids(), pids_before_upgrade, "the upgrade has restarted etcd");

    admin.run_with_kubectl(&nodes[0], "kubectl etcd rotate-ca --yes --allow-pause --timeout 15m");
    assert_ne!(ca_key::until_nodes_have_key(&admin, &nodes), old_key);
    let key_in_secret = get(fixture, "secret", "etcd-ca")["data"]["tls.key"].take();
    assert_eq!(key_in_secret.as_str().unwrap_or_default(), "");
    // The bed's own client of etcd needs a certificate of the new CA.
    fixture.bed.take_credentials_of_boot(&nodes[0]).unwrap();

    admin.status_without_warning(&nodes[0]);
    for node in &nodes {
        admin.run_with_kubectl(node, "etcd-operator release --allow-pause");
    }
    fixture.until_api_servers_are_ready();
    release::assert_stock(&admin, &nodes);
    fixture.assert_has_marker("before");
}

fn create_with_last_release(admin: &Admin, nodes: &[Node]) {
    let fixture = &admin.fixture;
    let first_node = &nodes[0];
    nodes.iter().for_each(|node| load_release(admin, node));
    let initialized = admin.boot_and_init(first_node);
    let pivoted =
        admin.run(first_node, &format!("etcd-operator pivot --image {OLD_IMAGE} --size 1"));
    let commands = [line_with(&pivoted, "etcd-operator boot --join"), join_command(&initialized)];
    nodes[1..].iter().for_each(|node| admin.join(node, &commands));
    let replicas = format!("--replicas={}", nodes.len());
    kubectl(fixture, &["scale", "etcd/kube-etcd", "-n", NAMESPACE, &replicas]);
    wait_ready(fixture, "kube-etcd", nodes.len().try_into().unwrap(), LIMIT);
}
