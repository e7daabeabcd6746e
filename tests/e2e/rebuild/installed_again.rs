//! A cluster is lost, and automation installs it again at the same address, with the same EtcdBackup.
//! The blank cluster backs itself up beside the lost one, and its etcd even has the same cluster ID.

use std::fs;

use etcd_operator_bed::layout::write;

use super::bucket::{BACKUP, Bucket, Files, files_below, until_keys_are_saved};
use super::checks::Checks;
use super::command::Rebuild;
use super::{BACKUP_KEYS, LIMIT, encrypted_cluster, secrets};
use crate::support::Fixture;
use crate::support::objects::{get, kubectl, status};

#[test]
#[ignore = "needs a test bed; core soak"]
fn the_lost_cluster_comes_back_after_one_question_although_a_blank_one_has_taken_its_place() {
    let fixture = Fixture::kubeadm_with(&encrypted_cluster(1));
    let mut checks = Checks::default();
    secrets::write(&fixture, "lost").unwrap();
    fixture.adopt(&BACKUP_KEYS);
    let bucket = Bucket::record(&fixture);
    // Only the recorded changes have this write.
    secrets::write(&fixture, "recorded").unwrap();
    bucket.until_has_present(&fixture);
    let lost_uid = cluster_uid(&fixture);
    let cluster_ids = bucket.writers(BACKUP);
    let credentials = administrators_credentials(&fixture);

    fixture.bed.wipe_control_plane().unwrap();
    let lost_backup = bucket.objects();
    install_again(&fixture, &bucket);
    checks
        .that("both etcds have one cluster ID", || assert_eq!(bucket.writers(BACKUP), cluster_ids));
    checks.that("the blank cluster's status warns", || {
        fixture.until("the status has the warning", LIMIT, || has_warning(&fixture));
        let events = ["get", "events", "-A", "--field-selector=reason=AmbiguousBackup"];
        fixture.until("an Event has the warning", LIMIT, || {
            kubectl(&fixture, &events).contains(BACKUP)
        });
    });

    fixture.bed.wipe_control_plane().unwrap();
    checks.that("the lost cluster's backup is intact", || bucket.assert_still_has(&lost_backup));
    for (path, content) in &credentials {
        write(path, content, 0o600).unwrap();
    }
    let node = fixture.bed.options().all().remove(0);
    fixture.bed.start_blank(&node).unwrap();
    let rebuild = Rebuild::from_bucket(&node, &bucket);
    let history = earlier_candidate(&rebuild.assert_refuses());
    assert_eq!(rebuild.run(&format!("--yes --history {history}"))["outcome"], "Rebuilt");

    // The API accepts the old credentials only with the lost cluster's CA.
    assert_eq!(secrets::values(&fixture), ["lost", "recorded"]);
    assert_eq!(cluster_uid(&fixture), lost_uid);
    // The command has waited for the new cluster's first backup, which has the answer.
    fixture.until("the status no longer warns", LIMIT, || !has_warning(&fixture));
}

/// Does what the automation does, and waits until the bucket has the blank cluster's data and keys.
fn install_again(fixture: &Fixture, bucket: &Bucket) {
    fixture.bed.create_with_kubeadm().unwrap();
    fixture.until_api_servers_are_ready();
    fixture.wait_converged();
    secrets::write(fixture, "blank").unwrap();
    fixture.adopt(&BACKUP_KEYS);
    bucket.apply_backup(fixture);
    fixture.until("the blank cluster has backed itself up", LIMIT, || {
        status(fixture, "etcdbackup", BACKUP)["succeeded"] == true
    });
    until_keys_are_saved(fixture, BACKUP);
}

fn has_warning(fixture: &Fixture) -> bool {
    status(fixture, "etcdbackup", BACKUP)["recordings"][0]["ambiguity"].is_string()
}

fn cluster_uid(fixture: &Fixture) -> String {
    get(fixture, "etcd", "kube-etcd")["metadata"]["uid"].as_str().unwrap().to_owned()
}

/// The files on the host that another `kubeadm init` replaces, by their whole paths.
fn administrators_credentials(fixture: &Fixture) -> Files {
    let layout = &fixture.bed.layout;
    let pki = layout.path("pki");
    let certificates = files_below(&pki).into_iter().map(|(file, pem)| (pki.join(file), pem));
    let kubeconfig = (layout.kubeconfig(), fs::read(layout.kubeconfig()).unwrap());
    certificates.chain([kubeconfig]).collect()
}

/// Answers the question as an administrator would: the lost cluster is the one that began earlier.
fn earlier_candidate(question: &str) -> String {
    let candidates = question.lines().filter_map(|line| line.trim().strip_prefix("--history "));
    let start_and_name = |candidate: &str| {
        let (name, description) = candidate.split_once(' ').unwrap();
        let (_, times) = description.split_once("on cp1, from ").unwrap();
        (times.to_owned(), name.to_owned())
    };
    let mut candidates = Vec::from_iter(candidates.map(start_and_name));
    assert_eq!(candidates.len(), 2, "{question}");
    candidates.sort();
    let (_, name) = candidates.remove(0);
    name
}
