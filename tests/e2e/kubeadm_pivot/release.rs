//! A cluster of `boot` returns to stock kubeadm, by the commands of `docs/release.md`.

use std::time::{Duration, Instant};

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::node;
use serde_json::Value;

use super::page::{Admin, LIMIT};
use crate::support::backups::create_marker;
use crate::support::objects::get;
use crate::support::on_node::OPERATOR;
use crate::support::runbook::Runbook;
use crate::support::{Fixture, KillOnDrop};

const MANIFESTS: &str = "etc/kubernetes/manifests";

/// Releases these nodes, which are the whole control plane. No request to another node's API server
/// may fail, and each API server restarts once.
pub fn release(admin: &Admin, nodes: &[Node]) {
    let fixture = &admin.fixture;
    let members = member_ids(fixture, &nodes[0]);
    let api_servers = |nodes: &[Node]| {
        Vec::from_iter(nodes.iter().map(|node| faults::find(node, Process::KubeApiserver).unwrap()))
    };
    check(admin, nodes);
    for node in nodes {
        let others = Vec::from_iter(nodes.iter().filter(|other| *other != node).cloned());
        let before = api_servers(&others);
        admin.unnoticed(&format!("the release of {}", node.name), &others, || {
            admin.run_with_kubectl(node, &command(fixture, "Release the nodes"));
        });
        assert_eq!(api_servers(&others), before, "another API server has restarted");
    }
    for node in nodes {
        let pod = get(fixture, "pod", &format!("kube-apiserver-{}", node.name));
        assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0, "{}", node.name);
    }
    assert_eq!(member_ids(fixture, &nodes[0]), members);
    assert_stock(admin, nodes);
}

fn command(fixture: &Fixture, heading: &str) -> String {
    Runbook::of_manual(fixture, "release.md").section(heading).script()
}

/// Runs the page's check on each node, which must change nothing.
fn check(admin: &Admin, nodes: &[Node]) {
    let fixture = &admin.fixture;
    admin.status_without_warning(&nodes[0]);
    for node in nodes {
        let state = || {
            let files = [MANIFESTS, "var/lib/etcd", "etc/kubernetes/pki"]
                .map(|dir| fixture.files(node, dir));
            (files, fixture.cluster()["spec"].clone())
        };
        let before = state();
        admin.run_with_kubectl(node, &command(fixture, "Check each node"));
        assert_eq!(state(), before);
    }
}

fn member_ids(fixture: &Fixture, node: &Node) -> Vec<u64> {
    let list = fixture.bed.etcdctl(&node.url(2379), &["member", "list", "-w", "json"]).unwrap();
    let list: Value = serde_json::from_str(&list).unwrap();
    let members = list["members"].as_array().unwrap().iter();
    let mut ids = Vec::from_iter(members.map(|member| member["ID"].as_u64().unwrap()));
    ids.sort_unstable();
    ids
}

/// Nothing of the operator's runs, and only its backups are left.
pub fn assert_stock(admin: &Admin, nodes: &[Node]) {
    let fixture = &admin.fixture;
    assert_eq!(fixture.members(), Vec::from_iter(nodes.iter().map(|node| node.name.clone())));
    for node in nodes {
        fixture.assert_left_to_kubeadm(node);
        assert!(!fixture.bed.layout.disk(node, "var/lib/etcd/member").is_symlink());
        let left = fixture.files(node, OPERATOR);
        assert!(left.iter().all(|name| name == "backups" || name == "snapshots"), "{left:?}");
        assert_eq!(admin.run(node, "find /etc/kubernetes/pki -path '*etcd-operator*' -type f"), "");
        assert!(
            !read(fixture, node, &format!("{MANIFESTS}/kube-apiserver.yaml"))
                .contains("etcd-operator")
        );
        assert!(
            read(fixture, node, &format!("{MANIFESTS}/etcd.yaml"))
                .contains("--quota-backend-bytes=8589934592")
        );
    }
    let kinds = "secrets,configmaps,deployments,daemonsets,poddisruptionbudgets,clusterrolebindings,\
        validatingadmissionpolicies";
    let objects =
        fixture.bed.kubectl(&["get", kinds, "--all-namespaces", "--output=name"]).unwrap();
    assert_eq!(Vec::from_iter(objects.lines().filter(|name| name.contains("etcd"))), [""; 0]);
    let config = get(fixture, "configmap", "kubeadm-config")["data"].to_string();
    assert!(config.contains("imageTag: v3.") && !config.contains("external"), "{config}");
}

