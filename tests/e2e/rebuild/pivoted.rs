//! All machines of a pivoted cluster are lost. `rebuild` writes the keys and boot etcd's data, and
//! the installer starts over and pivots again. The members and the pivot recorded in the backup are
//! stale: the operator must not act on them, and above all must not stop the new boot etcd.

use std::fs;

use etcd_operator_bed::layout::{BOOT_PEER_PORT, Node};

use super::bucket::Bucket;
use super::{BACKUP_KEYS, worker};
use crate::support::Fixture;
use crate::support::backups::{KEY_FILE, create_marker};
use crate::support::kubeadm::LIMIT;

/// The bed's installer would keep these files. The API server does not start without any of them.
const LOST_FILES: [&str; 5] =
    ["pki/ca.crt", "pki/etcd/ca.crt", "pki/sa.key", "pki/sa.pub", "audit.yaml"];

#[test]
#[ignore = "needs a test bed; soak"]
fn all_machines_are_lost_and_the_pivot_is_repeated_from_a_backup() {
    let fixture = Fixture::relayed(3);
    fixture.succeed(fixture.pivot_command(3).args(BACKUP_KEYS));
    let token = worker::issue_token(&fixture);
    let bucket = Bucket::record(&fixture);
    create_marker(&fixture, "before-the-loss");
    bucket.until_has_present(&fixture);

    fixture.bed.reinstall().unwrap();
    let objects = bucket.download(&fixture);
    let boot = fixture.bed.options().boot().unwrap();
    for file in LOST_FILES {
        fs::remove_file(fixture.bed.layout.disk(&boot, "etc/kubernetes").join(file)).unwrap();
    }
    let output = rebuild_on_disk(&fixture, &boot, &bucket);

    fixture.bed.start(&fixture.bed.options().all()).unwrap();
    fixture.bed.wait_api().unwrap();
    // This status comes from the backup.
    assert_eq!(fixture.cluster()["status"]["pivot"]["phase"], "Complete");
    fixture.bed.install().unwrap();
    fixture.succeed(fixture.pivot_command(3).arg("--restored"));
    fixture.wait_for("Ready", LIMIT);

    assert_eq!(fixture.cluster()["status"]["lineage"], 2);
    let members = fixture.members();
    assert!(members.len() == 3 && !members.contains(&"boot".to_owned()), "{members:?}");
    fixture.assert_has_marker("before-the-loss");
    worker::assert_token_works(&fixture, &token);
    bucket.until_records(&fixture);
    bucket.assert_still_has(&objects);
    assert!(output.contains("--restored"), "rebuild names the installer's next step");

    create_marker(&fixture, "after-the-pivot");
    fixture.power_cut_and_back();
    fixture.wait_for("Ready", LIMIT);
    fixture.assert_has_marker("after-the-pivot");
}

/// Runs `rebuild` on the disk of a node that is off, and returns its output. The installer's static
/// pods are put there afterwards.
fn rebuild_on_disk(fixture: &Fixture, boot: &Node, bucket: &Bucket) -> String {
    let layout = &fixture.bed.layout;
    let manifests = layout.disk(boot, "etc/kubernetes/manifests");
    let held_back = layout.shared().join("manifests");
    fs::rename(&manifests, &held_back).unwrap();

    let mut rebuild = fixture.operator_command(&["rebuild", &Bucket::url(), "--yes"]);
    rebuild.args(["--identity", KEY_FILE, "--boot-peer-url", &boot.url(BOOT_PEER_PORT)]);
    rebuild.arg("--root").arg(layout.disk(boot, ""));
    rebuild.env_clear().envs(bucket.environment(&layout.shared()));
    let output = fixture.succeed(&mut rebuild);

    fs::rename(&held_back, &manifests).unwrap();
    output
}
