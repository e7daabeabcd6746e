use etcd_operator_types::json::set;
use serde_json::json;

use super::*;

/// A healthy cluster of `boot` on cp1 and cp2, with one field of its EtcdCluster changed.
fn observed(pointer: &str, value: Value) -> Observed {
    let time = "2026-01-01T00:00:00Z";
    let member = |node: &str| json!({"id": node, "name": format!("{node}-1"), "node": node, "role": "Voter", "healthy": true, "lastTransitionTime": time});
    let is_true = |name: &str| json!({"type": name, "status": "True", "reason": "AsExpected", "lastTransitionTime": time});
    let mut cluster = json!({
        "metadata": {"name": "kube-etcd", "namespace": "kube-system", "generation": 4},
        "spec": {"selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.1:12379"}},
        "status": {
            "observedGeneration": 4,
            "conditions": [is_true("Ready"), is_true("CaCurrent")],
            "ca": {"chain": ["a"], "trusted": ["a"]},
            "memberStates": [member("cp1"), member("cp2")],
            "endpoints": ["https://10.0.0.1:2379", "https://10.0.0.2:2379"],
        },
    });
    match cluster.pointer_mut(pointer) {
        Some(field) => *field = value,
        None => set(&mut cluster, pointer, value),
    }
    let external =
        json!({"endpoints": ["https://127.0.0.1:2384"], "caFile": "/own/api-server/ca.crt"});
    let node = |number: u8| (format!("cp{number}"), Some(([10, 0, 0, number], 6443).into()));
    Observed {
        cluster: serde_json::from_value(cluster).unwrap(),
        config: json!({"etcd": {"external": external}}),
        nodes: [node(1), node(2)].into(),
        other_clusters: Vec::new(),
    }
}

fn healthy() -> Observed {
    observed("/spec/size", json!(2))
}

#[track_caller]
fn assert_refused(observed: &Observed, expected: &str) {
    let refusals = observed.refusals();
    assert!(refusals.iter().any(|refusal| refusal.contains(expected)), "{expected}: {refusals:?}");
}

#[test]
fn a_cluster_that_is_changing_or_unhealthy_is_refused() {
    assert_eq!(healthy().refusals(), [""; 0]);
    for (pointer, value, expected) in [
        ("/spec/paused", json!(true), "set spec.paused to false"),
        ("/status/conditions/0/status", json!("False"), "not Ready"),
        ("/status/reason", json!("RollingOut"), "not Ready"),
        ("/metadata/generation", json!(5), "not Ready"),
        ("/status/conditions/1/status", json!("False"), "CA is being replaced"),
        ("/status/ca/trusted", json!(["a", "b"]), "CA is being replaced"),
        ("/metadata/annotations", json!({NEW_CA: "1"}), "CA is being replaced"),
    ] {
        assert_refused(&observed(pointer, value), expected);
    }
}

#[test]
fn members_that_are_not_where_kubeadm_expects_them_are_refused() {
    let on_worker = observed("/status/memberStates/1/node", json!("w1"));
    assert_refused(&on_worker, "`kubectl label node w1 node-role.kubernetes.io/etcd-`");
    assert_refused(
        &on_worker,
        "cp2 has no member; run `kubectl -n kube-system scale etcd/kube-etcd --replicas=2`",
    );
    assert_refused(&observed("/status/memberStates/1/node", json!("")), "cp2-1 is on no node");
    assert_refused(
        &observed("/status/endpoints/1", json!("https://10.9.0.2:2379")),
        "--node-ip=10.0.0.2",
    );
    let nodes = [("cp1".to_owned(), None)].into();
    assert_refused(&Observed { nodes, ..healthy() }, "cp1 has no pod of kubeadm's API server");
}

#[test]
fn another_installer_and_a_standalone_cluster_are_refused() {
    for config in [Value::Null, json!({"etcd": {"local": {}}})] {
        assert_refused(&Observed { config, ..healthy() }, "not created with `etcd-operator boot`");
    }
    let other_clusters = vec!["orders".into()];
    assert_refused(&Observed { other_clusters, ..healthy() }, "orders needs the operator");
}

#[test]
fn a_release_that_has_begun_continues_and_a_deleted_node_does_not_block_it() {
    let with_current = |node: &str| Observed {
        config: json!({"etcd": {"local": {}}}),
        ..observed("/spec/selfHosted/release", json!({"node": node, "done": ["cp1"]}))
    };
    let begun = with_current("cp2");
    assert_eq!(
        (begun.refusals(), begun.current(), begun.remaining()),
        (vec![], Some("cp2"), vec!["cp2"])
    );
    assert_eq!(with_current("gone").current(), None);
}
