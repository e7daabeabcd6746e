//! One etcd is one history, whichever process writes it, and a cluster that is installed again is another.

use std::fs;

use etcd_operator_backup::Request;
use etcd_operator_test_etcd::temp_dir;

use super::ambiguous::{QUESTION, assert_gets, candidates, put};
use super::commands::{record, snapshot, text};
use super::harness::{History, State};
use super::past::take_snapshot;
use super::restores::{Scene, Storage};
use crate::backup::common::request;
use crate::doctor::harness::{Cluster, Member};

const BUMP: [&str; 2] = ["--bump-revision=1000", "--mark-compacted"];

/// Runs `snapshot save`, and returns what it has printed.
#[track_caller]
fn save(dir: &str, member: &Member, flags: &[&str]) -> String {
    snapshot(&[&["save", dir, "--endpoint", &member.url], flags].concat(), 0, "")
}

fn compact(member: &Member) {
    member.etcdctl(&["compact", "--physical", &State::of(member, 0).revision.to_string()]);
}

fn install_kubernetes(member: &Member, uid: &str) {
    let namespace = format!(r#"{{"metadata": {{"uid": "{uid}"}}}}"#);
    member.etcdctl(&["put", "/registry/namespaces/kube-system", &namespace]);
}

#[test]
#[ignore = "needs etcd"]
fn a_cluster_that_is_installed_again_does_not_replace_the_lost_one_even_if_it_is_ahead() {
    let mut cluster = Cluster::start(1, &[]);
    let history = History::new();
    let dir = text(history.path());
    install_kubernetes(&cluster.members[0], "lost");
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let lost = put(&cluster.members[0], "real", 20);
    history.reaches(lost.revision, &recording);
    drop(recording);

    cluster.members[0].stop();
    fs::remove_dir_all(cluster.members[0].root.join("data")).unwrap();
    cluster.start_all();
    let member = &cluster.members[0];
    install_kubernetes(member, "blank");
    let blank = put(member, "blank", 60);
    compact(member);
    // This writer has another UID than the lost cluster's recorder.
    let (recorder, says) = record(member, dir, &[]);
    says(QUESTION);
    drop(recorder);

    let [old, new] = &candidates(dir)[..] else { panic!("there are not two candidates") };
    assert_gets(dir, &["--history", old], &lost);
    assert_gets(dir, &["--history", new], &blank);
    let listed = snapshot(&["list", dir], 0, "HISTORY");
    for phrase in [&format!("{old}  on m0, from "), "up to revision 22, database ", " KiB\n"] {
        assert!(listed.contains(phrase), "{listed}");
    }
    snapshot(&["list", dir, "-o", "json"], 0, &format!(r#""history":"{new}""#));
}

#[test]
#[ignore = "needs etcd"]
fn a_restore_by_hand_raises_one_question_for_a_job_and_an_etcdbackup() {
    let mut scene = Scene::start(Storage::Plain);
    let history = History::new();
    let dir = text(history.path());
    let run = |scene: &Scene, id: &str| {
        take_snapshot(&history, scene.member(), &Request { cluster_id: None, ..request(id) });
    };
    assert!(!save(dir, scene.member(), &[]).contains("Warning"));
    scene.put("old", 20, "value");
    run(&scene, "before");
    assert!(!snapshot(&["list", dir], 0, "").contains("Warning"));

    scene.restore_by_hand(&[]);
    run(&scene, "after");
    let new = scene.put("new", 40, "value");
    assert!(save(dir, scene.member(), &[]).contains(QUESTION));
    let [old, own] = &candidates(dir)[..] else { panic!("there are not two candidates") };
    assert_gets(dir, &["--history", own], &new);

    assert!(!save(dir, scene.member(), &["--supersede", old]).contains("Warning"));
    // The answer holds without the flag, also after the restored log has outgrown the old one.
    scene.hide_restore();
    let last = scene.put("last", 1, "value");
    run(&scene, "last");
    assert!(!snapshot(&["verify", dir], 0, "").contains("Warning"));
    assert_gets(dir, &[], &last);
}

#[test]
#[ignore = "needs etcd"]
fn a_job_that_compacts_a_restored_etcd_joins_its_recording() {
    let mut scene = Scene::start(Storage::Plain);
    scene.stop_recorder();
    scene.restore_by_hand(&BUMP);
    scene.give_up_history();
    scene.put("new", 3, "value");
    scene.record_until("took the snapshot");

    scene.put("compacted", 30, "value");
    compact(scene.member());
    assert!(!save(scene.dir(), scene.member(), &[]).contains(QUESTION));
    let last = scene.put("last", 1, "value");
    scene.stop_recorder();
    snapshot(&["verify", scene.dir()], 0, "");
    assert_gets(scene.dir(), &[], &last);
}

#[test]
#[ignore = "needs etcd"]
fn another_applications_restored_etcd_replaces_nothing() {
    // With the default token, the other etcd has even the same cluster ID.
    for flags in [&["--initial-cluster-token=other"][..], &BUMP, &[]] {
        let mut scene = Scene::start(Storage::Plain);
        let backups = temp_dir();
        let dir = text(backups.path());
        let our_name = scene.newest_history();
        let ours = scene.put("ours", 20, "value");
        save(dir, scene.member(), &[]);

        scene.restore_by_hand(flags);
        scene.put("theirs", 40, "value");
        assert!(save(dir, scene.member(), &[]).contains(QUESTION));

        assert!(candidates(dir).contains(&our_name));
        assert_gets(dir, &["--history", &our_name], &ours);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_recorder_follows_a_restore_with_a_new_token_and_a_copy_needs_its_changes() {
    let mut scene = Scene::start(Storage::Plain);
    scene.put("old", 20, "value");
    scene.until_recorded();
    scene.restore_by_hand(&["--initial-cluster-token=other"]);
    let new = scene.put("new", 3, "value");
    scene.stop_recorder();
    let [old, own] = &candidates(scene.dir())[..] else { panic!("there are not two candidates") };
    assert_gets(scene.dir(), &["--history", own], &new);
    scene.give_up(old);
    scene.record_until("took the snapshot");
    scene.stop_recorder();

    fs::remove_dir_all(scene.history.path().join("history")).unwrap();
    let missing = "its changes in history/ are missing";
    snapshot(&["verify", scene.dir()], 1, missing);
    snapshot(&["get", scene.dir(), text(&scene.member().root.join("out.db"))], 1, missing);
}

#[test]
#[ignore = "needs etcd"]
fn an_etcd_that_starts_empty_is_not_returned_if_the_only_manifest_from_before_is_lost() {
    let mut cluster = Cluster::start(1, &[]);
    let history = History::new();
    let dir = text(history.path());
    let real = put(&cluster.members[0], "real", 20);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    drop(recording);
    let lost = history.catalog().backups.remove(0).name;
    fs::remove_file(history.path().join(lost.manifest())).unwrap();

    cluster.members[0].stop();
    fs::remove_dir_all(cluster.members[0].root.join("data")).unwrap();
    cluster.start_all();
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    drop(recording);

    let out = cluster.members[0].root.join("out.db");
    snapshot(&["get", dir, text(&out)], 1, "may be of an etcd that started empty");
    snapshot(&["verify", dir], 1, &lost.data());
    assert_gets(text(&history.path().join(lost.data())), &[], &real);
}

/// Saves an etcd, and then one with the same flags and more writes. `prepare` runs before each save.
fn assert_twin_raises_question(restarts: usize, prepare: fn(&Member)) {
    let mut cluster = Cluster::start(1, &[]);
    let backups = temp_dir();
    let dir = text(backups.path());
    for _ in 0..restarts {
        cluster.members[0].stop();
        cluster.start_all();
    }
    put(&cluster.members[0], "first", 3);
    save(dir, &cluster.members[0], &[]);
    let first = put(&cluster.members[0], "more", 3);
    prepare(&cluster.members[0]);
    assert!(!save(dir, &cluster.members[0], &[]).contains(QUESTION));

    cluster.members[0].stop();
    fs::remove_dir_all(cluster.members[0].root.join("data")).unwrap();
    cluster.start_all();
    let member = &cluster.members[0];
    // These entries take no revision, and let the new log outgrow the old one.
    (0..20).for_each(|_| drop(member.etcdctl(&["del", "missing"])));
    let second = put(member, "second", 20);
    prepare(member);
    assert!(save(dir, member, &[]).contains(QUESTION));
    save(dir, member, &[]);
    let [old, new] = &candidates(dir)[..] else { panic!("there are not two candidates") };
    assert_gets(dir, &["--history", old], &first);
    assert_gets(dir, &["--history", new], &second);
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_with_the_same_id_and_other_data_at_the_saved_revision_is_another_history() {
    assert_twin_raises_question(0, |_| ());
}

#[test]
#[ignore = "needs etcd; long"]
fn a_compacted_etcd_with_the_same_id_and_a_lower_term_is_another_history() {
    assert_twin_raises_question(2, compact);
}
