//! The pivot on each supported version of Kubernetes, with the etcd that matches its API server's
//! client.

use std::time::Duration;

use etcd_operator_bed::{ApiServerEtcd, Options};
use serde_json::Value;

use crate::support::{Fixture, assert_clean, assert_unharmed};

fn on(kubernetes: &str, api_server_etcd: ApiServerEtcd) -> Fixture {
    Fixture::new(&Options { kubernetes: kubernetes.into(), api_server_etcd, ..Options::default() })
}

fn pivots(kubernetes: &str, etcd: &str, wiring: ApiServerEtcd) {
    let fixture = on(kubernetes, wiring);
    let version: Value =
        serde_json::from_str(&fixture.bed.kubectl(&["get", "--raw=/version"]).unwrap()).unwrap();
    assert!(
        version["gitVersion"].as_str().unwrap().starts_with(&format!("v{kubernetes}.")),
        "{version}"
    );

    let verdict = fixture.under_witness(Some(3), |_| {}, || fixture.pivot(3));
    if wiring == ApiServerEtcd::Relay {
        assert_clean(&verdict)
    } else {
        assert_unharmed(&verdict)
    }
    fixture.wait_for("Ready", Duration::from_secs(120));
    let running = fixture.cluster()["status"]["currentVersion"].clone();
    assert!(running.as_str().unwrap().starts_with(etcd), "{running}");

    fixture.power_cut_and_back();
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

#[test]
fn kubernetes_1_33_pivots_with_etcd_3_5() {
    pivots("1.33", "3.5.", ApiServerEtcd::All);
}

/// The bed leaves the gate APIServerTracing on where there is a relay.
#[test]
fn kubernetes_1_33_with_tracing_pivots_through_a_relay() {
    pivots("1.33", "3.5.", ApiServerEtcd::Relay);
}

#[test]
fn kubernetes_1_33_with_tracing_blocks_the_pivot_until_the_gate_is_off() {
    const LIMIT: Duration = Duration::from_secs(180);
    let fixture = on("1.33", ApiServerEtcd::All);
    let node = fixture.bed.options().boot().unwrap();
    let manifest =
        fixture.bed.layout.disk(&node, "etc/kubernetes/manifests/boot-kube-apiserver.yaml");
    let original = std::fs::read_to_string(&manifest).unwrap();
    let mut cluster = fixture.etcd_cluster(3);
    cluster["spec"]["version"] =
        fixture.endpoint_status(&fixture.boot_endpoint())["version"].clone();

    std::fs::write(&manifest, original.replace("APIServerTracing=false", "APIServerTracing=true"))
        .unwrap();
    fixture.until("the API server runs with tracing", LIMIT, || {
        let metrics = fixture.bed.kubectl(&["get", "--raw=/metrics"]).unwrap_or_default();
        metrics
            .lines()
            .any(|line| line.contains(r#"name="APIServerTracing""#) && line.ends_with(" 1"))
    });
    fixture.until("the API accepts the EtcdCluster", LIMIT, || fixture.bed.apply(&cluster).is_ok());
    fixture.until("the pivot is blocked", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "ClientVersionMix"
    });
    let message = fixture.cluster()["status"]["message"].to_string();
    assert!(message.contains("--feature-gates=APIServerTracing=false"), "{message}");
    assert_eq!(fixture.members(), ["boot"]);

    std::fs::write(&manifest, original).unwrap();
    let phase =
        ["get", "etcd", "kube-etcd", "-n", "kube-system", "-o", "jsonpath={.status.pivot.phase}"];
    fixture.until("the pivot completes", LIMIT * 2, || {
        fixture.bed.kubectl(&phase).is_ok_and(|phase| phase == "Complete")
    });
}

#[test]
fn kubernetes_1_34_pivots_with_etcd_3_6() {
    pivots("1.34", "3.6.", ApiServerEtcd::All);
}

#[test]
fn kubernetes_1_37_pivots_with_etcd_3_6() {
    pivots("1.37", "3.6.", ApiServerEtcd::All);
    pivots("1.37", "3.6.", ApiServerEtcd::Relay);
}
