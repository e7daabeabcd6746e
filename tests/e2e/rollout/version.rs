//! `spec.version` and `spec.pod` are changed on running members, under load.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use crate::support::{Fixture, assert_clean};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::Node;
use etcd_operator_witness::Invariant;

const LIMIT: Duration = Duration::from_secs(600);
/// The bed's own version, the next minor version, and a patch release of that which no node has.
const BEFORE: &str = "3.6.18";
const NEXT: &str = "3.7.5";
const ABSENT: &str = "3.7.2";

fn patch(fixture: &Fixture, spec: &str) {
    let patch = format!(r#"{{"spec":{spec}}}"#);
    fixture
        .bed
        .kubectl(&["patch", "etcd", "kube-etcd", "-n", "kube-system", "--type=merge", "-p", &patch])
        .unwrap();
}

/// The PID of each node's etcd.
fn etcds(fixture: &Fixture) -> BTreeMap<String, i32> {
    let of = |node: &Node| {
        let pid = *faults::find(node, Process::Etcd).unwrap().first()?;
        Some((node.name.clone(), pid))
    };
    fixture.bed.options().all().iter().filter_map(of).collect()
}

/// The nodes whose healthy members run this version, according to the status.
fn nodes_running(fixture: &Fixture, version: &str) -> Vec<String> {
    let cluster = fixture.cluster();
    let states = cluster["status"]["memberStates"].as_array().cloned().unwrap_or_default();
    let with = states.iter().filter(|m| m["version"] == version && m["healthy"] == true);
    with.filter_map(|m| Some(m["node"].as_str()?.to_owned())).collect()
}

fn until_blocked(fixture: &Fixture, reason: &str) -> String {
    fixture.until(&format!("the rollout is blocked with {reason}"), LIMIT, || {
        fixture.cluster()["status"]["reason"] == reason
    });
    fixture.cluster()["status"]["message"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "needs a test bed and etcd 3.7; soak"]
fn another_version_rolls_out_one_member_at_a_time_and_a_bad_pod_is_rolled_back() {
    let fixture = Fixture::with_short_timers(3);
    fixture.pivot(3);
    fixture.wait_for("Ready", LIMIT);
    let (before, leader) = (etcds(&fixture), fixture.leader());

    // No member is restarted for an image that no node can pull.
    patch(&fixture, &format!(r#"{{"version":"{ABSENT}"}}"#));
    fixture.until("the nodes are asked to check the image", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "RollOutPrepared"
    });
    let message = fixture.cluster()["status"]["message"].as_str().unwrap().to_owned();
    assert!(message.contains(ABSENT) && message.contains("proof-etcd-kube-etcd"), "{message}");
    std::thread::sleep(Duration::from_secs(20));
    assert_eq!(etcds(&fixture), before);

    upgrade(&fixture, &before, leader);

    // A downgrade by two minor versions is rejected.
    patch(&fixture, r#"{"version":"3.5.33"}"#);
    let message = until_blocked(&fixture, "InvalidSpec");
    assert!(message.contains("3.6.x"), "{message}");
    patch(&fixture, &format!(r#"{{"version":"{NEXT}"}}"#));
    fixture.wait_for("Ready", LIMIT);

    roll_back_a_bad_pod(&fixture);
    let took = fixture.power_cut_and_back();
    println!("/readyz {:.1} s after the power was back", took.as_secs_f32());
    downgrade(&fixture);
}

fn upgrade(fixture: &Fixture, before: &BTreeMap<String, i32>, leader: String) {
    let taken = snapshots(fixture);
    fixture.bed.load_etcd("etcd-3.7", &format!("v{NEXT}")).unwrap();
    let mut order: Vec<String> = Vec::new();
    let verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || {
            let started = Instant::now();
            patch(
                fixture,
                &format!(r#"{{"version":"{NEXT}","pod":{{"labels":{{"team":"infra"}}}}}}"#),
            );
            fixture.until("all members run the new version", LIMIT, || {
                let down = before.len() - etcds(fixture).len();
                assert!(down <= 1, "more than one is down");
                for node in nodes_running(fixture, NEXT) {
                    if !order.contains(&node) {
                        order.push(node);
                    }
                }
                order.len() == 3
            });
            fixture.wait_for("Ready", LIMIT);
            println!("== three members of {NEXT} after {:.1} s", started.elapsed().as_secs_f32());
        },
    );
    assert_clean(&verdict);
    assert_eq!(order.last(), Some(&leader), "the leader is the last: {order:?}");
    let pods = fixture
        .bed
        .kubectl(&["get", "pods", "-n", "kube-system", "-l", "team=infra", "-o", "name"])
        .unwrap();
    assert_eq!(pods.lines().count(), 3, "{pods}");
    fixture.until("the image check pods are gone", LIMIT, || {
        !fixture
            .bed
            .kubectl(&["get", "pods", "-n", "kube-system", "-o", "name"])
            .unwrap()
            .contains("proof-etcd")
    });
    let new = snapshots(fixture).difference(&taken).count();
    assert_eq!(new, 1, "one snapshot of a member, before the first restart");
}

fn roll_back_a_bad_pod(fixture: &Fixture) {
    // The kubelet rejects the new pod, and the member is rolled back to the previous one.
    let after = etcds(fixture);
    let verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || {
            fixture.patch_spec(&serde_json::json!({"pod": fixture.pod_that_does_not_fit()}));
            let message = until_blocked(fixture, "RollOutFailed");
            assert!(message.contains("failed to start"), "{message}");
            fixture.until("three serve", LIMIT, || nodes_running(fixture, NEXT).len() == 3);
        },
    );
    assert_clean(&verdict);
    let now = etcds(fixture);
    assert_eq!(
        now.iter().filter(|(node, pid)| after[*node] != **pid).count(),
        1,
        "only one member was restarted: {after:?} {now:?}"
    );
    patch(fixture, r#"{"pod":{"resources":null}}"#);
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(etcds(fixture), now, "nothing was restarted");
}

/// etcd converts its data, and then the members restart one at a time as in the upgrade.
fn downgrade(fixture: &Fixture) {
    fixture.wait_for("Ready", LIMIT);
    let mut converted = SystemTime::UNIX_EPOCH;
    let mut verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || {
            let started = Instant::now();
            patch(fixture, &format!(r#"{{"version":"{BEFORE}"}}"#));
            fixture.until("the data is converted", LIMIT, || {
                fixture
                    .etcd_logs()
                    .iter()
                    .any(|log| log.contains("Cluster version downgrade detected, forcing snapshot"))
            });
            converted = SystemTime::now();
            fixture.until("all members run the old version", LIMIT, || {
                nodes_running(fixture, BEFORE).len() == 3
            });
            fixture.wait_for("Ready", LIMIT);
            println!(
                "== three members of {BEFORE} again after {:.1} s",
                started.elapsed().as_secs_f32()
            );
        },
    );
    // All members write that snapshot at the same moment to the shared disk, which delays their
    // responses.
    let at = converted.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64()
        - verdict.started_unix_ms as f64 / 1000.0;
    verdict
        .violations
        .retain(|v| v.invariant != Invariant::Tolerance || !(at - 5.0..at + 5.0).contains(&v.at));
    verdict.clean = verdict.violations.is_empty();
    assert_clean(&verdict);
    let events = fixture
        .bed
        .kubectl(&["get", "events", "-n", "kube-system", "-o", "jsonpath={.items[*].reason}"])
        .unwrap();
    assert!(events.contains("EnableDowngrade") && !events.contains("CancelDowngrade"), "{events}");
}

/// The members' snapshots on the nodes.
fn snapshots(fixture: &Fixture) -> BTreeSet<PathBuf> {
    let of = |node: &Node| {
        let dir =
            fixture.bed.layout.disk(node, "var/lib/etcd-operator/kube-system/kube-etcd/snapshots");
        std::fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path())
    };
    let is_snapshot = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("member-") && name.ends_with(".db")
    };
    fixture.bed.options().all().iter().flat_map(of).filter(is_snapshot).collect()
}
