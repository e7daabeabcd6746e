//! All nodes lose their power, or the agents die, at each step of an adoption and of a release.

use std::time::{Duration, Instant};

use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;

use crate::support::backups::create_marker;
use crate::support::kubeadm::LIMIT;
use crate::support::objects::NAMESPACE;
use crate::support::on_node::{keeper_state, recover};
use crate::support::{Fixture, KillOnDrop};

const AGENTS: &str = "app.kubernetes.io/component=agent";

/// Whether a step has been reached on a node.
type Step = (&'static str, fn(&Fixture, &Node) -> bool);

const ADOPTION: [Step; 4] = [
    ("seated", |fixture, node| keeper_state(node, fixture)["reason"] == "StoodAside"),
    ("taking-over", |fixture, node| keeper_state(node, fixture)["reason"] == "Adopting"),
    ("uncovered", |fixture, node| keeper_state(node, fixture)["kubeadm"]["isServing"] == true),
    ("covered", Fixture::has_stand_in),
];
const RELEASE: [Step; 2] = [
    ("swapped-back", |fixture, node| !fixture.has_stand_in(node)),
    ("uninstalling", |fixture, node| fixture.files(node, "etc/kubernetes/manifests").len() < 6),
];

/// Polls more often than [`Fixture::until`], because some steps last less than a second.
fn until_reached(fixture: &Fixture, (name, is_reached): Step) {
    let started = Instant::now();
    while !fixture.bed.options().all().iter().any(|node| is_reached(fixture, node)) {
        assert!(started.elapsed() < LIMIT, "{name} was not reached; {}", fixture.explain());
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn cut_power(fixture: &Fixture) {
    fixture.power_cut_and_back();
}

fn kill_agents(fixture: &Fixture) {
    for node in &fixture.bed.options().all() {
        // The agent may still be down after the step before, and is gone at the end of a release.
        fixture.until("the agent is killed", LIMIT, || {
            faults::signal(node, Process::Agent, Signal::Kill).is_ok()
                || fixture.files(node, "etc/kubernetes/manifests").len() == 4
        });
    }
    // A new pod has no restart backoff, which would add up to minutes.
    let delete = ["delete", "pods", "-n", NAMESPACE, "--selector", AGENTS, "--wait=false"];
    fixture.until("the agents' pods are deleted", LIMIT, || fixture.bed.kubectl(&delete).is_ok());
}

fn fail_at(fixture: &Fixture, steps: &[Step], fault: fn(&Fixture)) {
    for &(name, is_reached) in steps {
        until_reached(fixture, (name, is_reached));
        fault(fixture);
        fixture.until_api_servers_are_ready();
        fixture.assert_has_marker("before");
        println!("== the same data serves after the fault at the step {name}");
    }
}

fn adopt_and_release_with(nodes: u8, fault: fn(&Fixture)) {
    let fixture = Fixture::kubeadm(nodes);
    let (manifests, members) = (fixture.manifests(), fixture.members());
    create_marker(&fixture, "before");

    let command = KillOnDrop(fixture.adopt_command().spawn().unwrap());
    fail_at(&fixture, &ADOPTION, fault);
    drop(command);
    fixture.adopt(&[]);

    let command = KillOnDrop(fixture.operator_command(&["release"]).spawn().unwrap());
    fail_at(&fixture, &RELEASE, fault);
    drop(command);
    fixture.release(&[]);

    assert_eq!((fixture.manifests(), fixture.members()), (manifests, members));
    let _ = fixture.agreed_cluster();
    fixture.bed.options().all().iter().for_each(|node| fixture.assert_left_to_kubeadm(node));
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn one_node_comes_back_at_each_step() {
    adopt_and_release_with(1, cut_power);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn three_nodes_come_back_at_each_step() {
    adopt_and_release_with(3, cut_power);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_agent_dies_at_each_step() {
    adopt_and_release_with(1, kill_agents);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn kubeadms_pod_serves_again_if_the_keepers_etcd_fails_and_there_is_no_agent() {
    let fixture = Fixture::kubeadm(1);
    let node = &fixture.bed.options().all()[0];
    create_marker(&fixture, "before");
    let _command = KillOnDrop(fixture.adopt_command().spawn().unwrap());
    until_reached(&fixture, ADOPTION[2]);

    faults::signal(node, Process::Agent, Signal::Pause).unwrap();
    fixture.until("the keeper stands aside", LIMIT, || {
        let pid = keeper_state(node, &fixture)["etcdPid"].clone();
        if !pid.is_null() {
            let _ = faults::signal(node, Process::Etcd, Signal::Kill);
        }
        !fixture.is_held(node)
    });
    fixture.until_api_servers_are_ready();
    fixture.assert_has_marker("before");
    assert!(!fixture.is_held(node) && !fixture.has_stand_in(node));

    // Without a quorum, only the keeper's state stands in the way of a recovery.
    faults::signal(node, Process::Etcd, Signal::Pause).unwrap();
    let refusal = recover(node, &["from-survivor", "--may-lose-writes"]).unwrap_err();
    assert!(refusal.contains("kubeadm's own pod runs"), "{refusal}");
}
