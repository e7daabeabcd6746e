//! A takeover fails for a cause that no check knows, and undoes itself.

use std::process::{Command, Output, Stdio};

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;

use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::status;
use crate::support::on_node::keeper_state;
use crate::support::workload::{RATE, assert_unnoticed};
use crate::support::{Fixture, text_of};

/// The open files that a faulty relay has to spare: its reserve, and enough for the rehearsal and
/// for some of the API server's connections, so that a look at one of those would pass.
const SPARE_FILES: usize = 128 + 30;

/// Runs `adopt` while the relay of `victim` is short of open files.
fn adopt_with_faulty_relay(fixture: &Fixture, victim: &Node) -> Output {
    let mut command = fixture.adopt_command();
    // On a busy machine the estimated pause of a single member exceeds what is allowed by default.
    command.arg("--allow-pause");
    let adopt = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // By then the worker has set its own limit.
    fixture.until("the victim's relay has reached etcd", LIMIT, || {
        status(fixture, "etcdmember", &format!("kube-etcd-{}", victim.name))["relay"]["healthy"]
            == true
    });
    let worker = faults::find(victim, Process::Relay).unwrap()[0];
    let limit = std::fs::read_dir(format!("/proc/{worker}/fd")).unwrap().count() + SPARE_FILES;
    let arguments = [format!("--pid={worker}"), format!("--nofile={limit}:{limit}")];
    assert!(Command::new("prlimit").args(arguments).status().unwrap().success());
    adopt.wait_with_output().unwrap()
}

fn assert_rolled_back(fixture: &Fixture, victim: &Node, adopt: &Output) {
    let text = text_of(adopt);
    println!("{text}");
    assert_eq!(adopt.status.code(), Some(3), "{}", fixture.explain());
    let cause = format!("on {}, the API server was not served through the relay", victim.name);
    assert!(text.contains(&cause) && text.contains("adopt --retry"), "{text}");
    fixture.until_api_servers_are_ready();
    for node in &fixture.bed.options().all() {
        assert!(!fixture.is_held(node) && !fixture.has_stand_in(node), "{}", node.name);
    }
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn one_node_gives_its_member_back_without_an_api_and_waits_for_the_administrator() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    let manifests = fixture.manifests();
    create_marker(&fixture, "before");

    assert_rolled_back(&fixture, node, &adopt_with_faulty_relay(&fixture, node));
    assert_eq!(fixture.manifests(), manifests);
    fixture.assert_has_marker("before");

    // The reboot also ends the fault, which the operator cannot know.
    let request = keeper_state(node, &fixture)["consumed"].clone();
    fixture.power_cut_and_back();
    fixture.wait_for_operator();
    assert_rolled_back(
        &fixture,
        node,
        &fixture.adopt_command().arg("--allow-pause").output().unwrap(),
    );
    assert_eq!(keeper_state(node, &fixture)["consumed"], request);

    fixture.adopt(&["--retry", "--allow-pause"]);
    assert!(fixture.has_stand_in(node) && fixture.is_held(node));

    let manifest = fixture.manifest_path(node);
    std::fs::copy(&manifest, manifest.with_extension("yaml.bak")).unwrap();
    fixture.until("the status names the copy", LIMIT, || {
        let status = status(&fixture, "etcd", "kube-etcd");
        status["reason"] == "AdoptionRefused" && status["message"].to_string().contains("yaml.bak")
    });
}

#[test]
#[ignore = "needs a test bed; soak"]
fn of_three_nodes_none_follows_and_the_other_api_servers_fail_no_request() {
    let fixture = Fixture::kubeadm(3);
    let (nodes, leader) = (fixture.bed.options().all(), fixture.leader());
    let victim = nodes.iter().find(|node| node.name != leader).unwrap();

    let report = fixture.under_workload(Some(victim), RATE, || {
        assert_rolled_back(&fixture, victim, &adopt_with_faulty_relay(&fixture, victim));
    });
    assert_unnoticed("a failed takeover", &report);
    for node in nodes.iter().filter(|node| node.name != victim.name) {
        assert_eq!(keeper_state(node, &fixture)["etcdStarts"], 0, "{}", node.name);
    }

    fixture.release(&[]);
    nodes.iter().for_each(|node| fixture.assert_left_to_kubeadm(node));
}
