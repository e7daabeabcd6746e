//! `adopt --check` names what is wrong with a cluster, and its advice works.

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::node;

use crate::support::on_node::{doctor, occupy_port};
use crate::support::{Fixture, space, text_of};

/// Runs a check that must fail and print these texts.
fn assert_finds(fixture: &Fixture, findings: &[&str]) -> String {
    let output = fixture.adopt_command().arg("--check").output().unwrap();
    let text = text_of(&output);
    println!("{text}");
    assert!(!output.status.success() && !text.contains("Checks passed"), "{text}");
    for finding in findings {
        assert!(text.contains(finding), "{finding}: {text}\n{}", fixture.explain());
    }
    text
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_full_database_a_copy_and_what_a_rehearsal_shows_are_found_before_etcd_is_touched() {
    let fixture = Fixture::kubeadm_customized(1);
    let node = &fixture.bed.options().all()[0];
    let shell = |script: &str| node::exec(node, &["sh", "-ec", script]).unwrap();

    space::fill(&fixture);
    assert_finds(&fixture, &["NOSPACE", "etcd-operator doctor --fix"]);
    assert_eq!(doctor(node, &fixture, &["--fix", "--yes"]).0, 0);

    // The kubelet may restart etcd when a copy comes or goes, which is slow without an API.
    shell("cd /etc/kubernetes/manifests; cp etcd.yaml etcd.yaml.bak");
    fixture.power_cut_and_back();
    assert_finds(&fixture, &["etcd.yaml.bak"]);
    assert!(!fixture.bed.layout.disk(node, "var/lib/etcd-operator/kube-system").exists());
    shell("rm /etc/kubernetes/manifests/etcd.yaml.bak");
    fixture.power_cut_and_back();
    let etcd = faults::find(node, Process::Etcd).unwrap();

    // The API server goes on with the connections that it has. It opens that of a custom resource
    // at the first request.
    fixture.bed.kubectl(&["get", "etcd,etcdmembers,etcdbackups,etcdrestores", "-A"]).unwrap();
    let client = "/etc/kubernetes/ssl/apiserver-etcd-client";
    shell(&format!(
        "for kind in crt key; do cp {client}.$kind /var/lib/saved.$kind; \
         cp /etc/kubernetes/ssl/apiserver-kubelet-client.$kind {client}.$kind; done"
    ));
    let listener = occupy_port(node, 2382);
    assert_finds(&fixture, &["apiserver-etcd-client.crt", "etcd needs 127.0.0.1:2382"]);

    shell(&format!("for kind in crt key; do cp /var/lib/saved.$kind {client}.$kind; done"));
    drop(listener);
    fixture.until_api_servers_are_ready();
    let report = fixture.adopt(&["--check"]);
    assert_eq!(report.matches("Checks passed").count(), 1, "{report}");
    assert_eq!(faults::find(node, Process::Etcd).unwrap(), etcd);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_dead_machine_is_named_with_the_steps() {
    let fixture = Fixture::kubeadm(3);
    fixture.bed.power_cut(&fixture.bed.options().all()[2..]).unwrap();
    fixture.bed.wait_api().unwrap();
    let text = assert_finds(&fixture, &["cp3", "gone for good"]);
    let verdict = text.split_once("etcd-operator adopt:").unwrap().1;
    assert!(!verdict.contains("cp1") && !verdict.contains("cp2"), "{verdict}");
}
