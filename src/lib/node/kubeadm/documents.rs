//! The documents of kubeadm's configuration file.

use etcd_operator_types::json::text;
use serde_json::Value;

/// The kind of the document about the first node.
pub const INIT: &str = "InitConfiguration";
/// The kind of the document about the cluster.
pub const CLUSTER: &str = "ClusterConfiguration";
/// The node's name, in the InitConfiguration.
pub const NODE_NAME: &str = "/nodeRegistration/name";
/// The node's address, in the InitConfiguration.
pub const ADDRESS: &str = "/localAPIEndpoint/advertiseAddress";

/// The first document of this kind.
#[must_use]
pub fn of_kind(documents: &[Value], kind: &str) -> Option<Value> {
    documents.iter().find(|document| text(document, "/kind") == kind).cloned()
}
