//! After the pivot the operator manages the membership: `kubectl scale` up and down on the
//! datastore, and replacement of lost members.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::runbook::Runbook;
use crate::support::workload::{RATE, assert_unnoticed};
use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_bed::layout::Node;
use etcd_operator_witness::Invariant;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(240);

/// The names in a node's data archive.
fn archived(fixture: &Fixture, node: &Node) -> Vec<String> {
    let folder: PathBuf =
        fixture.bed.layout.disk(node, "var/lib/etcd/kube-system/kube-etcd/archive");
    let mut names: Vec<String> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

fn has_manifest(fixture: &Fixture, node: &Node) -> bool {
    fixture.bed.layout.disk(node, "etc/kubernetes/manifests/etcd-kube-etcd.yaml").exists()
}

/// Three nodes in one zone, one in each of two others.
fn zone(node: &str) -> &str {
    if node < "cp4" { "a" } else { &node[2..3] }
}

#[test]
#[ignore = "needs a test bed; soak"]
fn no_request_fails_in_a_pivot_to_one_a_restart_of_that_member_and_scaling_to_five_and_back() {
    let fixture = Fixture::relayed(5);
    assert_unnoticed("pivot", &fixture.under_workload(None, RATE, || fixture.pivot(1)));
    restart_the_only_member(&fixture);

    for node in fixture.bed.options().all() {
        let label = format!("topology.kubernetes.io/zone={}", zone(&node.name));
        fixture.bed.kubectl(&["label", "node", &node.name, "--overwrite", &label]).unwrap();
    }
    // The witness checks the changes of the membership, and the workload what the clients see.
    assert_clean(&fixture.under_witness(None, light_load, || {
        let report = fixture.under_workload(None, RATE / 2, || scale_to_five_and_back(&fixture));
        assert_unnoticed("scaling 1, 3, 5, 3, 1", &report);
    }));
    // The first member leads, so it never moved.
    assert_eq!(fixture.members(), ["cp1-1"]);
    assert_removed_members_are_archived(&fixture);
    let took = fixture.power_cut_and_back();
    println!("/readyz {:.1} s after the power was back, on one member", took.as_secs_f32());
    assert_eq!(fixture.members(), ["cp1-1"]);
}

fn restart_the_only_member(fixture: &Fixture) {
    let node = fixture.bed.options().node("cp1").unwrap();
    for signal in [Signal::Terminate, Signal::Kill] {
        let report = fixture.under_workload(None, RATE, || {
            let processes = || faults::find(&node, Process::Etcd).unwrap();
            let before = processes();
            faults::signal(&node, Process::Etcd, signal).unwrap();
            // After SIGTERM, etcd may go on serving for 7 s.
            fixture.until("another etcd runs", LIMIT, || {
                processes().iter().any(|pid| !before.contains(pid))
            });
            fixture.bed.wait_api().unwrap();
        });
        assert_unnoticed(&format!("the only member restarts ({signal:?})"), &report);
    }
}

fn scale_to_five_and_back(fixture: &Fixture) {
    let kubectl = |args: &[&str]| drop(fixture.bed.kubectl(args).unwrap());
    let is_spread =
        || fixture.members().iter().map(|member| zone(member)).collect::<BTreeSet<_>>().len() == 3;
    let ask_for = |size: u8| {
        kubectl(&["scale", "etcd/kube-etcd", "-n", "kube-system", &format!("--replicas={size}")])
    };
    for size in [3, 5, 3] {
        if size == 5 {
            kubectl(&["cordon", "cp2"]);
            ask_for(5);
            fixture.until("a node is missing", LIMIT, || {
                fixture.cluster()["status"]["reason"] == "NotEnoughNodes"
            });
            kubectl(&["uncordon", "cp2"]);
        }
        let started = Instant::now();
        fixture.scale(size, LIMIT);
        println!("== {size} members after {:.1} s", started.elapsed().as_secs_f32());
        assert!(is_spread(), "{:?}", fixture.members());
    }
    // The size changes faster than the operator can follow.
    [5, 1, 4, 3].into_iter().for_each(ask_for);
    std::thread::sleep(Duration::from_secs(5));
    [1, 5].into_iter().for_each(ask_for);
    std::thread::sleep(Duration::from_secs(15));
    fixture.scale(3, LIMIT);
    fixture.scale(1, LIMIT);
}

fn assert_removed_members_are_archived(fixture: &Fixture) {
    for node in fixture.bed.options().all().iter().skip(1) {
        fixture.until(&format!("{}'s seat is released", node.name), LIMIT, || {
            !has_manifest(fixture, node)
        });
        assert_eq!(faults::find(node, Process::Etcd).unwrap(), Vec::<i32>::new());
        assert!(
            !archived(fixture, node).is_empty(),
            "{}: the member's data is not in the archive",
            node.name
        );
    }
}

#[test]
#[ignore = "needs a test bed; core soak; light load"]
fn lost_members_are_replaced() {
    let fixture = Fixture::relayed(4);
    fixture.pivot(3);
    fixture.set("ETCD_OPERATOR_REPLACE_AFTER", "60");
    fixture.wait_for("Ready", LIMIT);
    let node = |name: &str| fixture.bed.options().node(name).unwrap();
    let verdict = fixture.under_witness(
        None,
        // Requests in flight at a killed member may fail.
        |options| options.allow.push(Invariant::FailedWrite),
        || {
            let leader = fixture.leader();
            let follower =
                ["cp1", "cp2", "cp3"].into_iter().find(|n| *n != leader).expect("a follower");
            wipe_data(&fixture, &node(follower), "a follower");
            wipe_data(&fixture, &node(&fixture.leader()), "the leader");
            remove_by_hand(&fixture, "cp2");
            let image = Image::of(&fixture, &node("cp2"));
            lose_machine(&fixture, &node("cp3"));
            image.roll_back(&fixture);
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!("{} of {} writes failed, as members died", verdict.writes.failed, verdict.writes.due);

    // The machine comes back with its old data, which must never be served again.
    let back = node("cp3");
    let old = fixture.members();
    fixture.bed.start(std::slice::from_ref(&back)).unwrap();
    fixture.until("the seat is released and its data archived", LIMIT, || {
        !has_manifest(&fixture, &back)
            && archived(&fixture, &back).iter().any(|name| name.starts_with("cp3-"))
    });
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(fixture.members(), old);
    assert_eq!(faults::find(&back, Process::Etcd).unwrap(), Vec::<i32>::new());
}

/// Waits for three healthy members again and returns the new ones.
fn until_replaced(fixture: &Fixture, before: &[String], what: &str) -> Vec<String> {
    let started = Instant::now();
    fixture.until(what, LIMIT, || {
        fixture.members().len() == 3
            && fixture.members() != before
            && !fixture.members().contains(&String::new())
    });
    fixture.wait_for("Ready", LIMIT);
    fixture.until("three are ready", LIMIT, || fixture.cluster()["status"]["size"] == 3);
    println!("== {what}: three members again after {:.1} s", started.elapsed().as_secs_f32());
    fixture.members().into_iter().filter(|m| !before.contains(m)).collect()
}

/// Deletes the data of a running etcd and kills it.
fn wipe_data(fixture: &Fixture, node: &Node, who: &str) {
    let before = fixture.members();
    let own = before.iter().find(|m| m.starts_with(&node.name)).expect("its member");
    let data = fixture.bed.layout.disk(node, &format!("var/lib/etcd/kube-system/kube-etcd/{own}"));
    std::fs::remove_dir_all(&data).unwrap();
    faults::signal(node, Process::Etcd, Signal::Kill).unwrap();
    let new =
        until_replaced(fixture, &before, &format!("the data of {who} on {} is gone", node.name));
    assert!(matches!(&new[..], [one] if one.starts_with(&node.name)), "{new:?}");
}

/// An administrator removes a member, as the runbooks of other tools advise.
fn remove_by_hand(fixture: &Fixture, node: &str) {
    let before = fixture.members();
    let endpoint = format!("https://{}:2379", fixture.bed.options().node("cp1").unwrap().ip());
    let list: Value = serde_json::from_str(
        &fixture.bed.etcdctl(&endpoint, &["member", "list", "-w", "json"]).unwrap(),
    )
    .unwrap();
    let member = list["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|m| m["name"].as_str().is_some_and(|n| n.starts_with(node)));
    let id = format!("{:x}", member.expect("its member")["ID"].as_u64().unwrap());
    // etcd rejects the removal until all members have been connected for 5 s.
    fixture.until("etcd accepts the removal", LIMIT, || {
        fixture.bed.etcdctl(&endpoint, &["member", "remove", &id]).is_ok()
    });
    let new = until_replaced(fixture, &before, &format!("{node}'s member was removed by hand"));
    assert_eq!(new.len(), 1, "{new:?}");
}

/// A copy of a member's data directory.
struct Image {
    node: Node,
    member: String,
    copy: PathBuf,
    /// The member's applied index at the time of the copy.
    applied: u64,
}

impl Image {
    /// Copies a running member's data, so its WAL is cut off as after a power cut.
    fn of(fixture: &Fixture, node: &Node) -> Self {
        let member =
            fixture.members().into_iter().find(|m| m.starts_with(&node.name)).expect("its member");
        let data =
            fixture.bed.layout.disk(node, &format!("var/lib/etcd/kube-system/kube-etcd/{member}"));
        let copy = fixture.bed.layout.disk(node, "var/lib/image");
        assert!(Command::new("cp").arg("-a").arg(&data).arg(&copy).status().unwrap().success());
        let status = fixture
            .bed
            .etcdctl(&format!("https://{}:2379", node.ip()), &["endpoint", "status", "-w", "json"])
            .unwrap();
        let status: Value = serde_json::from_str(&status).unwrap();
        let applied = status[0]["Status"]["raftAppliedIndex"].as_u64().unwrap();
        Self { node: node.clone(), member, copy, applied }
    }

    /// Rolls the member's disk back to the copy. The high-water mark that the member has since
    /// stored in the cluster reveals this.
    fn roll_back(&self, fixture: &Fixture) {
        let (node, before) = (&self.node, fixture.members());
        let (key, endpoint) = (
            format!("etcd-operator/marks/https://{}:2380", node.ip()),
            format!("https://{}:2379", node.ip()),
        );
        let mark = || {
            let value =
                fixture.bed.etcdctl(&endpoint, &["get", &key, "--print-value-only"]).ok()?;
            serde_json::from_str::<Value>(&value).ok()?["index"].as_u64()
        };
        fixture.until("the member stores a later high-water mark", LIMIT, || {
            mark().is_some_and(|mark| mark > self.applied)
        });
        let data = fixture
            .bed
            .layout
            .disk(node, &format!("var/lib/etcd/kube-system/kube-etcd/{}", self.member));
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&self.copy, &data).unwrap();
        faults::signal(node, Process::Etcd, Signal::Kill).unwrap();
        let new =
            until_replaced(fixture, &before, &format!("the disk of {} was rolled back", node.name));
        assert!(matches!(&new[..], [one] if one.starts_with(&node.name)), "{new:?}");
        assert!(
            archived(fixture, node).iter().any(|name| name.starts_with(&self.member)),
            "the old data is archived"
        );
    }
}

/// A machine is lost, and another node takes over.
fn lose_machine(fixture: &Fixture, node: &Node) {
    let before = fixture.members();
    fixture.bed.power_cut(std::slice::from_ref(node)).unwrap();
    let runbook = Runbook::page(fixture, "member-lost.md");
    let output_of = |command: &str| {
        runbook.run_with_kubectl(fixture, &[command], &[]).unwrap_or_else(|reported| reported)
    };
    fixture.until("the status names the node", LIMIT, || {
        output_of("kubectl etcd status").contains(&node.name)
    });
    let new = until_replaced(fixture, &before, &format!("{} is gone", node.name));
    let members = output_of("kubectl etcd members");
    assert!(members.contains(&new[0]), "{members}");
    assert!(matches!(&new[..], [one] if !one.starts_with(&node.name)), "{new:?}");
}
