//! The member that is assigned to a node: its pod and its keeper's order.

use std::collections::BTreeMap;

use etcd_operator_types::{EtcdVersion, MinorVersion, Run};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::serde_helpers::is_zero;

/// The member that is assigned to a node.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Seat {
    /// The pod.
    #[serde(flatten)]
    pub pod: Pod,
    /// Loopback port on which the keeper, the process that supervises etcd, serves its probes.
    pub probe_port: u16,
    /// Requests the size of the member's data in `status.data`. Set only while the member is a
    /// learner that is catching up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub measure_data: bool,
    /// SHA-256 (hexadecimal) of the keeper binary to run on this node. If unset, the current keeper
    /// keeps running. The agent can install only its own binary as the keeper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<String>,
    /// Request to replace the running pod. Without it, changes to the pod are applied only while
    /// etcd is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roll_out: Option<RollOut>,
    /// The pod that failed to start on this node and was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<Pod>,
    /// Image to check on this node: it is pulled, and `etcd --version` is run in it, next to the
    /// running pod.
    #[serde(default, rename = "prove", skip_serializing_if = "Option::is_none")]
    pub check_image: Option<String>,
    /// ID of a request to take a snapshot of this member and store it on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Desired state of etcd. The agent writes it to the node as `order.json`, which the keeper
    /// follows.
    pub order: OrderSpec,
}

impl Seat {
    /// Where the agent serves its copy of a continuous backup to another node. The probes use that
    /// port only on loopback.
    #[must_use]
    pub fn handover_address(&self) -> Option<std::net::SocketAddr> {
        let peer = etcd_operator_types::url::strict_address(&self.order.peer_url)?;
        Some((peer.ip(), self.probe_port).into())
    }
}

/// Inputs of the static pod. A change restarts etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Pod {
    /// Image of etcd, as `repository:vX.Y.Z`.
    pub image: String,
    /// Additional labels of the pod.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations of the pod.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Resource requests of the etcd container (`cpu` and `memory`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, String>,
    /// Resource limits of the etcd container (`cpu` and `memory`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, String>,
    /// Version of the template from which the agent renders the static pod manifest.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub template: u32,
}

impl Pod {
    /// The current template version. Increment it when the agent's manifest changes in a way that
    /// running pods must get. Agents that know the new version then roll the pods out as for a
    /// change of the spec.
    pub const TEMPLATE: u32 = 0;

    /// The minor version of etcd, according to the image's tag.
    #[must_use]
    pub fn minor_version(&self) -> Option<MinorVersion> {
        EtcdVersion::of_image(&self.image).map(|version| version.minor())
    }
}

/// A request to replace the running pod.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RollOut {
    /// Unique ID of the rollout. It includes the time of the request.
    pub id: String,
    /// Forces the rollout even if the other voters do not form a quorum. Set when an administrator
    /// overrides that check.
    #[serde(default)]
    pub overruled: bool,
    /// The pod being replaced, kept for a rollback. Absent if this request is itself a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Pod>,
    /// Whether the request is cancelled, so that the running pod stays. The request is kept until
    /// the agent has observed the cancellation.
    #[serde(default, rename = "stays", skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

/// The keeper's order. The agent adds the format number and writes it to disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OrderSpec {
    /// Sequence number of this desired state. Each change within a lineage increments it.
    pub sequence: i64,
    /// Whether etcd should run: Wait (check the image and wait), Run (start etcd if the keeper
    /// finds it safe) or Stop (stay stopped).
    pub run: Run,
    /// ID of the etcd cluster, as 16 hexadecimal digits.
    #[serde(default, rename = "clusterID", skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// ID of the member, as 16 hexadecimal digits.
    #[serde(default, rename = "memberID", skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    /// Name of the member: `<node>-<generation>`, or `<node>` on a kubeadm node.
    pub member_name: String,
    /// Peer URL of the member, such as `https://<node IP>:2380`.
    #[serde(rename = "peerURL")]
    pub peer_url: String,
    /// Client URL of the member, such as `https://<node IP>:2379`.
    #[serde(rename = "clientURL")]
    pub client_url: String,
    /// Loopback port on which etcd serves metrics and `/readyz`.
    pub metrics_port: u16,
    /// Loopback port of etcd's HTTP gateway.
    pub client_http_port: u16,
    /// Value of etcd's `--max-learners`. It is taken from boot etcd, because all members must use
    /// the same value. 0 means 9.
    #[serde(default)]
    pub max_learners: u16,
    /// Configuration of etcd. It takes effect at the next start of etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// Request to restart etcd if it runs with a different configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RestartSpec>,
    /// Request to take the member over from kubeadm's own pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<RestartSpec>,
    /// Request to give the member back to kubeadm's own pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<RestartSpec>,
    /// Client endpoints from which the keeper reads the member list.
    #[serde(default, rename = "ask")]
    pub peers: Vec<String>,
    /// Whether etcd accepts a peer whose certificate lacks the address that it connects from. Set
    /// while boot etcd is a member behind a Service. It takes effect at the next start of etcd.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_peer_address_check: bool,
    /// ID of a one-shot permission to bootstrap a new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
    /// ID of a request to drain this member: etcd receives SIGTERM because the member is being
    /// removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<String>,
    /// ID of a request to archive the data of this member after its removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// Archives the data although the member was not removed, because the whole cluster is being
    /// deleted. Allowed only when `run` is Stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retire: bool,
}

/// A request to restart etcd once.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RestartSpec {
    /// Unique ID of the restart.
    pub id: String,
    /// Forces the restart even if the other voters do not form a quorum. Set when an administrator
    /// overrides that check.
    #[serde(default)]
    pub overruled: bool,
}

/// The settings of etcd that may change during a member's lifetime. 0 selects the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// Database size limit in bytes (`--quota-backend-bytes`). 0 means the operator's default of 8
    /// GiB.
    #[serde(default)]
    pub quota_backend_bytes: i64,
    /// Heartbeat interval in milliseconds (`--heartbeat-interval`). 0 means etcd's default.
    #[serde(default)]
    pub heartbeat_ms: i32,
    /// Election timeout in milliseconds (`--election-timeout`). 0 means etcd's default.
    #[serde(default)]
    pub election_ms: i32,
    /// Maximum size of a client request in bytes (`--max-request-bytes`). 0 means etcd's default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_request_bytes: i32,
    /// Maximum number of operations in a transaction (`--max-txn-ops`). 0 means etcd's default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_txn_ops: i32,
    /// Number of writes between Raft snapshots (`--snapshot-count`). 0 means etcd's default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub snapshot_count: i32,
    /// Additional etcd flags, from the EtcdCluster's `spec.etcd.extraArgs`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_args: BTreeMap<String, String>,
    /// Whether etcd's metrics are served on the node's address too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expose_metrics: bool,
    /// Whether the client port serves HTTP beside gRPC.
    #[serde(default, rename = "clientHTTP", skip_serializing_if = "std::ops::Not::not")]
    pub client_http: bool,
}
