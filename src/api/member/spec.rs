//! EtcdMember: the contract between the controller (spec) and the agent of one node (status).

use std::collections::BTreeMap;

use etcd_operator_types::{KeeperPhase, KeeperReason};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::relay::{RelaySpec, RelayStatus};

/// How many consecutive ports a member uses, starting with its client port.
pub const MEMBER_PORTS: u16 = 5;

/// Entries that a list or map of an EtcdMember may have: its agent refuses it with more.
pub const ENTRIES: usize = 64;

/// Name of the EtcdMember of boot: no node's, as their names begin with no hyphen.
#[must_use]
pub fn boot_name(cluster: &str) -> String {
    format!("{cluster}--boot")
}

/// Desired state of the member on its node. Only the controller writes it.
#[derive(CustomResource, Clone, Debug, PartialEq, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "etcd.database.coreos.com",
    version = "v1beta2",
    kind = "EtcdMember",
    plural = "etcdmembers",
    shortname = "etcdm",
    doc = "EtcdMember represents one etcd member, a node that is eligible for one, or the boot etcd of a pivot. The operator \
           manages these objects: the controller writes the spec, and the node's agent writes the status.",
    namespaced,
    status = "EtcdMemberStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Node","type":"string","jsonPath":".spec.nodeName"}"#,
    printcolumn = r#"{"name":"Role","type":"string","jsonPath":".spec.role"}"#,
    printcolumn = r#"{"name":"Member","type":"string","jsonPath":".spec.seat.order.memberID"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.keeper.phase"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.keeper.reason"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct EtcdMemberSpec {
    /// Name of the EtcdCluster that this object belongs to, in the same namespace.
    pub cluster_name: String,
    /// Name of the node whose agent applies this spec.
    pub node_name: String,
    /// What this object represents: Candidate (an eligible node without a member), Member (a node that is assigned a member) or
    /// Boot (the temporary boot etcd).
    pub role: Role,
    /// Sequence number of the member on this node; it is never reused. The member is named `<node>-<generation>`.
    #[serde(default)]
    pub generation: i64,
    /// Incarnation of the cluster's data. Each recovery or restore increments it.
    #[serde(default)]
    pub lineage: i64,
    /// Value that the agent echoes in `status.observedNonce` to show that the status is current.
    #[serde(default)]
    pub nonce: String,
    /// The CA certificate, and the certificates that the controller signed for the requests in `status.csr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<Certificates>,
    /// The member assigned to this node: its static pod and the desired state of its etcd. Required when `role` is Member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seat: Option<Seat>,
    /// Operations to perform on boot etcd. Each has an ID and is performed once; the status reports its result under that ID.
    /// Required when `role` is Boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<BootSpec>,
    /// The node's relay, the proxy through which its API server reaches etcd. Set only for the cluster's own datastore. A relay
    /// that exists is never removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelaySpec>,
    /// Listeners on this node (`ip:port`) whose client connections the agent counts. Set only while the pivot waits for clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub count_clients: Vec<String>,
    /// Addresses (`ip:port`) to which the agent counts the connections of the operator's own processes on this node, so that they
    /// can be excluded from the client counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub count_own: Vec<String>,
    /// Preflight checks to run on the node before anything is changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preflight: Option<PreflightSpec>,
    /// Requests to back up this node's member and store the backup on the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupOrder>,
    /// Request to replace the cluster's data with a backup on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrder>,
    /// Request for a restore test: a backup is restored into a temporary etcd next to the member, and then discarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillOrder>,
    /// Time at which a learner on this node was last evicted, in RFC 3339 format. Cleared when a member on this node becomes a
    /// voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted: Option<String>,
    /// Number of learners evicted from this node since a member on it was last a voter.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub evictions: u32,
    /// Whether the Node object no longer exists. If so, the status is stale.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_gone: bool,
}

