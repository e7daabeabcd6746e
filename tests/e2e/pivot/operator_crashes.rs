//! The controller and the agents crash repeatedly, before and after their calls, during a pivot and
//! in later operations.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{Process, Signal, signal};
use etcd_operator_crash_plan::{Entry, Role, Then, When};
use etcd_operator_witness::{Invariant, Verdict};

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

/// This crash may never fire: after the earlier ones, boot etcd has often exited by itself.
const MAY_NOT_FIRE: &str = "signal KILL";

fn crashes(when: When, controller: &[&str], agent: &[&str]) -> Vec<Entry> {
    let die = |role, call: &str| Entry { role, call: call.to_owned(), when, then: Then::Die };
    let controller = controller.iter().map(|call| die(Role::Controller, call));
    controller.chain(agent.iter().map(|call| die(Role::Agent, call))).collect()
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

fn crash_at_all_calls(when: When) {
    let fixture = Fixture::with_crashing_operator();
    let verdict = with_crashes(&fixture, Some(3), &crashes(when, &CONTROLLER, &AGENT), &[], || {
        fixture.pivot(3)
    });
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.wait_for("Ready", Duration::from_secs(60));
}

#[test]
fn before_each_kind_of_call() {
    crash_at_all_calls(When::Before);
}

#[test]
fn after_each_kind_of_call() {
    crash_at_all_calls(When::After);
}

/// The calls that add and remove members after a pivot.
const MEMBERSHIP_CALLS: [&str; 5] = [
    "PUT etcdclusters/kube-etcd/status",
    "PUT etcdmembers/",
    "MemberRemove",
    "MemberAdd",
    "MemberPromote",
];

#[test]
fn during_scaling_and_member_replacement() {
    const LIMIT: Duration = Duration::from_secs(300);
    let fixture = Fixture::with_crashing_operator();
    fixture.pivot(3);
    fixture.wait_for("Ready", LIMIT);
    for when in [When::Before, When::After] {
        let agent = ["PATCH etcdmembers/"];
        let verdict =
            with_crashes(&fixture, None, &crashes(when, &MEMBERSHIP_CALLS, &agent), &[], || {
                fixture.scale(1, LIMIT);
                fixture.scale(3, LIMIT);
            });
        assert_clean(&verdict);

        let before = fixture.members();
        let (node, own) = (
            fixture.bed.options().node("cp3").unwrap(),
            before.iter().find(|m| m.starts_with("cp3")).expect("its member"),
        );
        let lost = ["MemberRemove", "MemberAdd", "MemberPromote"];
        // Requests in flight at the killed member may fail.
        let verdict = with_crashes(
            &fixture,
            None,
            &crashes(when, &lost, &[]),
            &[Invariant::FailedWrite],
            || {
                std::fs::remove_dir_all(
                    fixture
                        .bed
                        .layout
                        .disk(&node, &format!("var/lib/etcd/kube-system/kube-etcd/{own}")),
                )
                .unwrap();
                signal(&node, Process::Etcd, Signal::Kill).unwrap();
                fixture.until("the member is replaced", LIMIT, || {
                    fixture.members().len() == 3 && fixture.members() != before
                });
                fixture
                    .until("three are ready", LIMIT, || fixture.cluster()["status"]["size"] == 3);
                fixture.wait_for("Ready", LIMIT);
            },
        );
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    }
}
