//! `kubeadm join`, `reset` and `certs renew` work on an adopted cluster as on any other.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;

use crate::support::Fixture;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::kubectl;

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_node_that_is_reset_gets_no_member_and_is_adopted_after_it_has_joined_again() {
    let fixture = Fixture::adopted(3);
    let node = &fixture.bed.options().all()[2];
    let scale = ["scale", "etcd/kube-etcd", "-n", "kube-system", "--replicas=1"];
    let refusal = fixture.bed.kubectl(&scale).unwrap_err().to_string();
    assert!(refusal.contains("kubeadm join") && refusal.contains("kubeadm reset"), "{refusal}");

    // The kubelet, and with it the agent and the keeper, run until the next phase.
    fixture.run_kubeadm(node, &["reset", "phase", "remove-etcd-member"]);
    fixture.until("the size follows", LIMIT, || fixture.cluster()["spec"]["size"] == 2);
    for _ in 0..15 {
        assert_eq!(fixture.members(), ["cp1", "cp2"]);
        assert_eq!(fixture.files(node, "var/lib/etcd"), [""; 0]);
        std::thread::sleep(Duration::from_secs(2));
    }
    fixture.run_kubeadm(node, &["reset", "--force"]);
    kubectl(&fixture, &["delete", "node", &node.name]);

    fixture.bed.kubeadm_join(node).unwrap();
    assert_eq!(fixture.members(), ["cp1", "cp2", "cp3"]);
    let joined = fixture.untouched();
    fixture.until("the new member is adopted", LIMIT, || fixture.has_stand_in(node));
    fixture.until_adopted(3, LIMIT);
    assert_eq!(fixture.untouched().members, joined.members);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_new_cluster_at_the_same_address_uses_nothing_of_the_old_one() {
    let fixture = Fixture::adopted(1);
    let node = &fixture.bed.options().all()[0];
    let old = fixture.agreed_cluster();

    fixture.run_kubeadm(node, &["reset", "--force"]);
    fixture.bed.kubeadm_init(node).unwrap();
    assert_eq!(fixture.agreed_cluster(), old, "etcd derives its IDs from the address");

    fixture.bed.wait_nodes_ready(std::slice::from_ref(node), None).unwrap();
    fixture.adopt(&[]);
    renew_certificates(&fixture, node);
}

fn renew_certificates(fixture: &Fixture, node: &Node) {
    let processes = || [Process::Etcd, Process::Relay].map(|it| faults::find(node, it).unwrap());
    let serial = |source: &str| {
        let script = format!("cd /etc/kubernetes/pki/etcd; {source} | openssl x509 -noout -serial");
        node::exec(node, &["sh", "-c", &script]).unwrap_or_default()
    };
    let served = |host: &str| {
        serial(&format!(
            "openssl s_client -connect {host}:2379 -cert peer.crt -key peer.key </dev/null"
        ))
    };
    let (before, old) = (processes(), serial("cat server.crt"));

    fixture.run_kubeadm(node, &["certs", "renew", "all"]);

    let new = serial("cat server.crt");
    assert_ne!(new, old);
    fixture.until("the relay and the member serve the new certificate", LIMIT, || {
        served("127.0.0.1") == new && served(&node.ip()) == new
    });
    assert_eq!(processes(), before);
}
