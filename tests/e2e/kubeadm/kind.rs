//! Plays what kind does when a node's container restarts with another address. kind itself does not
//! run.

use std::process::Command;

use etcd_operator_bed::layout::Node;

use crate::support::Fixture;
use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;

/// The files in which kind replaces the address. None is the operator's.
const REWRITTEN: [&str; 9] = [
    "etc/kubernetes/manifests/etcd.yaml",
    "etc/kubernetes/manifests/kube-apiserver.yaml",
    "etc/kubernetes/manifests/kube-controller-manager.yaml",
    "etc/kubernetes/manifests/kube-scheduler.yaml",
    "etc/kubernetes/controller-manager.conf",
    "etc/kubernetes/scheduler.conf",
    "etc/kubernetes/kubelet.conf",
    "etc/kubernetes/kubeadm.yaml",
    "var/lib/kubelet/kubeadm-flags.env",
];

#[test]
#[ignore = "needs a test bed"]
fn a_node_comes_back_with_another_address() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];
    create_marker(&fixture, "before");

    fixture.bed.power_cut(std::slice::from_ref(node)).unwrap();
    let address = Node { address: node.address + 100, ..node.clone() }.ip();
    let mut sed = Command::new("sed");
    sed.args(["-i", &format!(r"s/\b{}\b/{address}/g", node.ip())]);
    sed.args(REWRITTEN.map(|file| fixture.bed.layout.disk(node, file)));
    assert!(sed.status().unwrap().success());
    // kind renews the API server's certificate, and none of etcd's.
    for file in ["apiserver.crt", "apiserver.key"] {
        let pki = fixture.bed.layout.disk(node, "etc/kubernetes/pki");
        std::fs::remove_file(pki.join(file)).unwrap();
    }
    let moved = fixture.bed.readdress(node).unwrap();
    assert_eq!(moved.ip(), address);
    let config = "--config=/etc/kubernetes/kubeadm.yaml";
    fixture.run_kubeadm(&moved, &["init", "phase", "certs", "apiserver", config]);

    let server = format!("--server=https://{address}:6443");
    fixture.until("the API serves the same data", LIMIT, || {
        fixture.bed.kubectl(&[&server, "get", "configmap", "before", "-n", "kube-system"]).is_ok()
    });
    assert!(fixture.has_stand_in(&moved));
    fixture.bed.kubectl(&[&server, "create", "configmap", "after"]).unwrap();
}
