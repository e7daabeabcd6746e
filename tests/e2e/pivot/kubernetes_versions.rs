//! The pivot on the oldest and the newest supported version of Kubernetes, with the etcd that
//! matches its API server's client. The other scenarios run on 1.34, if there is micromamba.

use std::time::Duration;

use etcd_operator_bed::{ApiServerEtcd, Options};
use serde_json::{Value, json};

use crate::support::{Fixture, assert_clean, assert_unharmed};

const LIMIT: Duration = Duration::from_secs(180);

fn on(kubernetes: &str, api_server_etcd: ApiServerEtcd) -> Fixture {
    let fixture = Fixture::new(&Options {
        kubernetes: kubernetes.into(),
        api_server_etcd,
        ..Options::default()
    });
    let version: Value =
        serde_json::from_str(&fixture.bed.kubectl(&["get", "--raw=/version"]).unwrap()).unwrap();
    assert!(
        version["gitVersion"].as_str().unwrap().starts_with(&format!("v{kubernetes}.")),
        "{version}"
    );
    fixture
}

/// Runs `pivot` under the witness, and cuts the power afterwards.
fn assert_pivots(fixture: &Fixture, etcd: &str, pivot: impl FnOnce()) {
    let verdict = fixture.under_witness(Some(3), |_| {}, pivot);
    if fixture.bed.options().api_server_etcd == ApiServerEtcd::Relay {
        assert_clean(&verdict)
    } else {
        assert_unharmed(&verdict)
    }
    fixture.wait_for("Ready", LIMIT);
    let running = fixture.cluster()["status"]["currentVersion"].clone();
    assert!(running.as_str().unwrap().starts_with(etcd), "{running}");

    fixture.power_cut_and_back();
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

/// The agents can report only if their tokens name their nodes.
#[test]
#[ignore = "needs a test bed, etcd 3.5 and Kubernetes 1.30; soak"]
fn kubernetes_1_30_pivots_through_a_relay() {
    let fixture = on("1.30", ApiServerEtcd::Relay);
    assert_pivots(&fixture, "3.5.", || fixture.pivot(3));
}

/// The bed leaves the gate APIServerTracing on where there is a relay.
#[test]
#[ignore = "needs a test bed, etcd 3.5 and Kubernetes 1.33; soak"]
fn kubernetes_1_33_with_tracing_pivots_through_a_relay() {
    let fixture = on("1.33", ApiServerEtcd::Relay);
    assert_pivots(&fixture, "3.5.", || fixture.pivot(3));
}

#[test]
#[ignore = "needs a test bed, etcd 3.5 and Kubernetes 1.33; soak"]
fn kubernetes_1_33_without_a_relay_pivots_once_tracing_is_off() {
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
    until_tracing_is(&fixture, 1);
    fixture.until("the API accepts the EtcdCluster", LIMIT, || fixture.bed.apply(&cluster).is_ok());
    fixture.until("the pivot is blocked", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "ClientVersionMix"
    });
    let message = fixture.cluster()["status"]["message"].to_string();
    assert!(message.contains("--feature-gates=APIServerTracing=false"), "{message}");
    assert_eq!(fixture.members(), ["boot"]);

    // The pause lets the witness start after the API server's restart, and before the pivot.
    fixture.patch_spec(&json!({"paused": true}));
    std::fs::write(&manifest, original).unwrap();
    until_tracing_is(&fixture, 0);
    assert_pivots(&fixture, "3.5.", || {
        fixture.patch_spec(&json!({"paused": false}));
        fixture.wait_for("PivotComplete", LIMIT * 2);
    });
}

/// Waits until the API server reports this value for the feature gate.
fn until_tracing_is(fixture: &Fixture, value: u8) {
    fixture.until(&format!("APIServerTracing is {value}"), LIMIT, || {
        let metrics = fixture.bed.kubectl(&["get", "--raw=/metrics"]).unwrap_or_default();
        metrics.lines().any(|line| {
            line.contains(r#"name="APIServerTracing""#) && line.ends_with(&format!(" {value}"))
        })
    });
}

#[test]
#[ignore = "needs a test bed and Kubernetes 1.38; soak"]
fn kubernetes_1_38_pivots_with_etcd_3_6() {
    for wiring in [ApiServerEtcd::All, ApiServerEtcd::Relay] {
        let fixture = on("1.38", wiring);
        assert_pivots(&fixture, "3.6.", || fixture.pivot(3));
    }
}
