//! `kubectl drain` of control-plane nodes: one at a time is allowed, and a second is blocked.

use std::time::Duration;

use crate::support::{Fixture, assert_clean, light_load};

const LIMIT: Duration = Duration::from_secs(180);

fn drain(fixture: &Fixture, node: &str, seconds: u32) -> Result<String, String> {
    let timeout = format!("--timeout={seconds}s");
    fixture
        .bed
        .kubectl(&["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", &timeout])
        .map_err(|error| error.to_string())
}

/// Waits for a ready guard pod on each of these nodes.
fn until_guarded(fixture: &Fixture, nodes: &[&str]) {
    let query = "jsonpath={range \
        .items[*]}{.spec.nodeName}={.status.conditions[?(@.type==\"Ready\")].status} {end}";
    let guards = [
        "get",
        "pods",
        "-n",
        "kube-system",
        "-l",
        "app.kubernetes.io/component=guard",
        "-o",
        query,
    ];
    fixture.until(&format!("a ready guard on each of {nodes:?}"), LIMIT, || {
        let mut found: Vec<String> = fixture
            .bed
            .kubectl(&guards)
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        found.sort();
        found == nodes.iter().map(|node| format!("{node}=True")).collect::<Vec<_>>()
    });
}

#[test]
#[ignore = "needs a test bed; core soak; light load"]
fn a_drain_that_would_break_quorum_is_blocked() {
    let fixture = Fixture::pivoted(3);
    until_guarded(&fixture, &["cp1", "cp2", "cp3"]);
    let verdict = fixture.under_witness(None, light_load, || {
        // One of three nodes may be drained, and its static pod stays.
        drain(&fixture, "cp2", 120).unwrap();
        let refused = drain(&fixture, "cp3", 20).expect_err("the second drain is blocked");
        assert!(refused.contains("disruption budget"), "{refused}");
        assert_eq!(fixture.members().len(), 3);
        fixture.bed.kubectl(&["uncordon", "cp3"]).unwrap();
        fixture.bed.kubectl(&["uncordon", "cp2"]).unwrap();
        until_guarded(&fixture, &["cp1", "cp2", "cp3"]);
        // Now the other node may be drained.
        drain(&fixture, "cp3", 120).unwrap();
        fixture.bed.kubectl(&["uncordon", "cp3"]).unwrap();
        until_guarded(&fixture, &["cp1", "cp2", "cp3"]);
    });
    assert_clean(&verdict);

    // A cordoned node keeps its guard even when the guards' template changes, as it does after an
    // operator upgrade.
    let kubectl = |args: &[&str]| drop(fixture.bed.kubectl(args).unwrap());
    kubectl(&["cordon", "cp2"]);
    kubectl(&["taint", "node", "cp3", "dedicated=etcd:NoSchedule"]);
    std::thread::sleep(Duration::from_secs(30));
    until_guarded(&fixture, &["cp1", "cp2", "cp3"]);
    kubectl(&["uncordon", "cp2"]);
    kubectl(&["taint", "node", "cp3", "dedicated-"]);
    until_guarded(&fixture, &["cp1", "cp2", "cp3"]);

    // With one member down, only that member's node may be drained.
    let node = fixture.bed.options().node("cp3").unwrap();
    fixture.bed.power_cut(std::slice::from_ref(&node)).unwrap();
    let unready = ["wait", "--for=condition=Ready=Unknown", "--timeout=120s", "node/cp3"];
    fixture.bed.kubectl(&unready).unwrap();
    let budget = [
        "get",
        "pdb",
        "etcd-guard-kube-etcd",
        "-n",
        "kube-system",
        "-o",
        "jsonpath={.status.disruptionsAllowed}",
    ];
    fixture.until("no guard may be evicted", LIMIT, || {
        fixture.bed.kubectl(&budget).is_ok_and(|allowed| allowed == "0")
    });
    let refused = drain(&fixture, "cp2", 20).expect_err("a member is down already");
    assert!(refused.contains("disruption budget"), "{refused}");
    fixture.bed.kubectl(&["uncordon", "cp2"]).unwrap();
    fixture.bed.start(std::slice::from_ref(&node)).unwrap();
    until_guarded(&fixture, &["cp1", "cp2", "cp3"]);
}
