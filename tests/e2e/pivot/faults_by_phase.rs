//! Faults in the phases of a pivot: a power cut of all nodes, or a failure of the API server or of
//! boot etcd. The operator pauses at a typical call of the phase, so that the fault happens there.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};
use etcd_operator_bed::faults::{self, Process, Signal};
use etcd_operator_crash_plan::{Entry, Role, Then, When};
use etcd_operator_witness::Invariant;

/// The timeout for reaching a phase, including the restarts before it.
const LIMIT: Duration = Duration::from_secs(300);

type Point = (Role, When, &'static str);

/// One call per phase, in pivot order, and both sides of each membership call. The agent's SIGKILL
/// is omitted: after an earlier fault, boot etcd has often exited by itself.
const PHASES: [Point; 10] = [
    (Role::Controller, When::After, "POST etcdmembers"),
    (Role::Agent, When::Before, "Snapshot"),
    (Role::Controller, When::Before, "MemberAdd"),
    (Role::Controller, When::After, "MemberAdd"),
    (Role::Controller, When::Before, "MemberPromote"),
    (Role::Controller, When::After, "MemberPromote"),
    (Role::Controller, When::Before, "WriteAndRead"),
    (Role::Controller, When::After, "MoveLeader"),
    (Role::Controller, When::Before, "MemberRemove"),
    (Role::Controller, When::After, "MemberRemove"),
];

/// Starts a pivot and calls `fault` whenever a process pauses at one of the points. `fault` gets a
/// function that resumes the process. That function plans the next point first, so that it cannot
/// be missed.
fn pivot_with(fixture: &Fixture, points: &[Point], mut fault: impl FnMut(usize, &str, &dyn Fn())) {
    let faults = fixture.faults();
    let set = |number: usize| {
        let next: Vec<Entry> = points
            .get(number)
            .into_iter()
            .map(|(role, when, call)| hold(*role, *when, call))
            .collect();
        faults.plan(&next).unwrap();
    };
    set(0);
    let pivot = fixture.start_pivot(3);
    for (number, (role, when, call)) in points.iter().enumerate() {
        fixture.until(&format!("{role:?} {when:?} {call}"), LIMIT, || faults.holds(number));
        println!("== {when:?} {call}");
        fault(number, call, &|| {
            set(number + 1);
            faults.release(number).unwrap();
        });
    }
    fixture.await_pivot(pivot);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    fixture.wait_for("Ready", Duration::from_secs(60));
}

fn hold(role: Role, when: When, call: &str) -> Entry {
    Entry { role, call: call.to_owned(), when, then: Then::Hold }
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn all_nodes_lose_power_with_two_voters_and_before_boot_etcd_is_removed() {
    // The simulation cuts the power at every call. At these two, a cold start has most to decide.
    let points = [
        (Role::Controller, When::After, "MemberPromote"),
        (Role::Controller, When::Before, "MemberRemove"),
    ];
    let fixture = Fixture::with_crashing_operator();
    let nodes = fixture.bed.options().all();
    let verdict = fixture.under_witness(
        Some(3),
        // Writes fail while the power is off, but acknowledged writes must survive.
        |options| {
            options.allow = vec![
                Invariant::FailedWrite,
                Invariant::TooFewWrites,
                Invariant::Tolerance,
                Invariant::Blind,
            ];
        },
        || {
            pivot_with(&fixture, &points, |_, _, release| {
                fixture.bed.power_cut(&nodes).unwrap();
                release();
                fixture.bed.start(&nodes).unwrap();
                let took = fixture.bed.wait_api().unwrap();
                println!("/readyz {:.1} s after the power was back", took.as_secs_f32());
            });
        },
    );
    assert!(verdict.clean, "{:#?}", verdict.violations);
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn the_api_server_stops_at_each_phase() {
    let fixture = Fixture::with_crashing_operator();
    let node = fixture.bed.options().boot().unwrap();
    let verdict = fixture.under_witness(
        Some(3),
        // The API server's downtime is tolerated, but acknowledged writes must survive.
        |options| {
            options.allow = vec![Invariant::FailedWrite, Invariant::TooFewWrites, Invariant::Blind]
        },
        || {
            pivot_with(&fixture, &PHASES, |number, _, release| {
                // The API server is alternately paused for longer than a request's timeout, and
                // killed.
                let signal =
                    |signal| faults::signal(&node, Process::KubeApiserver, signal).map(drop);
                if number % 2 == 0 {
                    signal(Signal::Pause).unwrap();
                    release();
                    std::thread::sleep(Duration::from_secs(8));
                    signal(Signal::Resume).unwrap();
                } else {
                    signal(Signal::Kill).unwrap();
                    release();
                }
                fixture.bed.wait_api().unwrap();
            });
        },
    );
    assert!(verdict.clean, "{:#?}", verdict.violations);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn boot_dies_around_each_join() {
    let fixture = Fixture::with_crashing_operator();
    let node = fixture.bed.options().boot().unwrap();
    let join = (Role::Controller, When::After, "MemberPromote");
    let points = [(Role::Controller, When::Before, "MemberAdd"), join, join, join];
    let verdict = fixture.under_witness(
        Some(3),
        // While boot etcd is the only voter or one of two, writes need it.
        |options| {
            options.allow = vec![
                Invariant::FailedWrite,
                Invariant::TooFewWrites,
                Invariant::Tolerance,
                Invariant::Blind,
            ]
        },
        || {
            pivot_with(&fixture, &points, |_, _, release| {
                // With two other voters, the pivot goes on before the kubelet has restarted it.
                fixture.until("boot etcd runs and is killed", LIMIT, || {
                    faults::signal(&node, Process::BootEtcd, Signal::Kill).is_ok()
                });
                release();
            });
        },
    );
    assert!(verdict.clean, "{:#?}", verdict.violations);
}

#[test]
#[ignore = "needs a test bed; soak; light load"]
fn a_controller_that_was_paused_for_longer_than_its_lease_does_no_harm() {
    let fixture = Fixture::with_crashing_operator();
    let before = |call| (Role::Controller, When::Before, call);
    // The simulation runs two leading controllers through all calls.
    let points = [before("MemberAdd"), before("MemberRemove")];
    let holder = || {
        let lease = [
            "get",
            "lease",
            "etcd-operator",
            "-n",
            "kube-system",
            "-o",
            "jsonpath={.spec.holderIdentity}",
        ];
        fixture.bed.kubectl(&lease).unwrap_or_default()
    };
    let verdict = fixture.under_witness(Some(3), light_load, || {
        pivot_with(&fixture, &points, |_, call, release| {
            let old = holder();
            let node = fixture
                .bed
                .kubectl(&[
                    "get",
                    "pod",
                    &old,
                    "-n",
                    "kube-system",
                    "-o",
                    "jsonpath={.spec.nodeName}",
                ])
                .unwrap();
            let node = fixture.bed.options().node(&node).unwrap();
            // This pauses the whole process, including its timers. It resumes in the middle of
            // its call.
            faults::signal(&node, Process::Controller, Signal::Pause).unwrap();
            fixture.until("another controller leads", LIMIT, || {
                !holder().is_empty() && holder() != old
            });
            println!("{} leads instead of {old}, which is paused before its {call}", holder());
            std::thread::sleep(Duration::from_secs(3));
            release();
            faults::signal(&node, Process::Controller, Signal::Resume).unwrap();
        });
    });
    assert_clean(&verdict);
}
