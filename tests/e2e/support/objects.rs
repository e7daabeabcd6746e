//! EtcdClusters beside the datastore.

use std::time::Duration;

use etcd_operator_bed::stores::{ID, SECRET, Server};
use etcd_operator_witness::Invariant;
use serde_json::{Value, json};

use super::Stage;

/// Where they are.
pub const NAMESPACE: &str = "kube-system";

/// The operator may host them.
pub fn host(stage: &Stage) {
    let rights = stage.bed.layout.checkout.join("deploy/standalone.yaml");
    kubectl(stage, &["apply", "-f", &rights.to_string_lossy()]);
    stage.set("ETCD_OPERATOR_STANDALONE", "true");
}

/// An EtcdCluster as a user would post it.
pub fn post(stage: &Stage, name: &str, mut spec: Value) {
    spec["version"] = stage.cluster()["spec"]["version"].clone();
    spec["etcd"] = json!({"quotaBackendBytes": 1 << 30});
    let object = json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec});
    let file = stage.bed.layout.path(&format!("{name}.json"));
    std::fs::write(&file, object.to_string()).unwrap();
    kubectl(stage, &["apply", "-f", &file.to_string_lossy()]);
}

/// A Secret and an `s3` for a bucket of this server.
#[must_use]
pub fn bucket(server: &Server, path: &str) -> (Value, Value) {
    let credentials =
        format!("[default]\naws_access_key_id = {ID}\naws_secret_access_key = {SECRET}\n");
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "etcd-backup", "namespace": NAMESPACE},
        "stringData": {"credentials": credentials, "ca.crt": server.ca}});
    let s3 = json!({"path": path, "endpoint": server.endpoint(), "forcePathStyle": true, "awsSecret": "etcd-backup", "caSecret": "etcd-backup"});
    (secret, s3)
}

/// `kubectl`, which must do it; what it printed.
#[allow(clippy::must_use_candidate, reason = "often only what it does counts")]
pub fn kubectl(stage: &Stage, args: &[&str]) -> String {
    stage.bed.kubectl(args).unwrap()
}

/// An object of ours in the datastore's namespace, to be posted.
#[must_use]
pub fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// What an object says of itself; `Null` if there is none, or its API does not answer.
#[must_use]
pub fn status(stage: &Stage, kind: &str, name: &str) -> Value {
    let text =
        stage.bed.kubectl(&["get", kind, name, "-n", NAMESPACE, "-o", "json"]).unwrap_or_default();
    serde_json::from_str::<Value>(&text).unwrap_or_default()["status"].clone()
}

/// An object; `Null` if there is none.
#[must_use]
pub fn get(stage: &Stage, kind: &str, name: &str) -> Value {
    let text =
        kubectl(stage, &["get", kind, name, "-n", NAMESPACE, "-o", "json", "--ignore-not-found"]);
    serde_json::from_str(&text).unwrap_or_default()
}

/// Waits until it has so many members, as told last.
pub fn wait_ready(stage: &Stage, name: &str, size: u64, limit: Duration) {
    stage.until(&format!("{name} has {size} members"), limit, || {
        let cluster = get(stage, "etcd", name);
        let conditions = cluster["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let is_ready = conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
        let is_told = cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"];
        cluster["status"]["size"] == size && is_ready && is_told
    });
    println!("== {name} has {size} members");
}

/// What breaks where a cluster goes back to a backup: what was written since is lost, and a new cluster begins. Nothing else: no watch and no revision goes back.
pub const LOST_SINCE_A_BACKUP: [Invariant; 5] = [
    Invariant::I1,
    Invariant::LostEvent,
    Invariant::FailedWrite,
    Invariant::Tolerance,
    Invariant::I4,
];

/// Three members, and a backup of them; one ConfigMap is older than it and one newer. Returns where it lies first.
#[must_use]
pub fn with_backup(limit: Duration) -> (Stage, Value) {
    let stage = Stage::on(3);
    stage.pivot(3);
    stage.wait_for("Ready", limit);
    note(&stage, "before-the-backup");
    stage.bed.apply(&object("EtcdBackup", "once", &json!({"clusterName": "kube-etcd"}))).unwrap();
    stage.until("a backup", limit, || status(&stage, "etcdbackup", "once")["succeeded"] == true);
    note(&stage, "after-the-backup");
    let copy = status(&stage, "etcdbackup", "once")["newest"][0].clone();
    (stage, copy)
}

/// Writes a ConfigMap.
pub fn note(stage: &Stage, name: &str) {
    kubectl(stage, &["create", "configmap", name, "-n", NAMESPACE]);
}

/// Whether what is there is what the backup of [`with_backup`] has.
pub fn assert_has_backup(stage: &Stage) {
    let there = kubectl(stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"]);
    assert!(there.contains("before-the-backup") && !there.contains("after-the-backup"), "{there}");
}
