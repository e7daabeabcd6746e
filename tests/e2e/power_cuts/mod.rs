//! `make power-cuts`: all nodes lose their power, and what they had not synced, at seeded moments
//! of each operation. No acknowledged write is lost, no file of ours is torn, and the API returns.
//!
//! A *round* takes one cluster through its operations. It depends on its own seed only, which is
//! that of the round before plus one.

mod adopted;
mod files;
mod round;

use std::process::Command;

use etcd_operator_bed::{Layout, wait_for_lock};
use serde_json::{Value, json};

use self::round::Round;
use crate::support::Fixture;
use crate::support::objects::{NAMESPACE, object};

#[test]
#[ignore = "needs a test bed and a loop device; on request; one core"]
fn in_an_adoption_a_backup_a_restore_and_a_release() {
    rounds(cuts().div_ceil(2), Fixture::kubeadm, |round, fixture| {
        let (nodes, manifests) = (fixture.bed.options().all(), fixture.manifests());
        let mut adopt = fixture.adopt_command();
        adopt.arg("--allow-pause");
        round.run("adoption", 24, &mut [adopt]);
        assert!(nodes.iter().all(|node| fixture.has_stand_in(node)));
        back_up_and_restore(round, fixture);
        round.run("release", 12, &mut [fixture.operator_command(&["release", "--allow-pause"])]);
        assert_eq!(fixture.manifests(), manifests);
        nodes.iter().for_each(|node| fixture.assert_left_to_kubeadm(node));
    });
}

#[test]
#[ignore = "needs a test bed and a loop device; on request; one core"]
fn in_a_pivot_a_backup_and_a_restore() {
    rounds(cuts() / 2, Fixture::relayed, |round, fixture| {
        let size = fixture.bed.options().nodes;
        round.run("pivot", 24, &mut [fixture.pivot_command(size.into())]);
        assert!(!fixture.members().contains(&"boot".to_owned()));
        back_up_and_restore(round, fixture);
    });
}

fn back_up_and_restore(round: &mut Round, fixture: &Fixture) {
    back_up(round, fixture);
    restore(round, fixture);
}

fn back_up(round: &mut Round, fixture: &Fixture) {
    round.allow_a_restore_to_now();
    let backup = object("EtcdBackup", "once", &json!({"clusterName": "kube-etcd"}));
    let taken = wait(fixture, "etcdbackup/once", "jsonpath={.status.succeeded}=true");
    round.run("backup", 4, &mut [apply(fixture, &backup), taken]);
}

fn restore(round: &mut Round, fixture: &Fixture) {
    let spec = json!({"etcdCluster": {"name": "kube-etcd"}, "node": {"backupName": "once"}});
    let size = format!("jsonpath={{.status.size}}={}", fixture.bed.options().nodes);
    let cluster = |condition| wait(fixture, "etcd/kube-etcd", condition);
    let mut restore = [
        apply(fixture, &object("EtcdRestore", "back", &spec)),
        cluster("jsonpath={.status.lineage}=2"),
        cluster(&size),
        cluster("condition=Ready"),
    ];
    round.run("restore", 20, &mut restore);
}

/// Plays rounds until there have been this many cuts. One round in four has three nodes.
fn rounds(mut cuts: u64, start: fn(u8) -> Fixture, play: fn(&mut Round, &Fixture)) {
    let mut seed = setting("TEST_SEED").expect("TEST_SEED is set by make power-cuts");
    while cuts > 0 {
        let nodes = if seed.is_multiple_of(4) { 3 } else { 1 };
        println!("== the round of TEST_SEED={seed}, on {nodes} node(s)");
        // With two such rounds on two cores, the API servers time out on their own health checks.
        let turn = Layout::find(None).unwrap().frozen().join("scenario-three-nodes.lock");
        let _turn = (nodes == 3).then(|| wait_for_lock(&turn).unwrap());
        let fixture = start(nodes);
        let mut round = Round::new(&fixture, seed, cuts);
        play(&mut round, &fixture);
        (cuts, seed) = (round.cuts_left, seed + 1);
    }
}

/// The cuts of both tests together.
fn cuts() -> u64 {
    let cuts = setting("CUTS").unwrap_or(100);
    assert!(cuts >= 2, "CUTS={cuts}: each of the two tests needs a cut");
    cuts
}

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value}: give a whole number")))
}

fn apply(fixture: &Fixture, object: &Value) -> Command {
    let file = fixture.bed.layout.shared().join("object.json");
    std::fs::write(&file, object.to_string()).unwrap();
    fixture.bed.kubectl_command(&["apply", "-f", file.to_str().unwrap()])
}

/// The timeout is short because the watch may be on data that a restore has replaced.
fn wait(fixture: &Fixture, object: &str, condition: &str) -> Command {
    fixture.bed.kubectl_command(&[
        "wait",
        "-n",
        NAMESPACE,
        object,
        "--for",
        condition,
        "--timeout=10s",
    ])
}