/// Of a number that is left out where it is 0.
#[must_use]
pub fn is_zero<N: Default + PartialEq>(number: &N) -> bool {
    *number == N::default()
}

/// What an EtcdMember stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum Role {
    /// The node is eligible and has no seat.
    Candidate,
    /// The node has a seat.
    Member,
    /// The installer's temporary etcd.
    Boot,
}

/// Certificates in PEM format.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Certificates {
    /// Certificate of the etcd CA, in PEM format.
    pub ca: String,
    /// Certificate for etcd's peer port, in PEM format. Absent for boot etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Certificate for etcd's client port, in PEM format. Absent for boot etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// Client certificate with which this node's keeper and agent connect to etcd, in PEM format. It has no subject alternative
    /// names.
    pub client: String,
}

/// What runs on the node.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Seat {
    /// The pod.
    #[serde(flatten)]
    pub pod: Pod,
    /// Loopback port on which the keeper, the process that supervises etcd, serves its probes.
    pub probe_port: u16,
    /// Requests the size of the member's data in `status.data`. Set only while the member is a learner that is catching up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub measure_data: bool,
    /// SHA-256 (hexadecimal) of the keeper binary to run on this node. If unset, the current keeper keeps running. The agent can
    /// install only its own binary as the keeper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<String>,
    /// Request to replace the running pod. Without it, changes to the pod are applied only while etcd is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roll_out: Option<RollOut>,
    /// The pod that failed to start on this node and was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<Pod>,
    /// Image to check on this node: it is pulled, and `etcd --version` is run in it, next to the running pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prove: Option<String>,
    /// ID of a request to take a snapshot of this member and store it on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Desired state of etcd. The agent writes it to the node as `order.json`, which the keeper follows.
    pub order: OrderSpec,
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
    /// The operator's own. Raise it when the agent's manifest changes in a way that pods which run are to get: they are rolled out like a change of the spec, by
    /// agents that know it.
    pub const TEMPLATE: u32 = 0;

    /// Of its etcd, by the image's tag: `3.6` of `repository:v3.6.16`.
    #[must_use]
    pub fn minor_version(&self) -> Option<&str> {
        self.image
            .rsplit_once(":v")
            .and_then(|(_, version)| version.rsplit_once('.'))
            .map(|(minor, _)| minor)
    }
}

/// An order to put another pod in the place of the one that runs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RollOut {
    /// Unique ID of the rollout. It includes the time of the request.
    pub id: String,
    /// Forces the rollout even if the other voters do not form a quorum. Set when an administrator overrides that check.
    #[serde(default)]
    pub overruled: bool,
    /// The pod being replaced, kept for a rollback. Absent if this request is itself a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Pod>,
    /// Whether the request is cancelled, so that the running pod stays. The request is kept until the agent has observed the
    /// cancellation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays: bool,
}

/// The keeper's order; the agent adds the format number and writes it to disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OrderSpec {
    /// Sequence number of this desired state. Each change within a lineage increments it.
    pub sequence: i64,
    /// Whether etcd should run: Wait (check the image and wait), Run (start etcd if the keeper finds it safe) or Stop (stay
    /// stopped).
    pub run: RunSpec,
    /// ID of the etcd cluster, as 16 hexadecimal digits.
    #[serde(default, rename = "clusterID", skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// ID of the member, as 16 hexadecimal digits.
    #[serde(default, rename = "memberID", skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    /// Name of the member, `<node>-<generation>`.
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
    /// Value of etcd's `--max-learners`. It is taken from boot etcd, because all members must use the same value. 0 means 9.
    #[serde(default)]
    pub max_learners: u16,
    /// Configuration of etcd. It takes effect at the next start of etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// Request to restart etcd if it runs with a different configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RestartSpec>,
    /// Client endpoints from which the keeper reads the member list.
    #[serde(default)]
    pub ask: Vec<String>,
    /// ID of a one-shot permission to bootstrap a new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
    /// ID of a request to drain this member: etcd receives SIGTERM because the member is being removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<String>,
    /// ID of a request to archive the data of this member after its removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// Archives the data although the member was not removed, because the whole cluster is being deleted. Allowed only when `run`
    /// is Stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retire: bool,
}

