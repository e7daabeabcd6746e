//! The only node restarts with another address, as with kind or DHCP. kind itself does not run.

use etcd_operator_bed::faults::{self, Process};

use crate::support::Fixture;
use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, kubectl};
use crate::support::on_node::doctor;
use crate::support::runbook::Runbook;

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_node_comes_back_with_another_address() {
    let mut fixture = Fixture::adopted(1);
    let old = fixture.bed.options().node("cp1").unwrap();
    create_marker(&fixture, "before");

    // kind rewrites etcd.yaml, and renews none of etcd's certificates.
    fixture.bed.power_cut(std::slice::from_ref(&old)).unwrap();
    let manifest = "etc/kubernetes/manifests/etcd.yaml";
    fixture.bed.replace_word(&old, manifest, &old.ip(), &old.readdressed().ip()).unwrap();
    let moved = fixture.restart_with_another_address(&old);
    fixture.assert_has_marker("before");
    fixture.until_status(3, &["AddressChanged", &moved.url(2380)]);
    let (_, report) = doctor(&moved, &fixture, &[]);
    assert!(report.contains("addresses-changed.md") && !report.contains("handles"), "{report}");

    // This comes before `undelete`, which starts a second API server.
    let api_server = faults::find(&moved, Process::KubeApiserver).unwrap();
    fixture.until_backup_goes_on(&moved, "after");
    fixture.plugin(&["backup"], 0, &[]);
    kubectl(&fixture, &["delete", "configmap/after", "-n", NAMESPACE]);
    fixture.plugin(&["undelete", "configmap/after", "-n", NAMESPACE, "--yes"], 0, &[]);

    // The kubelet would restart an API server whose relay does not accept kubeadm's etcd.
    fixture.release(&[]);
    assert_eq!(faults::find(&moved, Process::KubeApiserver).unwrap(), api_server);
    fixture.assert_left_to_kubeadm(&moved);
    fixture.assert_has_marker("after");
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_runbook_moves_the_only_member_to_its_nodes_new_address() {
    let mut fixture = Fixture::adopted(1);
    let old = fixture.bed.options().node("cp1").unwrap();
    let moved = fixture.restart_with_another_address(&old);
    fixture.until_status(3, &["AddressChanged", "addresses-changed.md"]);
    fixture.until_backup_goes_on(&moved, "on-loopback");

    let runbook = Runbook::page(&fixture, "addresses-changed.md").section("One adopted member");
    let config = "/etc/kubernetes/kubeadm.yaml";
    runbook
        .run_all(&moved, &[("OLD", &old.ip()), ("NEW", &moved.ip()), ("CONFIG", config)])
        .unwrap();
    fixture.until_listed_at(&moved);
    fixture.until_adopted(1, LIMIT);
    fixture.until_status(0, &[]);
    fixture.assert_has_marker("on-loopback");
    fixture.until_backup_goes_on(&moved, "moved");
}
