//! The pivot on each supported version of Kubernetes, with the etcd that matches its API server's client.

use std::time::Duration;

use etcd_operator_bed::Options;
use serde_json::Value;

use crate::support::{Stage, assert_unharmed};

fn pivots(kubernetes: &str, etcd: &str) {
    let stage = Stage::new(&Options { kubernetes: kubernetes.into(), ..Options::default() });
    let version: Value = serde_json::from_str(&stage.bed.kubectl(&["get", "--raw=/version"]).unwrap()).unwrap();
    assert!(version["gitVersion"].as_str().unwrap().starts_with(&format!("v{kubernetes}.")), "{version}");

    assert_unharmed(&stage.under_witness(Some(3), |_| {}, || stage.pivot(3)));
    stage.wait_for("Ready", Duration::from_secs(120));
    let running = stage.cluster()["status"]["currentVersion"].clone();
    assert!(running.as_str().unwrap().starts_with(etcd), "{running}");

    stage.power_cut_and_back();
    assert_eq!(stage.members(), ["cp1-1", "cp2-1", "cp3-1"]);
}

#[test]
fn kubernetes_1_33_pivots_with_etcd_3_5() {
    pivots("1.33", "3.5.");
}

#[test]
fn kubernetes_1_34_pivots_with_etcd_3_6() {
    pivots("1.34", "3.6.");
}

#[test]
fn kubernetes_1_37_pivots_with_etcd_3_6() {
    pivots("1.37", "3.6.");
}
