//! EtcdClusters beside the datastore.

use serde_json::{Value, json};

use super::Fixture;
use super::objects::{NAMESPACE, kubectl};

/// Grants the permissions for standalone clusters and enables them.
pub fn enable_standalone(fixture: &Fixture) {
    let rights = fixture.bed.layout.checkout.join("deploy/standalone.yaml");
    kubectl(fixture, &["apply", "-f", &rights.to_string_lossy()]);
    fixture.set("ETCD_OPERATOR_STANDALONE", "true");
}

/// Applies a standalone EtcdCluster as a user would.
pub fn apply_standalone(fixture: &Fixture, name: &str, mut spec: Value) {
    spec["version"] = fixture.cluster()["spec"]["version"].clone();
    spec["etcd"] = json!({"quotaBackendBytes": 1 << 30});
    let object = json!({"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec});
    let file = fixture.bed.layout.path(&format!("{name}.json"));
    std::fs::write(&file, object.to_string()).unwrap();
    kubectl(fixture, &["apply", "-f", &file.to_string_lossy()]);
}
