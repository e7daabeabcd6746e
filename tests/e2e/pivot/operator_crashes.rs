//! The controller and the agents crash repeatedly, before and after their calls, during a pivot and
//! in later operations.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{Process, Signal, signal};
use etcd_operator_crash_plan::{Entry, Role, Then, When};
use etcd_operator_witness::{Invariant, Verdict};

const LIMIT: Duration = Duration::from_secs(400);

/// A call is listed twice where the second one differs, for example in its member or field.
const CONTROLLER: [&str; 18] = [
    "PUT leases/",
    "POST etcdmembers",
    "GET secrets/",
    "PUT etcdmembers/",
    "PUT etcdclusters/kube-etcd/status",
    "Status",
    "MemberAdd",
    "MemberAdd",
    "PUT etcdmembers/",
    "MemberPromote",
    "MemberPromote",
    "PATCH configmaps/",
    "MemberList",
    "WriteAndRead",
    "HashKV",
    "MoveLeader",
    "Watch",
    "MemberRemove",
];
const AGENT: [&str; 6] = [
    "PATCH etcdmembers/",
    "Snapshot",
    "WATCH etcdmembers",
    "signal TERM",
    "MemberList",
    "signal KILL",
];

/// The calls that add and remove members after a pivot.
const MEMBERSHIP_CALLS: [&str; 5] = [
    "PUT etcdclusters/kube-etcd/status",
    "PUT etcdmembers/",
    "MemberRemove",
    "MemberAdd",
    "MemberPromote",
];

/// This crash may never fire: after the earlier ones, boot etcd has often exited by itself.
const MAY_NOT_FIRE: &str = "signal KILL";

/// A crash before each of these calls, and another after it.
fn crashes(controller: &[&str], agent: &[&str]) -> Vec<Entry> {
    let die = |role, call: &str| {
        [When::Before, When::After].map(|when| Entry {
            role,
            call: call.to_owned(),
            when,
            then: Then::Die,
        })
    };
    let controller = controller.iter().flat_map(|call| die(Role::Controller, call));
    controller.chain(agent.iter().flat_map(|call| die(Role::Agent, call))).collect()
}

/// Runs `act` under the witness with these crashes planned. All except [`MAY_NOT_FIRE`] must fire.
fn with_crashes(
    fixture: &Fixture,
    size: Option<usize>,
    crashes: &[Entry],
    allow: &[Invariant],
    act: impl FnOnce(),
) -> Verdict {
    let faults = fixture.faults();
    let verdict = fixture.under_witness(
        size,
        |options| {
            light_load(options);
            options.allow.extend(allow);
        },
        || {
            faults.plan(crashes).unwrap();
            act();
        },
    );
    for fired in faults.fired().unwrap() {
        println!(
            "{:?} on {} died {:?} its call {}: {}",
            fired.entry.role, fired.node, fired.entry.when, fired.number, fired.call
        );
    }
    let left: Vec<Entry> =
        faults.pending().unwrap().into_iter().filter(|e| e.call != MAY_NOT_FIRE).collect();
    assert_eq!(left, [], "these crashes did not fire");
    verdict
}

#[test]
#[ignore = "needs a test bed"]
fn in_a_pivot_in_scaling_and_in_a_replacement() {
    let fixture = Fixture::with_crashing_operator();
    let planned = crashes(&CONTROLLER, &AGENT);
    // Each crash costs a restart of the pod or a change of the Lease, about 12 s.
    let pivot = || drop(fixture.succeed(fixture.pivot_command(3).arg("--timeout=1200")));
    assert_clean(&with_crashes(&fixture, Some(3), &planned, &[], pivot));
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.wait_for("Ready", LIMIT);

    let planned = crashes(&MEMBERSHIP_CALLS, &["PATCH etcdmembers/"]);
    assert_clean(&with_crashes(&fixture, None, &planned, &[], || {
        fixture.scale(1, LIMIT);
        fixture.scale(3, LIMIT);
    }));

    let planned = crashes(&["MemberRemove", "MemberAdd", "MemberPromote"], &[]);
    // Requests in flight at the killed member may fail.
    let allow = [Invariant::FailedWrite];
    let verdict = with_crashes(&fixture, None, &planned, &allow, || lose_a_member(&fixture));
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
}

/// Deletes the data of the member on cp3, and waits for its replacement.
fn lose_a_member(fixture: &Fixture) {
    let (node, before) = (fixture.bed.options().node("cp3").unwrap(), fixture.members());
    let own = before.iter().find(|m| m.starts_with("cp3")).expect("its member");
    let data = fixture.bed.layout.disk(&node, &format!("var/lib/etcd/kube-system/kube-etcd/{own}"));
    std::fs::remove_dir_all(data).unwrap();
    signal(&node, Process::Etcd, Signal::Kill).unwrap();
    // The new member is listed before the last crash, which follows its promotion.
    fixture
        .until("all crashes have fired", LIMIT, || fixture.faults().pending().unwrap().is_empty());
    fixture.until("the member is replaced", LIMIT, || {
        let now = fixture.members();
        now.len() == 3 && now != before
    });
    fixture.until("three are ready", LIMIT, || fixture.cluster()["status"]["size"] == 3);
    fixture.wait_for("Ready", LIMIT);
}