/// An order to restart etcd once.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RestartSpec {
    /// Unique ID of the restart.
    pub id: String,
    /// Forces the restart even if the other voters do not form a quorum. Set when an administrator overrides that check.
    #[serde(default)]
    pub overruled: bool,
}

/// Settings of etcd that may change while it is a member; 0 = etcd's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// Database size limit in bytes (`--quota-backend-bytes`). 0 means the operator's default of 8 GiB.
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

/// Whether etcd should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum RunSpec {
    /// Prove the image and wait.
    Wait,
    /// Run etcd.
    Run,
    /// Stay stopped.
    Stop,
}

/// What to do with the boot member. Each step has an ID and is carried out once; its outcome stands in the status under that ID.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BootSpec {
    /// Client URL of boot etcd, with an IP address as its host.
    pub client_endpoint: String,
    /// ID of a request to take a snapshot of boot etcd and store it on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Request to send SIGTERM to boot etcd, and to kill it once it is no longer in the member list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<BootDrain>,
    /// ID of a request to fence boot etcd: its manifest is archived, and its data directory is made unusable for etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstone: Option<String>,
}

impl BootSpec {
    /// Without any order.
    #[must_use]
    pub fn new(client_endpoint: &str) -> Self {
        Self {
            client_endpoint: client_endpoint.to_owned(),
            snapshot: None,
            drain: None,
            tombstone: None,
        }
    }

    /// Whether something was ordered: a pivot has begun.
    #[must_use]
    pub fn is_begun(&self) -> bool {
        self.snapshot.is_some() || self.drain.is_some() || self.tombstone.is_some()
    }
}

/// Drain, remove, kill.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BootDrain {
    /// Unique ID of the request.
    pub id: String,
    /// Member ID of boot etcd, in hexadecimal. The process is killed only once this ID is absent from the member list.
    #[serde(rename = "memberID")]
    pub member_id: String,
    /// ID of the etcd cluster, in hexadecimal. Responses from any other cluster are ignored.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// Client endpoints of the other members, from which the member list is read linearizably.
    pub ask: Vec<String>,
}

/// Checks before anything is changed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PreflightSpec {
    /// Client URLs of all potential members. An API server should list all of them in `--etcd-servers`.
    #[serde(default)]
    pub seats: Vec<String>,
    /// Unique ID of the request, echoed in `status.preflight`.
    pub id: String,
    /// Image that the members would run. The agent must allow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Free disk space, in bytes, required for etcd's data on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub need_bytes: Option<i64>,
    /// Addresses (`ip:port`) that must be unused on this node.
    #[serde(default)]
    pub ports: Vec<String>,
    /// Addresses (`ip:port`) that must accept a TCP connection from this node.
    #[serde(default)]
    pub reach: Vec<String>,
}

