//! A member that is paused, slow, partitioned or without its Node object is not dead: it is not replaced, even though a node is
//! free and the replacement timeout has passed.

use std::cell::Cell;
use std::time::Duration;

use crate::support::Stage;
use etcd_operator_bed::faults::{self, Direction, Process, Signal};
use etcd_operator_witness::Invariant;

const LIMIT: Duration = Duration::from_secs(300);
/// What a bad disk may take for one write.
const DISK_DELAY: Duration = Duration::from_millis(400);
/// 30 s longer than a voter must be down, with its node, to be replaced.
const LASTS: Duration =
    Duration::from_secs(etcd_operator_crash_plan::short::REPLACE_AFTER.as_secs() + 30);

#[test]
fn paused_slow_and_cut_off_members_are_not_replaced() {
    let stage = Stage::with_short_timers(4);
    stage.pivot(3);
    stage.wait_for("Ready", LIMIT);
    let before = stage.members();
    // The API server, on cp1, has two ways left.
    let node = stage.bed.options().node("cp3").unwrap();
    let options = stage.bed.options();
    let verdict = stage.under_witness(
        None,
        // What is under way at the member in that moment may fail.
        |options| options.allow.extend([Invariant::FailedWrite, Invariant::Tolerance]),
        || {
            let outlasts = |what: &str, begin: &dyn Fn(), end: &dyn Fn()| {
                begin();
                std::thread::sleep(LASTS);
                assert_eq!(stage.members(), before, "{what}");
                end();
                stage.wait_for("Ready", LIMIT);
                assert_eq!(stage.members(), before, "{what}");
                println!("== {what} for {} s, and a member again", LASTS.as_secs());
            };
            let etcd = |signal| drop(faults::signal(&node, Process::Etcd, signal).unwrap());
            stage.let_lead(&format!("https://{}:2379", node.ip()));
            outlasts("paused while it led", &|| etcd(Signal::Pause), &|| etcd(Signal::Resume));
            let heal = || faults::heal(options).unwrap();
            outlasts(
                "on a slow link",
                &|| faults::link(&node, Some("30%"), Some("256kbit")).unwrap(),
                &heal,
            );
            for (who, leads) in [("the leader", "cp3"), ("a follower", "cp1")] {
                stage.let_lead(&format!("https://{}:2379", options.node(leads).unwrap().ip()));
                let disk = Cell::new(None);
                let slow =
                    || disk.set(Some(faults::slow_disk(&node, Process::Etcd, DISK_DELAY).unwrap()));
                outlasts(&format!("{who}, on a slow disk"), &slow, &|| drop(disk.take()));
            }
            let cut = || {
                ["cp1", "cp2", "cp4"].iter().for_each(|other| {
                    faults::partition(options, "cp3", other, Direction::Both).unwrap()
                })
            };
            outlasts("cut off", &cut, &heal);
            let kubectl = |args: &[&str]| drop(stage.bed.kubectl(args).unwrap());
            // A kubelet registers its node when it starts.
            let register = || {
                faults::signal(&node, Process::Kubelet, Signal::Kill).unwrap();
                stage.until("the node is back", LIMIT, || {
                    stage.bed.kubectl(&["get", "node", "cp3"]).is_ok()
                });
                kubectl(&["label", "node", "cp3", "node-role.kubernetes.io/control-plane="]);
            };
            outlasts("without its Node object", &|| kubectl(&["delete", "node", "cp3"]), &register);
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!("{} of {} writes failed", verdict.writes.failed, verdict.writes.due);
}
