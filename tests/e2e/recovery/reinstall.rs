//! All machines are lost. Following the runbook, an installer starts over with a backup in its boot
//! etcd and pivots again. The members and the pivot recorded in the backup are stale: the operator
//! must not act on them, and above all must not stop the new boot etcd.

use std::time::{Duration, Instant};

use crate::support::backups::{assert_has_backup, create_marker, with_backup};
use crate::support::objects::{NAMESPACE, kubectl};
use crate::support::runbook::Runbook;

const LIMIT: Duration = Duration::from_secs(300);

#[test]
#[ignore = "needs a test bed"]
fn all_machines_are_lost_and_the_pivot_is_repeated_from_a_backup() {
    let (fixture, copy) = with_backup(LIMIT);
    let on_node = fixture.bed.options().node(copy["node"].as_str().unwrap()).unwrap();
    let kept = fixture.bed.layout.path("kept.db.zst");
    let file =
        fixture.bed.layout.disk(&on_node, copy["path"].as_str().unwrap().trim_start_matches('/'));
    std::fs::copy(file, &kept).unwrap();

    let data = fixture.bed.reinstall().unwrap();
    let boot = fixture.bed.options().boot().unwrap();
    let ip = boot.ip().to_string();
    let restore = "etcd-operator snapshot restore FILE /var/lib/etcd-boot -- --name=boot \
        --initial-cluster=boot=https://BOOT:12380 \
        --initial-advertise-peer-urls=https://BOOT:12380 --bump-revision=1000000000 \
        --mark-compacted";
    let fill = [
        ("FILE", kept.to_str().unwrap()),
        ("/var/lib/etcd-boot", data.to_str().unwrap()),
        ("BOOT", &ip),
    ];
    let runbook = Runbook::page(&fixture, "all-machines-lost.md");
    runbook.run_with_kubectl(&fixture, &[restore], &fill).unwrap();
    let started = Instant::now();
    let nodes = fixture.bed.options().all();
    fixture.bed.start(&nodes).unwrap();
    fixture.bed.wait_api().unwrap();
    println!(
        "== the API answers {:.0} s after the machines were switched on",
        started.elapsed().as_secs_f32()
    );
    // This status comes from the backup.
    assert_eq!(fixture.cluster()["status"]["pivot"]["phase"], "Complete");
    fixture.bed.install().unwrap();
    fixture.pivot(3);
    println!(
        "== the pivot is complete {:.0} s after the machines were switched on",
        started.elapsed().as_secs_f32()
    );
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(fixture.cluster()["status"]["lineage"], 2);
    let members = fixture.members();
    assert!(members.len() == 3 && !members.contains(&"boot".to_owned()), "{members:?}");
    assert_has_backup(&fixture);
    create_marker(&fixture, "after-the-pivot");
    let took = fixture.power_cut_and_back();
    println!("/readyz {:.1} s after a power cut", took.as_secs_f32());
    fixture.wait_for("Ready", LIMIT);
    assert!(
        kubectl(&fixture, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"])
            .contains("after-the-pivot")
    );
}
