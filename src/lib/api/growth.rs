//! The size of a cluster that grows with its control plane.

use kube::ResourceExt as _;
use serde_json::Value;

use crate::EtcdCluster;

/// The annotation of an EtcdCluster whose size no user has chosen. Its value is the size that the
/// operator set last, so any other `spec.size` is a user's choice.
pub const GROWS_FROM: &str = "etcd.database.coreos.com/grows-from";

/// The label of a worker that may run a member. A kubelet cannot set this label.
pub const MEMBER_LABEL: &str = "node-role.kubernetes.io/etcd";

/// The manifest that `kubectl apply` has applied last.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Whether the size follows the control plane, because no user has chosen a size.
#[must_use]
pub fn is_automatic(cluster: &EtcdCluster) -> bool {
    cluster.annotations().get(GROWS_FROM) == Some(&cluster.spec.size.to_string())
        && !is_size_in_manifest(cluster)
}

/// A manifest may have the present size. The next `kubectl apply` would then undo any growth, and
/// so remove members.
fn is_size_in_manifest(cluster: &EtcdCluster) -> bool {
    let last_applied = cluster.annotations().get(LAST_APPLIED);
    let last_applied = last_applied.and_then(|text| serde_json::from_str::<Value>(text).ok());
    let mut applied_fields = cluster
        .managed_fields()
        .iter()
        .filter(|entry| entry.operation.as_deref() == Some("Apply"))
        .filter_map(|entry| entry.fields_v1.as_ref());
    last_applied.is_some_and(|manifest| manifest.pointer("/spec/size").is_some())
        || applied_fields.any(|fields| fields.0.pointer("/f:spec/f:size").is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_scaling_and_a_size_in_a_manifest_are_a_users_choice() {
        let owner = |operation, field: &str| json!([{"operation": operation, "fieldsV1": {"f:spec": {field: {}}}}]);
        for (grows_from, last_applied, managed_fields, expected) in [
            (Some("2"), None, owner("Update", "f:size"), true),
            (Some("2"), Some(r#"{"spec":{"paused":false}}"#), owner("Apply", "f:paused"), true),
            (None, None, json!([]), false),
            (Some("1"), None, json!([]), false),
            (Some("2"), Some(r#"{"spec":{"size":2}}"#), json!([]), false),
            (Some("2"), None, owner("Apply", "f:size"), false),
        ] {
            let mut cluster =
                EtcdCluster::new("kube-etcd", serde_json::from_value(json!({"size": 2})).unwrap());
            cluster.metadata.managed_fields = serde_json::from_value(managed_fields).unwrap();
            for (name, value) in [(GROWS_FROM, grows_from), (LAST_APPLIED, last_applied)] {
                cluster.annotations_mut().extend(value.map(|it| (name.into(), it.into())));
            }
            assert_eq!(is_automatic(&cluster), expected, "{:?}", cluster.metadata);
        }
    }
}
