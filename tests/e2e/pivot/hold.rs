//! A pivot is held before boot etcd's removal. From there it is aborted and repeated, or completed
//! when boot etcd has no clients left.

use std::process::Command;
use std::time::Duration;

use crate::support::{Fixture, assert_clean, assert_unharmed, text_of};
use etcd_operator_witness::Invariant;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);

/// A pivot at its gate: three voters beside boot etcd, whose removal is held because the command
/// timed out.
fn held_before_the_removal() -> Fixture {
    let fixture = Fixture::direct(3);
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
    assert_eq!(fixture.members(), ["boot", "cp1-1", "cp2-1", "cp3-1"]);
    fixture
}

#[test]
fn an_aborted_pivot_loses_no_write_and_can_be_repeated() {
    let fixture = held_before_the_removal();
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
    // Their data is kept, so the next members are of the next generation.
    fixture.pivot(3);
    assert_eq!(fixture.members(), ["cp1-2", "cp2-2", "cp3-2"]);
}

#[test]
fn boot_etcd_is_removed_when_it_has_no_clients() {
    let fixture = held_before_the_removal();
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
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}
