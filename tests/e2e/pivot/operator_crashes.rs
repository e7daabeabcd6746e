//! The controller and the agents crash during a pivot and in later operations. The simulation
//! crashes them at every call, so two crashes in each operation suffice to test the real restart.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{Process, Signal, signal};
use etcd_operator_crash_plan::{Entry, Role, Then, When};
use etcd_operator_witness::{Invariant, Verdict};

const LIMIT: Duration = Duration::from_secs(400);

/// A crash right after this call, before the process can record its effect.
fn crash_after(role: Role, call: &str) -> Entry {
    Entry { role, call: call.to_owned(), when: When::After, then: Then::Die }
}

/// Runs `act` under the witness with these crashes planned. All must fire.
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
    assert_eq!(faults.pending().unwrap(), [], "these crashes did not fire");
    verdict
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn in_a_pivot_in_scaling_and_in_a_replacement() {
    let fixture = Fixture::with_crashing_operator();
    let planned =
        [crash_after(Role::Controller, "MemberAdd"), crash_after(Role::Agent, "signal TERM")];
    let pivot = || drop(fixture.succeed(fixture.pivot_command(3).arg("--timeout=1200")));
    assert_clean(&with_crashes(&fixture, Some(3), &planned, &[], pivot));
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.wait_for("Ready", LIMIT);

    let planned = ["MemberRemove", "MemberAdd"].map(|call| crash_after(Role::Controller, call));
    assert_clean(&with_crashes(&fixture, None, &planned, &[], || {
        fixture.scale(1, LIMIT);
        fixture.scale(3, LIMIT);
    }));

    let planned = ["MemberRemove", "MemberPromote"].map(|call| crash_after(Role::Controller, call));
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
