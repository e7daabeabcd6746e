//! The controller and the agents die in their calls, again and again, before and after them: in a pivot, and in what comes after it.

use std::time::Duration;

use crate::support::{Stage, assert_unharmed};
use etcd_operator_bed::faults::{Process, Signal, signal};
use etcd_operator_crash_plan::{Entry, Role, Then, When};
use etcd_operator_witness::{Invariant, Verdict};

/// More than one of a kind where the next is a matter of its own: another member, another field.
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

/// Where others died before it, boot has often ended by itself.
const MAY_BE_LEFT: &str = "signal KILL";

fn deaths(when: When, controller: &[&str], agent: &[&str]) -> Vec<Entry> {
    let die = |role, call: &str| Entry { role, call: call.to_owned(), when, then: Then::Die };
    let controller = controller.iter().map(|call| die(Role::Controller, call));
    controller.chain(agent.iter().map(|call| die(Role::Agent, call))).collect()
}

/// Runs `act` under the witness while these deaths come to pass; all but those that may be left must.
fn dying(
    stage: &Stage,
    size: Option<usize>,
    deaths: &[Entry],
    allow: &[Invariant],
    act: impl FnOnce(),
) -> Verdict {
    let faults = stage.faults();
    let verdict = stage.under_witness(
        size,
        |options| options.allow.extend(allow),
        || {
            faults.plan(deaths).unwrap();
            act();
        },
    );
    for met in faults.met().unwrap() {
        println!(
            "{:?} on {} died {:?} its call {}: {}",
            met.entry.role, met.node, met.entry.when, met.number, met.call
        );
    }
    let left: Vec<Entry> =
        faults.left().unwrap().into_iter().filter(|e| e.call != MAY_BE_LEFT).collect();
    assert_eq!(left, [], "these deaths did not come to pass");
    verdict
}

fn all_die(when: When) {
    let stage = Stage::with_crashing_operator();
    let verdict =
        dying(&stage, Some(3), &deaths(when, &CONTROLLER, &AGENT), &[], || stage.pivot(3));
    assert_unharmed(&verdict);
    assert_eq!(stage.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    stage.wait_for("Ready", Duration::from_secs(60));
}

#[test]
fn before_each_kind_of_call() {
    all_die(When::Before);
}

#[test]
fn after_each_kind_of_call() {
    all_die(When::After);
}

/// The calls by which members come and go after a pivot.
const KEEPING: [&str; 5] = [
    "PUT etcdclusters/kube-etcd/status",
    "PUT etcdmembers/",
    "MemberRemove",
    "MemberAdd",
    "MemberPromote",
];

#[test]
fn while_it_scales_and_replaces_a_member() {
    const LIMIT: Duration = Duration::from_secs(300);
    // A controller sees another member up for 145 s before it takes one away, and each that dies begins anew.
    const SHRINKS: Duration = Duration::from_secs(900);
    let stage = Stage::with_crashing_operator();
    stage.pivot(3);
    stage.wait_for("Ready", LIMIT);
    for when in [When::Before, When::After] {
        let agent = ["PATCH etcdmembers/"];
        let verdict = dying(&stage, None, &deaths(when, &KEEPING, &agent), &[], || {
            stage.scale(1, SHRINKS);
            stage.scale(3, LIMIT);
        });
        assert_unharmed(&verdict);

        let before = stage.members();
        let (node, own) = (
            stage.bed.options().node("cp3").unwrap(),
            before.iter().find(|m| m.starts_with("cp3")).expect("its member"),
        );
        let lost = ["MemberRemove", "MemberAdd", "MemberPromote"];
        // Whoever dies takes with it what was under way.
        let verdict =
            dying(&stage, None, &deaths(when, &lost, &[]), &[Invariant::FailedWrite], || {
                std::fs::remove_dir_all(
                    stage
                        .bed
                        .layout
                        .disk(&node, &format!("var/lib/etcd/kube-system/kube-etcd/{own}")),
                )
                .unwrap();
                signal(&node, Process::Etcd, Signal::Kill).unwrap();
                stage.until("another member is there", LIMIT, || {
                    stage.members().len() == 3 && stage.members() != before
                });
                stage.until("three are ready", LIMIT, || stage.cluster()["status"]["size"] == 3);
                stage.wait_for("Ready", LIMIT);
            });
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    }
}