/// Observed state of the member on its node. Only the agent of that node writes it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EtcdMemberStatus {
    /// The `spec.nonce` that the agent last observed.
    #[serde(default)]
    pub observed_nonce: String,
    /// The `metadata.generation` from which this status was computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Version of the agent.
    #[serde(default)]
    pub agent_version: String,
    /// SHA-256 (hexadecimal) of the agent's binary, which it can install as the keeper.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offers: Option<String>,
    /// The node's clock when the nonce was echoed, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub clock_ms: i64,
    /// Certificate signing requests for the private keys generated on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csr: Option<Csr>,
    /// Earliest expiry of the certificates installed on this node, in seconds since the Unix epoch. These may differ from the
    /// certificates in the spec. Unset if none are installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates_end: Option<i64>,
    /// Machine-readable reason why the agent could not apply the spec, in CamelCase. Empty if it was applied.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Human-readable explanation of `problem`, with the action to take.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem_message: String,
    /// Names the files if the static pod directory has a second manifest of the member's pod. That blocks rollouts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub duplicate_manifest: String,
    /// ID of the file system that holds the data directory (`f_fsid`), in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_system: Option<String>,
    /// State reported by the keeper, the process that supervises etcd in the member's pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeper: Option<KeeperStatus>,
    /// The static pod installed on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodStatus>,
    /// Result of the image check requested in `spec.seat.prove`, or else of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<ProofStatus>,
    /// The snapshot requested in `spec.seat.snapshot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotStatus>,
    /// Results of the backups requested in `spec.backups`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupReport>,
    /// Progress of the restore requested in `spec.restore`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreReport>,
    /// Result of the restore test requested in `spec.drill`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillReport>,
    /// State of boot etcd, and results of the operations requested in `spec.boot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<BootStatus>,
    /// Client connections of each listener in `spec.countClients`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<ClientCount>,
    /// Connections from the operator's own processes on this node to each address in `spec.countOwn`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own: Vec<OwnCount>,
    /// Results of the checks requested in `spec.preflight`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preflight: Option<PreflightStatus>,
    /// The API servers that run on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_servers: Vec<ApiServerStatus>,
    /// State of the node's relay. Absent if the node has none and none is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelayStatus>,
    /// IP addresses that have as many connections to this node's member as an API server without a relay has. Absent if the
    /// member's port is not open on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub direct_clients: Option<Vec<String>>,
    /// Size of the member's data. Reported only while `spec.seat.measureData` is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataSize>,
    /// Size in GiB, rounded down, of the data that earlier members of this cluster left on the node. Unset below 1 GiB.
    #[serde(default, rename = "leftoverGiB", skip_serializing_if = "is_zero")]
    pub leftover_gib: i64,
    /// Whether the address in the member's URLs is missing from all of the node's interfaces, so that etcd cannot listen on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub address_gone: bool,
}

/// The static pod on a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodStatus {
    /// What its manifest was made from.
    #[serde(flatten)]
    pub pod: Pod,
    /// Whether the running keeper was started from this manifest. Absent if the keeper does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<bool>,
    /// Human-readable reason why the rollout in `spec.seat.rollOut` has not been performed yet.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// ID of the last `spec.seat.rollOut` that this node rolled back on its own, because it was forced without a quorum of the
    /// other members and etcd did not stay up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_back: Option<String>,
    /// Whether the manifest is absent, so that the kubelet does not run the pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub put_away: bool,
}

/// An image that was run on a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ProofStatus {
    /// The image that was checked.
    pub image: String,
    /// Version that etcd in the image reported. Empty if it could not be run.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Human-readable reason why the image could not be run.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Whether etcd in the image can read the write-ahead log of this node's member. Absent until that has been checked.
    #[serde(default, rename = "readsLog", skip_serializing_if = "Option::is_none")]
    pub reads_log: Option<bool>,
}

/// An API server that runs on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiServerStatus {
    /// Value of the API server's `--etcd-servers` flag.
    pub etcd_servers: Vec<String>,
}

/// How much a member has on disk.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct DataSize {
    /// Name of the member whose data was measured, `<node>-<generation>`.
    pub member: String,
    /// Size of the member's files in MiB, rounded down. It includes a snapshot that is still being received.
    pub mib: i64,
}

/// CSRs, PEM.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Csr {
    /// Request for the peer certificate, in PEM format. Absent for boot etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Request for the server certificate, in PEM format. Absent for boot etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// Request for the client certificate, in PEM format.
    pub client: String,
}