fn read(fixture: &Fixture, node: &Node, path: &str) -> String {
    std::fs::read_to_string(fixture.bed.layout.disk(node, path)).unwrap_or_default()
}

/// Whether a node's release has come to a step.
type Step = (&'static str, fn(&Fixture, &Node) -> bool);

fn has_manifest(fixture: &Fixture, node: &Node, name: &str) -> bool {
    fixture.bed.layout.disk(node, MANIFESTS).join(name).exists()
}

/// The steps at which the power is cut, for each node.
const CUTS: [&[Step]; 3] = [
    &[
        ("both-pods", |fixture, node| has_manifest(fixture, node, "etcd.yaml")),
        ("data-moved", |fixture, node| !has_manifest(fixture, node, "etcd-kube-etcd.yaml")),
    ],
    &[
        ("keeper-stopped", |fixture, node| {
            read(fixture, node, &format!("{OPERATOR}/order.json")).contains("\"Stop\"")
        }),
        ("api-server-edited", |fixture, node| {
            read(fixture, node, &format!("{MANIFESTS}/kube-apiserver.yaml"))
                .contains("apiserver-etcd-client")
        }),
    ],
    &[
        ("relay-removed", |fixture, node| {
            !has_manifest(fixture, node, "relay-etcd-kube-etcd.yaml")
        }),
        ("node-cleaned", |fixture, node| {
            !fixture.bed.layout.disk(node, OPERATOR).join("relay.json").exists()
        }),
    ],
];

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_power_is_cut_in_each_step_of_the_release() {
    let admin = Admin::with_blank_nodes("", 3);
    let (fixture, nodes) = (&admin.fixture, admin.fixture.bed.options().all());
    admin.join_others(&admin.create_first_node(&nodes[0]));
    let members = member_ids(fixture, &nodes[0]);
    check(&admin, &nodes);

    let script = format!(
        "export KUBECONFIG=/etc/kubernetes/admin.conf\n{}",
        command(fixture, "Release the nodes")
    );
    for (node, steps) in nodes.iter().zip(CUTS) {
        for step in steps {
            create_marker(fixture, step.0);
            cut_power_at(fixture, node, &script, *step);
            fixture.assert_has_marker(step.0);
            if *node == nodes[0] {
                let (code, output) = admin.attempt(&nodes[1], &script);
                assert!(
                    code == 6 && output.contains("the release of cp1 has not finished"),
                    "{output}"
                );
            }
        }
        admin.run(node, &script);
    }
    assert_eq!(member_ids(fixture, &nodes[0]), members);
    assert_stock(&admin, &nodes);

    let upgrade_node = admin.commands("Upgrade").remove(1);
    admin.run(&nodes[1], &format!("kubeadm certs renew all\n{upgrade_node}"));
    fixture.until_api_servers_are_ready();
    assert_eq!(member_ids(fixture, &nodes[1]), members);
    let _ = fixture.agreed_cluster();
    CUTS.concat().iter().for_each(|(name, _)| fixture.assert_has_marker(name));
}

/// Runs the command until the step, cuts the power of all nodes, and waits until all serve again.
fn cut_power_at(fixture: &Fixture, node: &Node, script: &str, (name, is_reached): Step) {
    let mut bash = node::shell(node).unwrap();
    let mut command = KillOnDrop(bash.args(["-euc", script]).spawn().unwrap());
    let started = Instant::now();
    while !is_reached(fixture, node) {
        let has_failed = command.0.try_wait().unwrap().is_some_and(|status| !status.success());
        assert!(
            !has_failed && started.elapsed() < LIMIT,
            "{name} was not reached; {}",
            fixture.explain()
        );
        std::thread::sleep(Duration::from_millis(2));
    }
    fixture.power_cut_and_back();
    fixture.until_api_servers_are_ready();
    println!("== all nodes serve after the power cut at the step {name} of {}", node.name);
}
