//! Three adopted nodes and a worker, under default settings. The three disks are destroyed while a
//! client writes. Every `kubectl` here uses the kubeconfig from before that.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use etcd_operator_bed::layout::{Node, write};
use etcd_operator_bed::{Options, encryption};
use serde_json::{Value, json};

use super::bucket::{BACKUP, Bucket, until_keys_are_saved};
use super::checks::Checks;
use super::command::Rebuild;
use super::status::{until_certificates_are_watched, until_survival_is};
use super::{adopt_with_keys, encrypted_cluster, lose_all_machines, names, secrets, worker};
use crate::support::Fixture;
use crate::support::backups::until_nodes_record_changes;

/// A write that is older than this at the loss must come back.
const MAY_BE_LOST: Duration = Duration::from_secs(10);
/// Under default settings, the operator lets each node settle before it adopts the next.
const ADOPTION_LIMIT: Duration = Duration::from_secs(600);

/// A write that the API has acknowledged.
struct Written {
    value: String,
    /// How long before the power cut.
    age: Duration,
}

#[test]
#[ignore = "needs a test bed; core soak"]
fn three_disks_are_destroyed_and_one_command_brings_the_cluster_back_around_its_worker() {
    let mut fixture = Fixture::kubeadm_with(&Options { has_worker: true, ..encrypted_cluster(3) });
    let mut checks = Checks::default();
    secrets::write(&fixture, "password").unwrap();
    secrets::assert_encrypted(&fixture, "password", 1);
    let pod = worker::start_pod(&fixture, "old", "password");
    let token = worker::issue_token(&fixture);
    adopt_with_keys(&fixture);
    checks.that("no bucket, no survival", || until_survival_is(&fixture, "No"));
    let bucket = Bucket::record(&fixture);
    checks.that("the status promises the survival", || until_survival_is(&fixture, "Yes"));

    let written = cut_power_under_writes(&fixture);
    let first = lose_all_machines(&mut fixture);
    let objects = bucket.objects();
    let result = Rebuild::from_bucket(&first, &bucket).run("--yes");

    checks.that("the writes are back", || assert_writes_are_back(&fixture, &written));
    checks.that("the old Nodes are gone", || {
        assert_eq!(names(&fixture, "nodes"), ["cp4", "worker"]);
        assert_eq!(result["removedNodes"], json!(["cp1", "cp2", "cp3"]));
    });
    checks.that("nothing needs a warning", || {
        // kubeadm warns of this on a machine that still has it, and the plan repeats that.
        let mut warnings = result["warnings"].as_array().unwrap().clone();
        warnings.retain(|warning| !warning.to_string().contains("cgroups v1"));
        assert!(warnings.is_empty(), "{warnings:?}");
    });
    checks.that("the old token works", || worker::assert_token_works(&fixture, &token));
    checks.that("the operator records again", || bucket.until_records(&fixture));
    checks.that("the worker starts a new pod with an old Secret", || {
        worker::start_pod(&fixture, "new", "password");
    });
    checks.that("the next steps name the file that `kubeadm join` does not copy", || {
        assert!(result["nextSteps"].to_string().contains(encryption::CONFIG));
    });

    for node in &fixture.bed.options().all()[1..] {
        join(&fixture, node, &first, &result);
    }
    fixture.until_adopted(3, ADOPTION_LIMIT);
    fixture.until_api_servers_are_ready();
    assert_eq!(fixture.members(), ["cp4", "cp5", "cp6"]);

    checks.that("the worker's pod has run throughout", || {
        assert_eq!(worker::running_pod(&fixture, "old"), pod);
    });
    checks.that("the cluster is backed up as before", || {
        bucket.until_records(&fixture);
        until_keys_are_saved(&fixture, BACKUP);
        until_nodes_record_changes(&fixture, 2);
    });
    checks.that("the backup that was read is intact", || {
        bucket.assert_still_has(&objects);
        bucket.verify(&fixture);
    });
    checks.that("the status describes the new nodes", || {
        until_survival_is(&fixture, "Yes");
        until_certificates_are_watched(&fixture);
        fixture.until_status(0, &["Survives the loss of all machines: yes"]);
    });
    checks.that("no key has leaked", || secrets::assert_no_key_has_leaked(&fixture, &bucket));
}

/// Writes Secrets until the control plane loses its power. Nothing waits for the backup.
fn cut_power_under_writes(fixture: &Fixture) -> Vec<Written> {
    let is_off = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for number in (0..).take_while(|_| !is_off.load(Relaxed)) {
                let value = format!("written-{number}");
                if secrets::write(fixture, &value).is_ok() {
                    acknowledged.push((value, Instant::now()));
                }
                sleep(Duration::from_millis(200));
            }
            acknowledged
        });
        sleep(MAY_BE_LOST * 3);
        let cut = Instant::now();
        is_off.store(true, Relaxed);
        fixture.bed.power_cut(&fixture.bed.options().all()).unwrap();
        let acknowledged = writer.join().unwrap().into_iter();
        acknowledged.map(|(value, time)| Written { value, age: cut.duration_since(time) }).collect()
    })
}

fn assert_writes_are_back(fixture: &Fixture, written: &[Written]) {
    assert!(written.iter().any(|write| write.age > MAY_BE_LOST), "no write had to come back");
    let values = secrets::values(fixture);
    let oldest_lost = written.iter().find(|write| !values.contains(&write.value));
    let age = oldest_lost.map_or(Duration::ZERO, |write| write.age);
    println!("== of {} writes, those of the last {age:.1?} are lost", written.len());
    assert!(age <= MAY_BE_LOST);
}

/// Joins a blank machine to the control plane, as the result of `rebuild` says.
fn join(fixture: &Fixture, node: &Node, rebuilt: &Node, result: &Value) {
    let bed = &fixture.bed;
    bed.start_blank(node).unwrap();
    let config = fs::read(bed.layout.disk(rebuilt, encryption::CONFIG)).unwrap();
    write(&bed.layout.disk(node, encryption::CONFIG), config, 0o600).unwrap();
    let joined = bed.run_join_command(node, result["joinCommand"].as_str().unwrap());
    joined.unwrap_or_else(|error| panic!("{error}\n{}", fixture.explain()));
}
