//! The workers that may run a member of the datastore.
//!
//! Each node that a cluster selects gets keys for etcd. [`MEMBER_LABEL`] may be older than the
//! operator, or mark the nodes of another etcd. So it counts only after the controller has seen
//! that no such worker has it, and has recorded that in [`USES_LABEL`].

use std::collections::BTreeMap;

use kube::ResourceExt as _;

use crate::EtcdCluster;
use crate::cluster::CONTROL_PLANE_LABEL;
use crate::growth::MEMBER_LABEL;

/// The annotation of an EtcdCluster that selects the labeled workers, with the value `true`.
pub const USES_LABEL: &str = "etcd.database.coreos.com/labeled-workers";

/// Whether these are the labels of a worker that is labeled for a member. Only the empty value
/// counts, because other installers set `true` on the nodes of their own etcd.
#[must_use]
pub fn is_labeled(labels: &BTreeMap<String, String>) -> bool {
    labels.get(MEMBER_LABEL).is_some_and(String::is_empty)
        && !labels.contains_key(CONTROL_PLANE_LABEL)
}

/// Whether the label is meant for this cluster: a pivoted datastore without a selector of its own.
#[must_use]
pub fn applies_to(cluster: &EtcdCluster) -> bool {
    let spec = &cluster.spec;
    spec.self_hosted.is_some() && spec.pod.iter().all(|pod| pod.node_selector.is_empty())
}

/// Whether a node with these labels may run a member of the cluster.
#[must_use]
pub fn selects(cluster: &EtcdCluster, labels: &BTreeMap<String, String>) -> bool {
    let uses_label = cluster.annotations().get(USES_LABEL).is_some_and(|value| value == "true");
    cluster.spec.selects(labels) || uses_label && applies_to(cluster) && is_labeled(labels)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_label_counts_only_for_a_pivoted_datastore_that_uses_it() {
        let pivot = json!({"bootMemberClientEndpoint": "https://192.0.2.1:12379"});
        let selecting =
            |label: &str| json!({"selfHosted": pivot, "pod": {"nodeSelector": {label: ""}}});
        for (spec, uses_label, value, expected) in [
            (json!({"selfHosted": pivot}), Some("true"), "", true),
            (json!({"selfHosted": pivot}), Some("true"), "true", false),
            (json!({"selfHosted": pivot}), Some("false"), "", false),
            (json!({"selfHosted": pivot}), None, "", false),
            (json!({"kubeadm": {}}), Some("true"), "", false),
            (json!({}), Some("true"), "", false),
            (selecting(CONTROL_PLANE_LABEL), Some("true"), "", false),
            (selecting(MEMBER_LABEL), None, "", true),
        ] {
            let mut cluster = EtcdCluster::new("c", from_value(spec.clone()).unwrap());
            cluster.annotations_mut().extend(uses_label.map(|it| (USES_LABEL.into(), it.into())));
            let labels = [(MEMBER_LABEL.to_owned(), value.to_owned())].into();
            assert_eq!(selects(&cluster, &labels), expected, "{spec} {uses_label:?} {value:?}");
        }
    }
}
