//! A pivot to one member, on another node than boot etcd's. The cluster then scales to three under
//! load, and fails over to the other controller.

use std::time::Duration;

use crate::support::{Fixture, assert_clean};
use etcd_operator_bed::faults::{self, Process, Signal};

const LIMIT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "needs a test bed; soak"]
fn a_cluster_of_one_scales_up_and_survives_a_controller_failover() {
    let fixture = Fixture::with_boot_on("cp3");
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();
    let verdict = fixture.under_witness(
        Some(1),
        |_| {},
        || {
            fixture.pivot(1);
            assert_eq!(fixture.members(), ["cp1-1"]);
            kubectl(&["scale", "etcd/kube-etcd", "-n", "kube-system", "--replicas=3"]);
            fixture
                .until("three members", LIMIT, || fixture.members() == ["cp1-1", "cp2-1", "cp3-1"]);
            fixture.wait_for("Ready", LIMIT);
        },
    );
    assert_clean(&verdict);

    assert_conditions_and_events(&fixture);
    fail_over(&fixture);
    recreate_deleted_member(&fixture);
}

fn assert_conditions_and_events(fixture: &Fixture) {
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();
    let conditions = fixture.cluster()["status"]["conditions"].clone();
    for (condition, wanted) in [
        ("Available", "True"),
        ("Progressing", "False"),
        ("Degraded", "False"),
        ("PivotComplete", "True"),
        ("Ready", "True"),
    ] {
        let found = conditions
            .as_array()
            .unwrap()
            .iter()
            .find(|c| c["type"] == condition)
            .expect(condition);
        assert_eq!(found["status"], wanted, "{found}");
    }
    let events =
        kubectl(&["get", "events", "-n", "kube-system", "-o", "jsonpath={.items[*].reason}"]);
    for reason in ["AddLearner", "Promote", "MoveLeader", "RemoveBoot", "PivotComplete"] {
        assert!(events.split_whitespace().any(|r| r == reason), "no Event {reason}: {events}");
    }
}

/// Pauses the leading controller until the other one takes over. Leaves `spec.paused` set.
fn fail_over(fixture: &Fixture) {
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();
    let lease = [
        "get",
        "lease",
        "etcd-operator",
        "-n",
        "kube-system",
        "-o",
        "jsonpath={.spec.holderIdentity}",
    ];
    let leader = kubectl(&lease);
    let node =
        kubectl(&["get", "pod", &leader, "-n", "kube-system", "-o", "jsonpath={.spec.nodeName}"]);
    let node = fixture.bed.options().node(&node).unwrap();
    // The controller is paused, because the kubelet would restart a killed one under the same name.
    faults::signal(&node, Process::Controller, Signal::Pause).unwrap();
    fixture.until("another controller leads", LIMIT, || kubectl(&lease) != leader);
    kubectl(&[
        "patch",
        "etcd",
        "kube-etcd",
        "-n",
        "kube-system",
        "--type=merge",
        "-p",
        r#"{"spec":{"paused":true}}"#,
    ]);
    fixture.until("the new controller observes a change", LIMIT, || {
        let cluster = fixture.cluster();
        cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"]
    });
    faults::signal(&node, Process::Controller, Signal::Resume).unwrap();
}

fn recreate_deleted_member(fixture: &Fixture) {
    let kubectl = |args: &[&str]| fixture.bed.kubectl(args).unwrap();
    // A deleted EtcdMember is re-created as it was, and its agent follows.
    kubectl(&[
        "patch",
        "etcd",
        "kube-etcd",
        "-n",
        "kube-system",
        "--type=merge",
        "-p",
        r#"{"spec":{"paused":false}}"#,
    ]);
    kubectl(&["delete", "etcdm", "kube-etcd-cp2", "-n", "kube-system"]);
    let member = [
        "get",
        "etcdm",
        "kube-etcd-cp2",
        "-n",
        "kube-system",
        "-o",
        "jsonpath={.spec.role} {.spec.seat.order.memberName} {.status.keeper.phase} \
         {.status.problem}",
    ];
    fixture.until("the EtcdMember is re-created", LIMIT, || {
        fixture.bed.kubectl(&member).is_ok_and(|t| t.trim_end() == "Member cp2-1 Running")
    });
    fixture.wait_for("Ready", LIMIT);
}
