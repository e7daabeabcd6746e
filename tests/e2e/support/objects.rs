//! Builds, reads and waits for API objects in the datastore's namespace.

use std::time::Duration;

use serde_json::{Value, json};

use super::Fixture;

/// The namespace of the datastore and of the standalone clusters.
pub const NAMESPACE: &str = "kube-system";

/// Runs `kubectl`, which must succeed, and returns its stdout.
#[allow(clippy::must_use_candidate, reason = "many callers only need the side effect")]
pub fn kubectl(fixture: &Fixture, args: &[&str]) -> String {
    fixture.bed.kubectl(args).unwrap()
}

/// Builds an object of the operator's API group.
#[must_use]
pub fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": kind,
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// An object's status, or `Null` if the object is missing or the API does not answer.
#[must_use]
pub fn status(fixture: &Fixture, kind: &str, name: &str) -> Value {
    fixture.read(kind, name).unwrap_or_default()["status"].take()
}

/// An object; `Null` if there is none.
#[must_use]
pub fn get(fixture: &Fixture, kind: &str, name: &str) -> Value {
    fixture.read(kind, name).unwrap()
}

/// Waits until the cluster has observed its latest spec and is Ready with `size` members.
pub fn wait_ready(fixture: &Fixture, name: &str, size: u64, limit: Duration) {
    fixture.until(&format!("{name} has {size} members"), limit, || {
        let cluster = get(fixture, "etcd", name);
        let conditions = cluster["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let is_ready = conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True");
        let is_observed =
            cluster["status"]["observedGeneration"] == cluster["metadata"]["generation"];
        cluster["status"]["size"] == size && is_ready && is_observed
    });
    println!("== {name} has {size} members");
}
