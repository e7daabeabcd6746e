//! A member that is paused, slow, partitioned or without its Node object is not dead: it is not
//! replaced, even though a node is free and the replacement timeout has passed.

use std::cell::Cell;
use std::time::Duration;

use crate::support::Fixture;
use etcd_operator_bed::faults::{self, Direction, Process, Signal};
use etcd_operator_witness::Invariant;

const LIMIT: Duration = Duration::from_secs(300);
/// The time that a bad disk may take for one write.
const DISK_DELAY: Duration = Duration::from_millis(400);
/// The duration of each fault: 30 s more than a voter and its node must be down before a
/// replacement.
const LASTS: Duration =
    Duration::from_secs(etcd_operator_crash_plan::short::REPLACE_AFTER.as_secs() + 30);

#[test]
#[ignore = "needs a test bed and strace; soak; one core"]
fn paused_slow_and_cut_off_members_are_not_replaced() {
    let fixture = Fixture::with_short_timers(4);
    fixture.pivot(3);
    fixture.wait_for("Ready", LIMIT);
    let before = fixture.members();
    // The API server on cp1 can still reach two members.
    let node = fixture.bed.options().node("cp3").unwrap();
    let options = fixture.bed.options();
    let verdict = fixture.under_witness(
        None,
        // Requests in flight at the member may fail.
        |options| options.allow.extend([Invariant::FailedWrite, Invariant::Tolerance]),
        || {
            let outlasts = |what: &str, begin: &dyn Fn(), end: &dyn Fn()| {
                begin();
                std::thread::sleep(LASTS);
                assert_eq!(fixture.members(), before, "{what}");
                end();
                fixture.wait_for("Ready", LIMIT);
                assert_eq!(fixture.members(), before, "{what}");
                println!("== {what} for {} s, and a member again", LASTS.as_secs());
            };
            let etcd = |signal| drop(faults::signal(&node, Process::Etcd, signal).unwrap());
            fixture.make_leader(&format!("https://{}:2379", node.ip()));
            outlasts("paused while it led", &|| etcd(Signal::Pause), &|| etcd(Signal::Resume));
            let heal = || faults::heal(options).unwrap();
            outlasts(
                "on a slow link",
                &|| faults::link(&node, Some("30%"), Some("256kbit")).unwrap(),
                &heal,
            );
            for (who, leads) in [("the leader", "cp3"), ("a follower", "cp1")] {
                fixture.make_leader(&format!("https://{}:2379", options.node(leads).unwrap().ip()));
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
            // On a busy machine `/readyz` can time out, and the load balancer then closes kubectl's
            // connection.
            let kubectl = |args: &[&str]| {
                fixture.until(&args.join(" "), LIMIT, || fixture.bed.kubectl(args).is_ok());
            };
            let delete_node = || kubectl(&["delete", "node", "cp3", "--ignore-not-found"]);
            // A kubelet registers its node when it starts.
            let register = || {
                faults::signal(&node, Process::Kubelet, Signal::Kill).unwrap();
                kubectl(&["label", "node", "cp3", "node-role.kubernetes.io/control-plane="]);
            };
            outlasts("without its Node object", &delete_node, &register);
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!("{} of {} writes failed", verdict.writes.failed, verdict.writes.due);
}
