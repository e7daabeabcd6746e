//! `spec.pod`: the settings of the etcd pods.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::quantity;
use crate::serde_helpers::any_value;

/// Settings of the etcd pods.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodPolicy {
    /// Additional labels for the etcd pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations for the etcd pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Labels that a node must have to run a member. Defaults to the control-plane nodes, and
    /// after a pivot also the workers with the label `node-role.kubernetes.io/etcd`. The key
    /// `node-role.kubernetes.io/master` is read as `node-role.kubernetes.io/control-plane`, for
    /// which the empty value matches any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Compute resources of the etcd container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Ignored: the operator spreads members across zones and nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub affinity: Option<Value>,
    /// Ignored: a node never runs more than one member of a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub anti_affinity: Option<Value>,
    /// Ignored: static pods tolerate all taints except those with the effect NoExecute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub tolerations: Option<Value>,
    /// Ignored: configure etcd with `spec.etcd` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub etcd_env: Option<Value>,
    /// Ignored: the data is stored on the node's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub persistent_volume_claim_spec: Option<Value>,
    /// Ignored: the etcd pods have no service account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub automount_service_account_token: Option<Value>,
    /// Ignored: the etcd pods have no init container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub busybox_image: Option<Value>,
    /// Ignored: the operator sets the security context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub security_context: Option<Value>,
}

/// Compute resources of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Resources {
    /// Requests for `cpu` and `memory`. A resource with neither a request nor a limit gets a
    /// request of 100m (`cpu`) or 100Mi (`memory`).
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "quantity::deserialize_map"
    )]
    #[schemars(schema_with = "quantity::map_schema")]
    pub requests: BTreeMap<String, String>,
    /// Limits for `cpu` and `memory`.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "quantity::deserialize_map"
    )]
    #[schemars(schema_with = "quantity::map_schema")]
    pub limits: BTreeMap<String, String>,
}
