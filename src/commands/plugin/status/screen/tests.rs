//! Tests of whole screens. This file builds the objects of a healthy cluster, which each test changes.

mod currency;
mod layout;
mod scaling;
mod verdicts;
mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::*;
use crate::lease::Leadership;
use crate::recorders::Agents;
use crate::recorders::tests::agent;
use crate::report::Report;
use crate::status::nodes::Nodes;
use crate::status::observed::Observed;
use crate::vacancy::Vacancy;

/// 2026-01-01.
const NOW: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn cluster(status: Value) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdCluster",
        "metadata": {"name": "kube-etcd", "namespace": "kube-system", "generation": 2},
        "spec": {
            "size": 3,
            "version": "3.6.16",
            "selfHosted": {"bootMemberClientEndpoint": "https://10.0.0.9:12379"},
        },
        "status": status,
    })
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({
        "type": kind,
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": "2025-12-31T23:00:00Z",
    })
}

/// The status of a healthy cluster.
fn healthy() -> Value {
    let member = |n: u32| {
        json!({
            "id": format!("000000000000000{n}"),
            "name": format!("cp{n}-1"),
            "node": format!("cp{n}"),
            "role": "Voter",
            "healthy": true,
            "leader": n == 2,
            "version": "3.6.16",
            "dbSizeMiB": 120,
            "lastTransitionTime": "2025-12-29T00:00:00Z",
        })
    };
    json!({
        "phase": "Running",
        "reason": "",
        "message": "",
        "size": 3,
        "currentVersion": "3.6.16",
        "observedGeneration": 2,
        "memberStates": [member(1), member(2), member(3)],
        "endpoints": ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"],
        "pivot": {
            "phase": "Complete",
            "since": "2025-12-29T00:00:00Z",
            "bootRemoved": "2025-12-29T00:00:00Z",
        },
        "conditions": [
            condition("Available", "True", "QuorumHealthy", ""),
            condition("Degraded", "False", "AsExpected", ""),
            condition("PivotComplete", "True", "BootRemoved", ""),
            condition("Ready", "True", "AsWanted", ""),
            condition("KeepersCurrent", "True", "AsExpected", ""),
        ],
    })
}

/// An EtcdMember whose certificate is valid for a year from `signed`.
fn member(n: u32, signed: Timestamp, status: Value) -> Value {
    let (cert, _) = etcd_operator_pki::Ca::generate("etcd", signed).unwrap();
    let (ca, key) = etcd_operator_pki::Ca::generate("etcd", signed).unwrap();
    let leaf = etcd_operator_pki::Ca::from_pem("etcd-ca", &ca, &key)
        .unwrap()
        .client("etcd", signed)
        .unwrap()
        .0;
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdMember",
        "metadata": {"name": format!("kube-etcd-cp{n}")},
        "spec": {
            "clusterName": "kube-etcd",
            "nodeName": format!("cp{n}"),
            "role": "Member",
            "certificates": {"ca": cert, "client": leaf},
        },
        "status": status,
    })
}

fn backup(name: &str, status: Value) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": "EtcdBackup",
        "metadata": {"name": name},
        "spec": {"clusterName": "kube-etcd"},
        "status": status,
    })
}

fn verified() -> Value {
    let copy = |node: &str| {
        json!({
            "node": node,
            "path": "/x",
            "time": "2025-12-31T19:00:00Z",
            "etcdVersion": "3.6.16",
            "clusterID": "1",
            "revision": 4711,
            "bytes": 1,
            "dbBytes": 1,
            "sha256": "0",
        })
    };
    json!({
        "succeeded": true,
        "reason": "Verified",
        "message": "x",
        "lastSuccessDate": "2025-12-31T19:00:00Z",
        "newest": [copy("cp1"), copy("cp3")],
    })
}

fn overview(
    status: Value,
    members: Vec<Value>,
    backups: Vec<Value>,
    leadership: Leadership,
) -> Overview {
    observed(status, members, backups, leadership).overview()
}

fn observed(
    status: Value,
    members: Vec<Value>,
    backups: Vec<Value>,
    leadership: Leadership,
) -> Observed {
    Observed {
        agents: Agents(Ok(vec![agent("cp1", "Running", "True")])),
        pod_problems: Vec::new(),
        no_default_backup: None,
        kubeadm_etcd: None,
        nodes: Nodes::default(),
        undrained_nodes: Vec::new(),
        agent_pod_causes: BTreeMap::new(),
        report: Report { leadership, time: None, delay: None },
        cluster: serde_json::from_value(cluster(status)).unwrap(),
        members: members
            .into_iter()
            .map(|member| serde_json::from_value(member).unwrap())
            .collect(),
        backups: backups
            .into_iter()
            .map(|backup| serde_json::from_value(backup).unwrap())
            .collect(),
        vacancy: match leadership {
            Leadership::Held => None,
            Leadership::Vacant { last_renewal } => {
                Some(Vacancy { last_renewal, cause: String::new() })
            }
        },
        refused_write: None,
        lags: BTreeMap::new(),
        now: NOW,
    }
}

fn changed(mut status: Value, changes: Value) -> Value {
    for (field, value) in changes.as_object().unwrap() {
        status[field] = value.clone();
    }
    status
}

fn nodes(all: Value) -> Nodes {
    let all: Vec<Node> = serde_json::from_value(all).unwrap();
    Nodes(all.into_iter().map(|node| (node.name_any(), Some(node))).collect())
}

#[track_caller]
fn assert_shows(observed: &Observed, expected: &[&str]) {
    let text = screen(&observed.overview(), NOW);
    assert!(expected.iter().all(|part| text.contains(part)), "{text}");
}