/// What the keeper's state file says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeeperStatus {
    /// Version of the keeper.
    #[serde(default)]
    pub version: String,
    /// Version that etcd in the image reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_version: Option<String>,
    /// Phase of the keeper: Deciding, Waiting, Running, Stopped, Refused or Draining.
    #[serde(default)]
    pub phase: String,
    /// Machine-readable reason for the phase, in CamelCase. Empty while etcd is running normally.
    #[serde(default)]
    pub reason: String,
    /// Human-readable explanation of the phase, with the action to take, if any.
    #[serde(default)]
    pub message: String,
    /// Lineage of the desired state (`spec.seat.order`) that the keeper last accepted.
    #[serde(default)]
    pub order_lineage: i64,
    /// Sequence number of the desired state (`spec.seat.order`) that the keeper last accepted.
    #[serde(default)]
    pub order_sequence: i64,
    /// IDs of the members that have run on this node, in hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ran_here: Vec<String>,
    /// IDs of the members that are known to have been removed, in hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    /// IDs of the one-shot requests that the keeper has performed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumed: Vec<String>,
    /// ID of the current or last drain.
    #[serde(default, rename = "drainID", skip_serializing_if = "Option::is_none")]
    pub drain_id: Option<String>,
    /// Progress of that drain: Signalled, Gone or StartedAgain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_step: Option<String>,
    /// SHA-256 (hexadecimal) of the running keeper binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binary: Option<String>,
    /// State of the current or last in-place upgrade of the keeper. etcd keeps running during such an upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hand_over: Option<HandOverStatus>,
    /// Configuration with which etcd is running. Absent if etcd is not running or the keeper does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs_with: Option<Settings>,
}

/// What a keeper's message contains if it keeps running by an earlier order.
pub const ORDER_REJECTED: &str = "desired state rejected";

impl KeeperStatus {
    /// The phase, unless it is empty or from a newer release.
    #[must_use]
    pub fn phase(&self) -> Option<KeeperPhase> {
        self.phase.parse().ok()
    }

    /// The reason, unless it is empty or from a newer release.
    #[must_use]
    pub fn reason(&self) -> Option<KeeperReason> {
        self.reason.parse().ok()
    }

    /// Why the keeper does not do what it was told, if so.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        if self.phase == "Refused" {
            return Some(format!("{}: {}", self.reason, self.message));
        }
        self.message.contains(ORDER_REJECTED).then(|| self.message.clone())
    }
}

/// A hand-over from one keeper to another, while etcd runs on.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct HandOverStatus {
    /// SHA-256 (hexadecimal) of the new keeper binary.
    pub to: String,
    /// Progress of the upgrade: Begun (the old keeper is about to execute the new one), Proving (the new keeper runs on
    /// probation, and a restart would still start the old one), Done (the kubelet starts the new one) or Refused (the upgrade
    /// failed, and is retried once `spec.seat.keeper` has been removed).
    pub step: KeeperHandOverStep,
    /// Human-readable reason why the upgrade failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// How far a hand-over is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum KeeperHandOverStep {
    /// The old keeper is about to become the new one.
    Begun,
    /// The new one runs; a cold start would still meet the old one.
    Proving,
    /// The new one is what the kubelet starts.
    Done,
    /// It failed, and is tried again once `spec.seat.keeper` has been removed.
    Refused,
}

/// What the agent of boot's node sees and did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BootStatus {
    /// Path of boot etcd's static pod manifest on the node, if it is a static pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// Value of boot etcd's `--max-learners`, read from its static pod or else from its process. It is 1, etcd's default, if the
    /// flag is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_learners: Option<u16>,
    /// Whether the boot etcd process was found and can be signalled.
    #[serde(default)]
    pub process_found: bool,
    /// The snapshot requested in `spec.boot.snapshot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotStatus>,
    /// ID of the drain that `drainStep` describes.
    #[serde(default, rename = "drainID", skip_serializing_if = "Option::is_none")]
    pub drain_id: Option<String>,
    /// Progress of the drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_step: Option<BootDrainStep>,
    /// ID of the `spec.boot.tombstone` request that has been performed.
    #[serde(default, rename = "tombstoneID", skip_serializing_if = "Option::is_none")]
    pub tombstone_id: Option<String>,
    /// Human-readable description of the last failure, with the action to take.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// Progress of the drain: Signalled (SIGTERM was sent), Gone (boot etcd was removed and its process has exited), StartedAgain
