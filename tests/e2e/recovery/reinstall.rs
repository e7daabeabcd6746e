//! All machines are lost. An installer begins once more, with a backup in its boot etcd, and the pivot is made anew (the runbook's way). What the backup says of the members and of the
//! pivot is of the past: nobody may take it for the present, and least of all end the new boot etcd as the old one was ended.

use std::time::{Duration, Instant};

use crate::support::others::{NAMESPACE, assert_has_backup, kubectl, note, with_backup};
use crate::support::runbook::Runbook;

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn all_machines_are_lost_and_the_pivot_is_made_anew_from_a_backup() {
    let (stage, copy) = with_backup(LIMIT);
    let on_node = stage.bed.options().node(copy["node"].as_str().unwrap()).unwrap();
    let kept = stage.bed.layout.path("kept.db.zst");
    let file =
        stage.bed.layout.disk(&on_node, copy["path"].as_str().unwrap().trim_start_matches('/'));
    std::fs::copy(file, &kept).unwrap();

    let data = stage.bed.install_anew().unwrap();
    let boot = stage.bed.options().boot().unwrap();
    let ip = boot.ip().to_string();
    let restore = "etcd-operator snapshot restore FILE /var/lib/etcd-boot -- --name=boot --initial-cluster=boot=https://BOOT:12380 --initial-advertise-peer-urls=https://BOOT:12380 --bump-revision=1000000000 --mark-compacted";
    let fill = [
        ("FILE", kept.to_str().unwrap()),
        ("/var/lib/etcd-boot", data.to_str().unwrap()),
        ("BOOT", &ip),
    ];
    let runbook = Runbook::page(&stage, "all-machines-lost.md");
    runbook.run_with_kubectl(&stage, &[restore], &fill).unwrap();
    let began = Instant::now();
    let nodes = stage.bed.options().all();
    stage.bed.start(&nodes).unwrap();
    stage.bed.wait_api().unwrap();
    println!(
        "== the API answers {:.0} s after the machines were switched on",
        began.elapsed().as_secs_f32()
    );
    // What the backup says.
    assert_eq!(stage.cluster()["status"]["pivot"]["phase"], "Complete");
    stage.bed.install().unwrap();
    stage.pivot(3);
    println!(
        "== the pivot is made {:.0} s after the machines were switched on",
        began.elapsed().as_secs_f32()
    );
    stage.wait_for("Ready", LIMIT);
    assert_eq!(stage.cluster()["status"]["lineage"], 2);
    let members = stage.members();
    assert!(members.len() == 3 && !members.contains(&"boot".to_owned()), "{members:?}");
    assert_has_backup(&stage);
    note(&stage, "after-the-pivot");
    let took = stage.power_cut_and_back();
    println!("/readyz {:.1} s after a power cut", took.as_secs_f32());
    stage.wait_for("Ready", LIMIT);
    assert!(
        kubectl(&stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"])
            .contains("after-the-pivot")
    );
}
