//! A pivot without relays is held before boot etcd's removal. From there it is aborted and
//! repeated, and then completed when boot etcd has no clients left.

use std::process::Command;
use std::time::Duration;

use crate::support::{Fixture, assert_clean, assert_unharmed, text_of};
use etcd_operator_witness::Invariant;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);

#[test]
#[ignore = "needs a test bed; soak"]
fn a_held_pivot_is_aborted_repeated_and_completed_when_boot_etcd_has_no_clients() {
    let fixture = Fixture::direct(3);
    pivot_until_held(&fixture);
    assert_eq!(fixture.members(), ["boot", "cp1-1", "cp2-1", "cp3-1"]);
    abort(&fixture);
    // Their data is kept, so the next members are of the next generation.
    pivot_until_held(&fixture);
    assert_eq!(fixture.members(), ["boot", "cp1-2", "cp2-2", "cp3-2"]);
    complete_without_clients(&fixture);
    assert_eq!(fixture.members(), ["cp1-2", "cp2-2", "cp3-2"]);
}

/// Takes the pivot to its gate, where boot etcd's removal is held because the command timed out.
fn pivot_until_held(fixture: &Fixture) {
    let output = fixture.pivot_command(3).args(["--timeout", "5", "-o", "json"]).output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{}", text_of(&output));
    let lines: Vec<Value> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect();
    let last = lines.last().expect("an outcome");
    assert_eq!((&last["outcome"], &last["exitCode"]), (&"timedOut".into(), &4.into()), "{last}");
    assert_eq!(fixture.cluster()["spec"]["selfHosted"]["holdBootRemoval"], true);
    fixture.until("the pivot is held before boot's removal", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "HoldBootRemoval"
    });
}

fn abort(fixture: &Fixture) {
    let verdict = fixture.under_witness(
        None,
        |_| {},
        || {
            let status = fixture.pivot_command(3).arg("--abort").status().unwrap();
            assert!(status.success(), "pivot --abort exited with {status}; {}", fixture.explain());
        },
    );
    assert_clean(&verdict);
    assert_eq!(fixture.members(), ["boot"]);
    for node in fixture.bed.options().all() {
        let manifest =
            fixture.bed.layout.disk(&node, "etc/kubernetes/manifests/etcd-kube-etcd.yaml");
        fixture.until("the manifests are gone", Duration::from_secs(30), || !manifest.exists());
    }
}

fn complete_without_clients(fixture: &Fixture) {
    // The new API servers list only the members, so the operator becomes boot etcd's only client.
    let seats: Vec<String> =
        fixture.bed.options().all().iter().map(|n| format!("https://{}:2379", n.ip())).collect();
    let verdict = fixture.under_witness(
        None,
        // Failures from stopping the temporary API server are the installer's concern. etcd may
        // also be slow while several API servers start on the same two cores.
        |options| {
            options.allow = vec![
                Invariant::FailedWrite,
                Invariant::TooFewWrites,
                Invariant::LostEvent,
                Invariant::Tolerance,
            ];
        },
        || {
            let status = Command::new(fixture.bed.layout.path("bin/bed"))
                .args(["handover", "--etcd-servers", &seats.join(",")])
                .status();
            assert!(status.unwrap().success(), "bed handover");
        },
    );
    let writes = &verdict.writes;
    println!(
        "THE HAND-OVER lost {} of {} writes, longest gap {:.0} ms",
        writes.failed, writes.due, writes.longest_gap_ms
    );
    assert!(verdict.clean, "{:#?}", verdict.violations);
    // The witness must not connect to boot etcd either.
    let verdict = fixture.under_witness(
        Some(3),
        |options| options.leave_boot_alone = true,
        || fixture.pivot(3),
    );
    assert_unharmed(&verdict);
}