/// (its removal was not confirmed within 10 s, so the kubelet restarts it) or Failed (the process could not be found or
/// signalled).
// For an optional enum, the CRD shows the description of the type and not that of the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum BootDrainStep {
    /// SIGTERM was sent.
    Signalled,
    /// The other members no longer list boot; its process is gone.
    Gone,
    /// Still listed, or no answer, 10 s after the signal: left to the kubelet, which starts it again.
    StartedAgain,
    /// The process could not be found or signalled.
    Failed,
}

/// A snapshot on a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    /// ID of the request for the snapshot.
    pub id: String,
    /// Path of the snapshot on the node.
    pub path: String,
    /// Size of the snapshot in bytes.
    pub bytes: i64,
    /// SHA-256 (hexadecimal) of the database, verified against the digest that etcd appends to the snapshot.
    pub sha256: String,
}

/// Request to take one backup of a node's member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupOrder {
    /// Name of the EtcdBackup.
    pub name: String,
    /// ID of the backup run. Each run is attempted once.
    pub id: String,
    /// Number of this EtcdBackup's backups to retain on the node; 0 retains all.
    #[serde(default)]
    pub keep: u32,
    /// Maximum age of those backups in seconds; 0 means no limit.
    #[serde(default)]
    pub max_age_seconds: i64,
    /// Timeout of this backup in seconds.
    pub timeout_seconds: i64,
    /// The `metadata.uid` of the EtcdCluster, recorded in the backup's manifest.
    #[serde(default, rename = "clusterUID", skip_serializing_if = "String::is_empty")]
    pub cluster_uid: String,
}

/// Result of a backup request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupReport {
    /// Name of the EtcdBackup.
    pub name: String,
    /// ID of the backup run.
    pub id: String,
    /// The backup, if it was taken and verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<BackupTaken>,
    /// Machine-readable reason why the backup failed, in CamelCase.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Human-readable explanation of the failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

impl BackupReport {
    /// Whether it is the answer to that order.
    #[must_use]
    pub fn is_of(&self, order: &BackupOrder) -> bool {
        (&self.name, &self.id) == (&order.name, &order.id)
    }
}

/// A backup that was read back and verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupTaken {
    /// Path of the backup on the node, or its URL in an object store.
    pub path: String,
    /// Start time of the backup, in RFC 3339 format.
    pub time: String,
    /// Version of etcd from which the backup was taken.
    pub etcd_version: String,
    /// ID of the etcd cluster, in hexadecimal.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// Revision up to which the backup contains all writes.
    pub revision: i64,
    /// Size of the stored backup in bytes.
    pub bytes: i64,
    /// Size of the database in bytes.
    pub db_bytes: i64,
    /// SHA-256 (hexadecimal) of the stored backup.
    pub sha256: String,
    /// Number of this EtcdBackup's backups now in the same location. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<i64>,
    /// Human-readable reason why older backups could not be deleted.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub not_cleared: String,
}

/// A backup that takes the place of the cluster's data.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOrder {
    /// ID of the restore. Each ID is restored at most once.
    pub id: String,
    /// Path of the backup, within this cluster's backup directory on the node.
    pub path: String,
    /// Replaces the data if true. Otherwise the backup is only verified and unpacked next to the data.
    #[serde(default)]
    pub go: bool,
    /// IDs of the cluster's earlier restores, to be recorded in the restored cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<String>,
    /// Source from which to download the backup if it is in an object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteBackup>,
    /// The `metadata.uid` of the EtcdCluster. In a backup of the Kubernetes cluster's own datastore, the stored EtcdCluster must
    /// have the same UID. If empty, any UID is accepted.
    #[serde(default, rename = "clusterUID", skip_serializing_if = "String::is_empty")]
    pub cluster_uid: String,
}

