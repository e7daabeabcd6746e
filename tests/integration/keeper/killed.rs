//! The keeper is killed together with its children, as when a container runs out of memory under
//! cgroup v2.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use etcd_operator_node::contract::{Recovery, RecoveryStep, Source};

use super::common::{Bed, Node, etcd_bin, wait_for};
use super::recovery::{recovery, request, wait_step};

#[test]
#[ignore = "needs etcd"]
fn kills_are_counted_and_never_keep_etcd_from_starting() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("a");
    node.wait_ready();
    let mut report_after = |end: fn(&mut Node)| {
        end(&mut node);
        node.start_keeper();
        node.wait_ready();
        node.state().earlier_kills
    };
    for how_often in ["once", "2 times", "3 times", "4 times"] {
        let report = report_after(Node::kill_container).expect("a report");
        assert!(report.contains(how_often) && report.contains("memory"), "{report}");
    }
    assert_eq!(report_after(|node| assert!(node.stop_keeper().success())), None);
    assert_eq!(report_after(Node::power_off), None);
}

#[test]
#[ignore = "needs etcd"]
fn a_restore_that_is_killed_again_and_again_fails_and_the_old_data_serves() {
    let bed = Bed::new();
    let node = interrupt_a_restore(&bed, Node::kill_container);
    let result =
        node.wait_state("the result", |state| state.has_consumed("restore")).recovery.unwrap();
    assert_eq!(result.step, RecoveryStep::Failed);
    assert!(result.message.contains("3 times") && result.message.contains("memory"), "{result:?}");
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "after-the-snapshot"])["count"], 1);
}

#[test]
#[ignore = "needs etcd"]
fn a_restore_outlasts_as_many_power_cuts() {
    let bed = Bed::new();
    let node = interrupt_a_restore(&bed, Node::power_off);
    wait_step(&node, "restore", RecoveryStep::Done);
    node.wait_ready();
}

/// Interrupts three builds of a restore. A fourth would succeed.
fn interrupt_a_restore(bed: &Bed, interrupt: fn(&mut Node)) -> Node {
    let mut node = bed.bootstrapped("a");
    node.wait_ready();
    fs::create_dir_all(node.paths.recovery()).unwrap();
    let snapshot = node.paths.snapshot_to_recover("restore");
    bed.etcdctl(&node.client(), &["snapshot", "save", snapshot.to_str().unwrap()]);
    bed.etcdctl(&node.client(), &["put", "after-the-snapshot", "value"]);
    node.stop_keeper();

    let started = use_an_etcdutl_that_hangs(bed, &mut node);
    node.start_keeper();
    node.wait_ready();
    request(&node, &Recovery { while_serving: true, ..recovery("restore", Source::Snapshot) });
    for builds_left in (0..3).rev() {
        wait_for("a build", || node.log(), || fs::remove_file(&started).ok());
        interrupt(&mut node);
        if builds_left == 0 {
            node.etcd = etcd_bin("etcd");
        }
        node.start_keeper();
    }
    node
}

/// Returns the file that this etcdutl creates when it starts.
fn use_an_etcdutl_that_hangs(bed: &Bed, node: &mut Node) -> PathBuf {
    let image = bed.tmp.path().join("image");
    fs::create_dir(&image).unwrap();
    node.etcd = image.join("etcd");
    symlink(etcd_bin("etcd"), &node.etcd).unwrap();
    let etcdutl = image.join("etcdutl");
    fs::write(&etcdutl, "#!/bin/sh\n: > \"$0.started\"\nexec sleep infinity\n").unwrap();
    fs::set_permissions(&etcdutl, fs::Permissions::from_mode(0o755)).unwrap();
    etcdutl.with_extension("started")
}
