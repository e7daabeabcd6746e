//! A new member is partitioned as it joins: it is evicted, another node takes its place, and clients notice nothing.

use std::time::Duration;

use crate::support::{Stage, assert_clean};
use etcd_operator_bed::faults::{self, Direction};
use etcd_operator_crash_plan::When;

#[test]
fn a_starved_learner_is_evicted_and_another_node_takes_its_place() {
    let stage = Stage::with_short_timers(4);
    let kubectl = |args: &[&str]| stage.bed.kubectl(args).unwrap();

    let verdict = stage.under_witness(
        Some(3),
        |_| {},
        || {
            let held = stage.hold_next(When::Before, "MemberAdd");
            let pivot = stage.begin_pivot(3);
            stage.until_held(held, "the learners are about to be added");
            // Its agent goes on by the load balancer; boot and the first member are out of reach.
            faults::partition(stage.bed.options(), "cp2", "cp1", Direction::Both).unwrap();
            stage.faults().let_go(held).unwrap();
            stage.end_pivot(pivot);
        },
    );
    assert_clean(&verdict);
    assert_eq!(stage.members(), ["cp1-1", "cp3-1", "cp4-1"]);
    let events = kubectl(&[
        "get",
        "events",
        "-n",
        "kube-system",
        "-o",
        "jsonpath={range .items[*]}{.reason}: {.message}{'\\n'}{end}",
    ]);
    let eviction = events
        .lines()
        .find(|l| l.starts_with("EvictLearner"))
        .unwrap_or_else(|| panic!("no Event of it: {events}"));
    assert!(eviction.contains("cp2") && eviction.contains("port 2380"), "{eviction}");

    // The node that is back is not taken for a member, nor does it become one by itself.
    faults::heal(stage.bed.options()).unwrap();
    stage.wait_for("Ready", Duration::from_secs(120));
    assert_eq!(stage.members(), ["cp1-1", "cp3-1", "cp4-1"]);
}