/// A backup in a bucket, for a node that has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RemoteBackup {
    /// Signed URL of the backup, valid for 15 minutes. Anyone who can read this field can read every Secret in the backup.
    pub url: String,
    /// Certificates of the CAs that sign the store's certificate, in PEM format. Defaults to the public root CAs.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// IP address to connect to instead of resolving the URL's host. Set if that host is a Service.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Size of the uncompressed snapshot in bytes.
    pub db_bytes: i64,
    /// SHA-256 (hexadecimal) of the database.
    pub db_sha256: String,
}

/// A restore drill.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct DrillOrder {
    /// ID of the restore test. Each ID is run once.
    pub id: String,
    /// Path of the backup, within this cluster's backup directory on the node.
    pub path: String,
    /// Source from which to download the backup if it is in an object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteBackup>,
}

/// Result of a restore test.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct DrillReport {
    /// ID of the restore test.
    pub id: String,
    /// Whether etcd started with all the data of the backup.
    pub succeeded: bool,
    /// Key count and revision of the restored data, or the cause of the failure.
    pub message: String,
}

/// Progress of a restore on its node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RestoreReport {
    /// ID of the restore.
    pub id: String,
    /// Progress of the restore: Proven (the backup is verified and unpacked), Replacing (the keeper is replacing the data), Done
    /// (the node runs the restored cluster) or Failed (nothing was changed).
    pub step: RestoreStep,
    /// Human-readable description of the current activity, or the cause of the failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// How far a restore is on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum RestoreStep {
    /// The backup is proven and unpacked.
    Proven,
    /// The keeper replaces the data.
    Replacing,
    /// The node is of the restored cluster.
    Done,
    /// Nothing was changed.
    Failed,
}

/// Client connections of one listener, counted on the listener's node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ClientCount {
    /// Address (`ip:port`) of the listener.
    pub listener: String,
    /// Number of established connections for each remote IP address, including those of the operator itself.
    pub remotes: BTreeMap<String, i64>,
}

/// Established connections of the operator's own processes on this node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct OwnCount {
    /// Destination (`ip:port`) of the connections.
    pub to: String,
    /// Number of connections for each local IP address.
    pub locals: BTreeMap<String, i64>,
}

/// Outcome of the preflight.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct PreflightStatus {
    /// ID of the request in `spec.preflight`.
    pub id: String,
    /// Results of the individual checks.
    pub checks: Vec<Check>,
}

/// Result of one preflight check.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Check {
    /// Name of the check in CamelCase, such as Port, Reach, Disk or Clock.
    pub name: String,
    /// Whether the check passed.
    pub ok: bool,
    /// What the check observed and, if it failed, the action to take.
    pub message: String,
}

impl EtcdMember {
    /// Whether an API server on this node, with these `--etcd-servers`, lists a member's client URL. Loopback is the member of its own node.
    #[must_use]
    pub fn lists_member(&self, etcd_servers: &[String], url: &str) -> bool {
        let seat = self.spec.seat.as_ref().filter(|_| self.spec.role == Role::Member);
        if seat.is_some_and(|seat| seat.order.client_url == url) {
            lists_url(etcd_servers, url)
        } else {
            etcd_servers.iter().any(|listed| listed == url)
        }
    }
}

/// Whether these `--etcd-servers` list the client URL of an etcd on the API server's own node, as it is or by loopback.
#[must_use]
pub fn lists_url(etcd_servers: &[String], url: &str) -> bool {
    let port = url.rsplit_once(':').map(|(_, port)| port);
    let is_loopback = |listed: &str| {
        let address = listed
            .trim_start_matches("https://")
            .trim_start_matches("http://")
            .trim_end_matches('/');
        address.rsplit_once(':').is_some_and(|(host, p)| {
            Some(p) == port && ["127.0.0.1", "[::1]", "localhost"].contains(&host)
        })
    };
    etcd_servers.iter().any(|listed| listed == url || is_loopback(listed))
}
