//! `snapshot save`, `recover` and `doctor` are the commands that talk to a running cluster. The
//! others go through the Kubernetes API, or read files.

use std::path::Path;

use etcd_operator_test_etcd::{etcd_bin, temp_dir};

use super::disturbance::{Disturbed, Leader};
use super::{FIX, fill_database};
use crate::doctor::harness::{self, Machine as _, operator};
use crate::history::commands::{record, snapshot, text};
use crate::history::harness::{State, assert_serves};
use crate::keeper::common::Bed;
use crate::recover::harness::{GONE, recover};

#[test]
#[ignore = "needs etcd; long"]
fn all_work_while_the_leader_keeps_moving() {
    run_all(Leader::KeepsMoving);
}

#[test]
#[ignore = "needs etcd; long"]
fn all_work_while_a_member_lags() {
    run_all(Leader::Stays);
}

fn run_all(leader: Leader) {
    let etcd = Disturbed::start(leader);
    let backup = temp_dir();
    a_snapshot_has_the_last_write(&etcd, backup.path());
    a_recorder_stores_the_last_write_before_it_ends(&etcd);
    recover_leaves_the_cluster_alone(&etcd, backup.path());
    doctor_repairs_a_full_database(&etcd);
}

fn a_snapshot_has_the_last_write(etcd: &Disturbed, backup: &Path) {
    let state = etcd.run_after_missed_write(|| {
        let mut save = operator();
        save.args(["snapshot", "save"]).arg(backup).envs(etcd.lagging().etcdctl_variables());
        let output = save.output().unwrap();
        assert!(output.status.success(), "{}", harness::text(&output));
    });
    assert_restores(backup, &state);
}

fn a_recorder_stores_the_last_write_before_it_ends(etcd: &Disturbed) {
    let backup = temp_dir();
    let (mut recorder, says) = etcd.run(|| {
        let (recorder, says) = record(etcd.lagging(), text(backup.path()), &[]);
        says("took the snapshot");
        (recorder, says)
    });
    let state = etcd.run_after_missed_write(|| recorder.interrupt());
    assert_restores(backup.path(), &state);
    says(&format!("recorded up to revision {}", state.revision));
}

fn recover_leaves_the_cluster_alone(etcd: &Disturbed, backup: &Path) {
    // The node knows only the lagging member, so that no other can respond in its place.
    let bed = Bed::new();
    let mut node = bed.node("cp1");
    etcd.cluster.ca.write(&node.paths.pki(), &["127.0.0.1".parse().unwrap()]);
    let header = etcd.lagging().status()["header"].take();
    let id = |name: &str| header[name].as_u64().map(|id| format!("{id:016x}"));
    node.change_order(|order| {
        order.cluster_id = id("cluster_id");
        order.member_id = id("member_id");
        order.etcd.client_url.clone_from(&etcd.lagging().url);
    });
    let files = || std::fs::read_dir(&node.paths.dir).unwrap().count();
    let files_before = files();

    for args in [&["inspect"][..], &["--yes"]] {
        etcd.run_after_missed_write(|| {
            let report = recover(&node, args).unwrap();
            assert!(report.contains("nothing to recover"), "{report}");
        });
    }
    let destructive: [&[&str]; 4] = [
        &["from-survivor", GONE],
        &["from-salvage", GONE],
        &["from-snapshot", text(backup), GONE],
        &["retire"],
    ];
    for args in destructive {
        etcd.run_after_missed_write(|| {
            let refusal = recover(&node, args).unwrap_err();
            assert!(refusal.contains("has quorum"), "{refusal}");
        });
    }
    assert_eq!(files(), files_before);
}

fn doctor_repairs_a_full_database(etcd: &Disturbed) {
    let member = etcd.lagging();
    let leader = etcd.cluster.wait_for_leader();
    fill_database(leader);
    let state = State::of(leader, 0);
    let elections: &[&str] = match etcd.leader {
        Leader::Stays => &[],
        Leader::KeepsMoving => &["FrequentElections"],
    };
    let term = || member.status()["raftTerm"].take();
    let term_before = term();
    etcd.run(|| member.doctor(&[])).has(&[&["NoSpace"], elections].concat());
    assert_eq!(term() == term_before, etcd.leader == Leader::Stays);

    etcd.run(|| member.doctor(&FIX)).has(elections).says(&["Compacting", "etcd accepts writes"]);
    let leader = etcd.cluster.wait_for_leader();
    for member in &etcd.cluster.members {
        assert!(State::of(member, 0).records == state.records, "{} differs", member.name);
    }
    assert_eq!(leader.put_all(["large".to_owned()], 1_000_000), 1);
    assert_restores(&member.root.join("var/backups/etcd"), &state);
}

#[track_caller]
fn assert_restores(backup: &Path, expected: &State) {
    let out = temp_dir();
    let file = out.path().join("snapshot.db");
    snapshot(&["get", text(backup), text(&file)], 0, "");
    assert_serves(&file, expected, &etcd_bin("etcd"));
}
