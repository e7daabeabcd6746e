//! A new member is partitioned as it joins: it is evicted, another node takes its place, and
//! clients notice nothing.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Direction};
use etcd_operator_crash_plan::When;

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn a_starved_learner_is_evicted_and_another_node_takes_its_place() {
    let fixture = Fixture::with_short_timers(4);
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();

    let verdict = fixture.under_witness(Some(3), light_load, || {
        let held = fixture.hold_next(When::Before, "MemberAdd");
        let pivot = fixture.start_pivot(3);
        fixture.until_held(held, "the learners are about to be added");
        // The node's agent still reaches the load balancer, but not boot etcd or the first
        // member.
        faults::partition(fixture.bed.options(), "cp2", "cp1", Direction::Both).unwrap();
        fixture.faults().release(held).unwrap();
        fixture.await_pivot(pivot);
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp3-1", "cp4-1"]);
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
        .unwrap_or_else(|| panic!("no EvictLearner Event: {events}"));
    assert!(eviction.contains("cp2") && eviction.contains("port 2380"), "{eviction}");

    // The reconnected node is not counted as a member and does not become one.
    faults::heal(fixture.bed.options()).unwrap();
    fixture.wait_for("Ready", Duration::from_secs(120));
    assert_eq!(fixture.members(), ["cp1-1", "cp3-1", "cp4-1"]);
}
