//! EtcdCluster: what the installer creates and the administrator scales. Field names of v1beta2 are kept;
//! `docs/reference/compatibility.md` says for each field whether it is honoured, translated, ignored with a condition, or
//! rejected.

use std::collections::BTreeMap;

use etcd_operator_types::{ClusterPhase, PivotPhase};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::condition::Condition;
use crate::restore::Restore;
use crate::{extra_args, quantity};

/// Desired state of the etcd cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Deserialize, Serialize)]
#[kube(
    group = "etcd.database.coreos.com",
    version = "v1beta2",
    kind = "EtcdCluster",
    plural = "etcdclusters",
    shortname = "etcd",
    doc = "EtcdCluster is an etcd cluster whose members run as static pods on the nodes of this Kubernetes cluster. With \
           `spec.selfHosted`, it is the datastore of that Kubernetes cluster.",
    namespaced,
    status = "EtcdClusterStatus",
    derive = "PartialEq",
    scale = r#"{"specReplicasPath":".spec.size","statusReplicasPath":".status.size","labelSelectorPath":".status.selector"}"#,
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$') && self.metadata.name.size() <= 40")
        .message("metadata.name: must be at most 40 lowercase letters, digits or '-', because pod and file names are derived from it"),
    validation = Rule::new("has(oldSelf.spec.selfHosted) || !has(self.spec.selfHosted) || !has(self.status) || !has(self.status.firstPort)")
        .message("spec.selfHosted: cannot be added; this cluster was bootstrapped as a standalone cluster and has no boot etcd to pivot from"),
    validation = Rule::new("!has(self.spec.selfHosted) || !has(oldSelf.spec.selfHosted) || self.spec.selfHosted.bootMemberClientEndpoint == oldSelf.spec.selfHosted.bootMemberClientEndpoint || (has(oldSelf.status) && has(oldSelf.status.pivot) && has(oldSelf.status.pivot.bootRemoved))")
        .message("spec.selfHosted.bootMemberClientEndpoint: cannot be changed during a pivot; delete the EtcdCluster if the pivot has not started, or set spec.selfHosted.abort"),
    validation = Rule::new("!has(self.spec.firstPort) || !has(oldSelf.status) || !has(oldSelf.status.firstPort) || self.spec.firstPort == oldSelf.status.firstPort")
        .message("spec.firstPort: cannot be changed; the members' URLs are derived from status.firstPort"),
    printcolumn = r#"{"name":"Size","type":"integer","jsonPath":".spec.size"}"#,
    printcolumn = r#"{"name":"Ready","type":"integer","jsonPath":".status.size"}"#,
    printcolumn = r#"{"name":"Version","type":"string","jsonPath":".status.currentVersion"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Pivot","type":"string","jsonPath":".status.pivot.phase"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.reason"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#,
    printcolumn = r#"{"name":"Leader","type":"string","jsonPath":".status.memberStates[?(@.leader==true)].name","priority":1}"#,
    printcolumn = r#"{"name":"Unready","type":"string","jsonPath":".status.members.unready","priority":1}"#,
    printcolumn = r#"{"name":"Message","type":"string","jsonPath":".status.message","priority":1}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(oldSelf.selfHosted) || has(self.selfHosted)")
    .message("spec.selfHosted: cannot be removed; the cluster's API server depends on this etcd"))]
#[x_kube(validation = Rule::new("has(self.selfHosted) || !has(self.TLS) || !has(self.TLS.ca) || self.TLS.ca.secretName != 'etcd-ca'")
    .message("spec.TLS.ca.secretName: etcd-ca is the CA of the cluster's own datastore; name another Secret, or omit the field to have a CA generated"))]
#[x_kube(validation = Rule::new("!has(self.firstPort) || !has(self.selfHosted)")
    .message("spec.firstPort: not allowed with spec.selfHosted, whose members listen on 2379 to 2383"))]
#[x_kube(validation = Rule::new("!has(self.selfHosted) || !has(self.etcd) || !has(self.etcd.extraArgs) || !self.etcd.extraArgs.exists(k, k.startsWith('auto-compaction'))")
    .message("spec.etcd.extraArgs: auto-compaction is not allowed with spec.selfHosted, because the API servers compact their own data"))]
#[x_kube(validation = Rule::new("!has(self.selfHosted) || !has(self.etcd) || !has(self.etcd.clientHTTP) || !self.etcd.clientHTTP")
    .message("spec.etcd.clientHTTP: not allowed with spec.selfHosted, because etcd could no longer stop without failing API requests; for metrics set spec.etcd.exposeMetrics"))]
#[x_kube(validation = Rule::new("!has(oldSelf.firstPort) || (has(self.firstPort) && self.firstPort == oldSelf.firstPort)")
    .message("spec.firstPort: cannot be changed; the members' URLs are derived from it"))]
#[x_kube(validation = Rule::new("!has(oldSelf.TLS) || !has(oldSelf.TLS.ca) || (has(self.TLS) && has(self.TLS.ca) && self.TLS.ca == oldSelf.TLS.ca)")
    .message("spec.TLS.ca: cannot be changed; members that trust different CAs cannot communicate"))]
pub struct EtcdClusterSpec {
    /// Number of members, from 1 to 9; an odd number is recommended. `kubectl scale` sets this field. Defaults to 3.
    #[serde(default = "default_size")]
    #[x_kube(validation = Rule::new("self >= 1 && self <= 9")
        .message("spec.size: must be 1 to 9 (preferably odd: an even size adds no fault tolerance); to delete a cluster, delete the EtcdCluster instead of scaling to 0"))]
    pub size: i32,
    /// Version of etcd, such as `3.6.16`. A leading `v` is accepted.
    #[serde(default = "default_version")]
    #[x_kube(validation = Rule::new("self.matches('^v?[0-9]+[.][0-9]+[.][0-9]+$') && self.size() <= 32")
        .message("spec.version: must be an etcd version such as 3.6.16"))]
    pub version: String,
    /// Repository of the etcd image, without a tag. The tag is `v` followed by `version`. Defaults to the controller's
    /// `--default-repository`; without that, to the repository that the members run, or else `registry.k8s.io/etcd`.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self.matches('^[a-zA-Z0-9._:/-]*$') && self.size() <= 255")
        .message("spec.repository: must be an image repository without a tag, using letters, digits and ._:/-"))]
    pub repository: String,
    /// Stops the operator from making any change to this cluster while true.
    #[serde(default)]
    pub paused: bool,
    /// Settings of the etcd pods. They are static pods, so fields that only concern the scheduler are ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodPolicy>,
    /// Configuration of etcd. Unset fields use etcd's defaults, except for the quota. A change restarts the members one at a
    /// time, the leader last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdPolicy>,
    /// Makes this etcd cluster the datastore of the Kubernetes cluster that hosts it, by a pivot from a temporary boot etcd.
    /// Cannot be removed once set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub self_hosted: Option<SelfHosted>,
    /// First of the five consecutive ports that each member uses on its node: client, peer, metrics, HTTP client and probes (the
    /// last three on loopback). Defaults to the lowest free port of 22379, 22389 and so on. Immutable. Allowed only without
    /// `selfHosted`, and only if the operator is installed with support for standalone clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 1024 && self <= 65531")
        .message("spec.firstPort: must be 1024 to 65531, because five consecutive ports are used"))]
    #[x_kube(validation = Rule::new("self < 2375 || self > 2383")
        .message("spec.firstPort: ports 2379 to 2383 are reserved for the cluster's own datastore"))]
    pub first_port: Option<i32>,
    /// TLS configuration of the cluster.
    #[serde(default, rename = "TLS", skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsPolicy>,
    /// Ignored: this is the backup policy of v1beta1. Use an EtcdBackup instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub backup: Option<Value>,
    /// Ignored: this is the restore policy of v1beta1. Use an EtcdRestore instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub restore: Option<Value>,
}

impl Default for EtcdClusterSpec {
    fn default() -> Self {
        let (repository, paused, pod, etcd, self_hosted, first_port, tls, backup, restore) =
            Default::default();
        let (size, version) = (default_size(), default_version());
        Self {
            size,
            version,
            repository,
            paused,
            pod,
            etcd,
            self_hosted,
            first_port,
            tls,
            backup,
            restore,
        }
    }
}

/// Size of a cluster that names none.
fn default_size() -> i32 {
    3
}

/// Version of a cluster that names none: the newest patch of the minor that the newest Kubernetes is tested with.
#[must_use]
pub fn default_version() -> String {
    "3.6.16".into()
}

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
    /// Labels that a node must have to run a member. Defaults to the control-plane nodes. The key
    /// `node-role.kubernetes.io/master` is read as `node-role.kubernetes.io/control-plane`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Compute resources of the etcd container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Ignored: the operator spreads members across zones and nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub affinity: Option<Value>,
    /// Ignored: a node never runs more than one member of a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub anti_affinity: Option<Value>,
    /// Ignored: static pods tolerate all taints except those with the effect NoExecute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub tolerations: Option<Value>,
    /// Ignored: configure etcd with `spec.etcd` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub etcd_env: Option<Value>,
    /// Ignored: the data is stored on the node's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub persistent_volume_claim_spec: Option<Value>,
    /// Ignored: the etcd pods have no service account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub automount_service_account_token: Option<Value>,
    /// Ignored: the etcd pods have no init container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub busybox_image: Option<Value>,
    /// Ignored: the operator sets the security context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub security_context: Option<Value>,
}

/// Configuration of etcd.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.electionTimeout) ? self.electionTimeout : 1000) >= 5 * (has(self.heartbeatInterval) ? self.heartbeatInterval : 100)")
    .message("spec.etcd.electionTimeout: must be at least five times heartbeatInterval (defaults: 1000 and 100 ms), as etcd requires"))]
pub struct EtcdPolicy {
    /// Database size limit (`--quota-backend-bytes`), in bytes or as a quantity, from 1Gi to 16Gi. Must exceed the current
    /// database size. Defaults to 8Gi, the largest size that etcd recommends.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "quantity::deserialize_bytes"
    )]
    #[schemars(schema_with = "quantity::bytes_schema")]
    #[x_kube(validation = Rule::new("type(self) == int ? self >= 1073741824 && self <= 17179869184 : self.size() <= 32 && isQuantity(self) && !quantity(self).isLessThan(quantity('1Gi')) && !quantity(self).isGreaterThan(quantity('16Gi'))")
        .message("spec.etcd.quotaBackendBytes: must be 1Gi (1073741824) to 16Gi (17179869184)"))]
    pub quota_backend_bytes: Option<i64>,
    /// Heartbeat interval in milliseconds (`--heartbeat-interval`), from 10 to 5000. Set it to at least the round-trip time
    /// between members. Defaults to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 10 && self <= 5000")
        .message("spec.etcd.heartbeatInterval: must be 10 to 5000 (ms)"))]
    pub heartbeat_interval: Option<i32>,
    /// Election timeout in milliseconds (`--election-timeout`), from 100 to 50000 and at least five times `heartbeatInterval`.
    /// Defaults to 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 100 && self <= 50000")
        .message("spec.etcd.electionTimeout: must be 100 to 50000 (ms)"))]
    pub election_timeout: Option<i32>,
    /// Maximum size of a client request in bytes (`--max-request-bytes`), from 1572864 (1.5 MiB, the default) to 10485760 (10
    /// MiB, the largest size that etcd recommends). API servers have their own limit of about 3 MB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 1572864 && self <= 10485760")
        .message("spec.etcd.maxRequestBytes: must be 1572864 (1.5 MiB) to 10485760 (10 MiB)"))]
    pub max_request_bytes: Option<i32>,
    /// Maximum number of operations in a transaction (`--max-txn-ops`), from 128 (the default) to 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 128 && self <= 10000").message("spec.etcd.maxTxnOps: must be 128 to 10000"))]
    pub max_txn_ops: Option<i32>,
    /// Number of writes between Raft snapshots (`--snapshot-count`), from 1000 to 1000000. Lower values use less memory. Defaults
    /// to etcd's own default: 10000 since 3.6, and 100000 in earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 1000 && self <= 1000000").message("spec.etcd.snapshotCount: must be 1000 to 1000000"))]
    pub snapshot_count: Option<i32>,
    /// Additional etcd flags, without leading dashes, such as `log-level: warn`. The allowed flags are `auto-compaction-mode` and
    /// `auto-compaction-retention` (neither with `selfHosted`), `cipher-suites`, `enable-pprof`, `log-level`, `metrics` and
    /// `tls-min-version`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "extra_args::schema")]
    #[x_kube(validation = Rule::new(extra_args::rule()).message(extra_args::message().as_str()))]
    #[x_kube(validation = Rule::new("!('auto-compaction-mode' in self && self['auto-compaction-mode'] == 'revision' && 'auto-compaction-retention' in self) || self['auto-compaction-retention'].matches('^[0-9]+$')")
        .message("spec.etcd.extraArgs: auto-compaction-retention must be a number of revisions when auto-compaction-mode is revision"))]
    #[x_kube(validation = Rule::new("!('cipher-suites' in self && 'tls-min-version' in self && self['tls-min-version'] == 'TLS1.3')")
        .message("spec.etcd.extraArgs: cipher-suites apply to TLS 1.2 and cannot be combined with tls-min-version: TLS1.3"))]
    #[x_kube(validation = Rule::new("!('cipher-suites' in self) || self['cipher-suites'].contains('TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256')")
        .message("spec.etcd.extraArgs: cipher-suites must include TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256; without it, HTTP/2 does not work with the members' keys and etcd does not start"))]
    pub extra_args: BTreeMap<String, String>,
    /// Serves etcd's own `/metrics` and `/health` on the node's address too, over plain HTTP and without authentication, so that
    /// Prometheus can scrape them. The port is 2381, or `firstPort` + 2. Defaults to false: loopback only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expose_metrics: Option<bool>,
    /// Serves HTTP (the JSON gateway, `/health`, `/metrics`) on the client port beside gRPC, with the same client certificates.
    /// Allowed only without `selfHosted`. If unset, a new cluster serves HTTP and an existing one stays as it is.
    #[serde(default, rename = "clientHTTP", skip_serializing_if = "Option::is_none")]
    pub client_http: Option<bool>,
    /// When to defragment members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defragment: Option<Defragment>,
}

/// When to defragment a member whose database consists mostly of unused pages. The member serves no requests meanwhile, for about
/// one second per 100 MB. Auto, the default, defragments one member at a time while all are healthy and the others form a quorum,
/// which takes three or more members. Always also defragments in clusters of one or two members, and when an API server lists
/// only that member, at the cost of a pause. Never disables routine defragmentation. A database that has reached its quota is
/// defragmented regardless of this field.
// For an optional enum, the CRD shows the description of the type and not that of the field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum Defragment {
    /// One member at a time, while all are healthy and the others are a quorum: with three members or more.
    #[default]
    Auto,
    /// Also with one or two members, and where an API server lists only that member: it stands still meanwhile.
    Always,
    /// Not by the operator.
    Never,
}

/// Compute resources of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Resources {
    /// Requests for `cpu` and `memory`. A resource with neither a request nor a limit gets a request of 100m (`cpu`) or 100Mi
    /// (`memory`).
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

/// Settings of the pivot, which makes this etcd cluster the Kubernetes cluster's own datastore.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SelfHosted {
    /// Client URL of boot etcd, the temporary etcd with which the control plane was started, exactly as it advertises it:
    /// `https://<IPv4>:<port>`. Cannot be changed during a pivot.
    #[x_kube(validation = Rule::new("self.matches('^https://[0-9]{1,3}([.][0-9]{1,3}){3}:[0-9]{1,5}$')")
        .message("spec.selfHosted.bootMemberClientEndpoint: must be https://<IPv4>:<port>; plain http and host names are rejected, because boot etcd must use TLS and DNS may depend on this etcd"))]
    pub boot_member_client_endpoint: String,
    /// Keeps boot etcd as a permanent member of the cluster.
    #[serde(default)]
    pub skip_boot_member_removal: bool,
    /// Pauses the pivot before the removal of boot etcd while true.
    #[serde(default)]
    pub hold_boot_removal: bool,
    /// Rolls the pivot back, leaving boot etcd as the only member. Possible until boot etcd has been removed.
    #[serde(default)]
    pub abort: bool,
    /// Runs only the preflight checks and changes nothing.
    #[serde(default)]
    pub preflight_only: bool,
    /// How to stop a boot etcd that is not a static pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_boot: Option<StopBoot>,
}

/// How to stop a boot etcd that is not a static pod. The only value is Command: `etcd-operator pivot --boot-command` stops it,
/// and must keep running until the pivot completes. If unset, boot etcd is removed while it is running, and a write in flight may
/// fail. Has no effect if the agent on boot etcd's node finds its static pod.
// For an optional enum, the CRD shows the description of the type and not that of the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum StopBoot {
    /// By `etcd-operator pivot --boot-command`, which runs as long as the pivot: the order stands in status.pivot.bootDrain, the answer in
    /// the annotation `etcd.database.coreos.com/boot-command`.
    Command,
}

/// TLS configuration of a cluster.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct TlsPolicy {
    /// The CA that signs the members' certificates. For a pivot, it must be the CA that boot etcd trusts. Defaults to the Secret
    /// `etcd-ca` with `selfHosted`, and otherwise to a CA that the operator generates. Immutable once set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<CaRef>,
    /// Ignored: each node generates its own private keys, which never leave it.
    #[serde(default, rename = "static", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub static_: Option<Value>,
}

/// Reference to the Secret that holds a CA.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CaRef {
    /// Name of a Secret of type `kubernetes.io/tls`, in the same namespace, that holds the CA's certificate and key.
    pub secret_name: String,
}

/// The label of the nodes that run members by default.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// The etcd project's own image repository.
pub const DEFAULT_REPOSITORY: &str = "registry.k8s.io/etcd";

/// Name of the CA's Secret where `spec.TLS.ca` names none.
pub const DEFAULT_CA_SECRET: &str = "etcd-ca";

/// Observed state of the etcd cluster.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EtcdClusterStatus {
    /// Phase of the cluster: Creating, Running (from the promotion of the first new member on) or Failed (user action is
    /// required).
    #[serde(default)]
    pub phase: String,
    /// Machine-readable reason why the operator is waiting or blocked, in CamelCase. Empty when the cluster matches its spec.
    #[serde(default)]
    pub reason: String,
    /// Human-readable description of what the operator is doing or waiting for, with the action to take, if any.
    #[serde(default)]
    pub message: String,
    /// Number of ready voting members.
    #[serde(default)]
    pub size: i32,
    /// Label selector of the members' pods, for the scale subresource.
    #[serde(default)]
    pub selector: String,
    /// Names of the members, grouped by readiness.
    #[serde(default)]
    pub members: Members,
    /// Last observed state of each member that etcd lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["id"]))]
    pub member_states: Vec<MemberState>,
    /// Version of etcd that all members run.
    #[serde(default)]
    pub current_version: String,
    /// Version of etcd that the spec requests.
    #[serde(default)]
    pub target_version: String,
    /// ID of the etcd cluster, in hexadecimal.
    #[serde(default, rename = "clusterID", skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Incarnation of the cluster's data. Each recovery or restore increments it.
    #[serde(default)]
    pub lineage: i64,
    /// First of the five ports that each member uses. Set only for clusters without `selfHosted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_port: Option<i32>,
    /// Record of the bootstrap of a cluster without `selfHosted`. It ensures that the cluster is bootstrapped only once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<Founding>,
    /// Client URLs of the ready voting members. Once set, the list never becomes empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// The `--etcd-servers` of the API servers, while every one of them reaches etcd through a healthy relay on its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_endpoint: Option<String>,
    /// Progress of the pivot from boot etcd to the members that the operator manages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pivot: Option<PivotStatus>,
    /// The EtcdRestore in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// IDs of the EtcdRestores that have been applied to this cluster's data. None of them is applied again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored: Vec<String>,
    /// IDs of the last 50 EtcdRestores that failed or were cancelled. None of them starts again if its object is re-created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given_up_restores: Vec<String>,
    /// The disruptive step that a controller has announced, which keeps other controllers from taking one. It is ignored if its
    /// cluster ID or lineage is not the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intent: Option<Intent>,
    /// The `metadata.generation` from which this status was computed.
    #[serde(default)]
    pub observed_generation: i64,
    /// Conditions of the cluster: Available, Progressing, Degraded, PivotComplete, Ready, KeepersCurrent, MembersReconciled and
    /// FieldIgnored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

impl EtcdClusterStatus {
    /// The phase, unless it is empty or from a newer release.
    #[must_use]
    pub fn phase(&self) -> Option<ClusterPhase> {
        self.phase.parse().ok()
    }

    /// Whether the pivot's preflight checks have passed.
    #[must_use]
    pub fn has_passed_preflight(&self) -> bool {
        self.pivot.as_ref().is_some_and(|pivot| pivot.preflight_id.is_some())
    }
}

/// Bootstrap of a cluster without `selfHosted`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Founding {
    /// Name of the node of the first member.
    pub node: String,
    /// Token from which etcd derives the cluster ID (`--initial-cluster-token`). It is also the ID of the permission to
    /// bootstrap.
    pub token: String,
    /// Expected ID of the first member, in hexadecimal.
    #[serde(rename = "memberID")]
    pub member_id: String,
    /// Expected ID of the cluster, in hexadecimal.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
}

/// Names of the members as etcd lists them, grouped by readiness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct Members {
    /// Names of the voting members that respond and have a leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ready: Vec<String>,
    /// Names of all other members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unready: Vec<String>,
}

/// State of a member that etcd lists.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// ID of the member, in hexadecimal.
    pub id: String,
    /// Name of the member. Empty until the member has started.
    #[serde(default)]
    pub name: String,
    /// Name of the node that runs the member. Empty if it is none of this cluster's nodes.
    #[serde(default)]
    pub node: String,
    /// Role of the member: Voter, Learner, Boot (the temporary boot etcd) or Foreign (not added by the operator).
    pub role: MemberRole,
    /// Whether the member responds, has a leader and raises no alarm.
    pub healthy: bool,
    /// Human-readable reason why the member is unhealthy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Whether the member is the leader.
    #[serde(default)]
    pub leader: bool,
    /// Version of etcd that the member runs. Empty while the member does not respond.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Size of the member's database in MiB, as of the last change to another field of this entry. The metrics have the current
    /// size.
    #[serde(default, rename = "dbSizeMiB", skip_serializing_if = "Option::is_none")]
    pub db_size_mib: Option<i64>,
    /// Time at which the operator last defragmented the member, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_defragmentation_time: Option<String>,
    /// Time at which the member's role or health last changed, in RFC 3339 format.
    pub last_transition_time: String,
}

/// Role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum MemberRole {
    /// It votes.
    Voter,
    /// It has no vote yet.
    Learner,
    /// The installer's temporary etcd.
    Boot,
    /// The operator did not add it.
    Foreign,
}

/// Progress of the pivot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PivotStatus {
    /// Phase of the pivot: Preflight, Snapshot, Preparing, Joining, WaitingForClients, Gate, MovingLeader, RemovingBoot,
    /// Tombstone, Complete, Aborting, Aborted or PreflightPassed.
    #[serde(default)]
    pub phase: String,
    /// Time at which the current phase started, in RFC 3339 format.
    #[serde(default)]
    pub since: String,
    /// Member ID of boot etcd as first observed, in hexadecimal.
    #[serde(default, rename = "bootMemberID", skip_serializing_if = "Option::is_none")]
    pub boot_member_id: Option<String>,
    /// ID of the preflight that passed, which is then not repeated. The value is `found` if boot etcd had already been removed
    /// when this status was first written.
    #[serde(default, rename = "preflightID", skip_serializing_if = "Option::is_none")]
    pub preflight_id: Option<String>,
    /// Time since which all new members have been listening, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listening_since: Option<String>,
    /// Location of the snapshot of boot etcd, as `<node>:<path>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Time at which boot etcd was first observed to be absent from the member list, in RFC 3339 format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_removed: Option<String>,
    /// Request to `etcd-operator pivot --boot-command` to stop boot etcd; see `spec.selfHosted.stopBoot`. The command responds in
    /// the annotation `etcd.database.coreos.com/boot-command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_drain: Option<CommandOrder>,
}

impl PivotStatus {
    /// The phase, unless it is empty or from a newer release.
    #[must_use]
    pub fn phase(&self) -> Option<PivotPhase> {
        self.phase.parse().ok()
    }
}

/// Request to stop boot etcd by its command.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CommandOrder {
    /// Unique ID of the request. It ends with the number of the attempt.
    pub id: String,
    /// Whether the request has timed out and must no longer be started.
    #[serde(default)]
    pub withdrawn: bool,
}

/// A disruptive step that a controller has announced before taking it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Intent {
    /// Description of the step.
    pub step: String,
    /// Identity of the controller that announced the step.
    pub holder: String,
    /// Time until which no other controller may take a disruptive step, in RFC 3339 format.
    pub expires: String,
    /// ID of the etcd cluster to which the step applies, in hexadecimal.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// Lineage of the cluster to which the step applies.
    pub lineage: i64,
}

/// Accepted as it is, kept, and named in the condition FieldIgnored.
fn anything(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "nullable": true, "x-kubernetes-preserve-unknown-fields": true })
}

impl EtcdClusterSpec {
    /// Names of the fields that are set and not honoured.
    #[must_use]
    pub fn ignored_fields(&self) -> Vec<&'static str> {
        let pod = self.pod.clone().unwrap_or_default();
        let tls = self.tls.clone().unwrap_or_default();
        [
            ("spec.backup", self.backup.is_some()),
            ("spec.restore", self.restore.is_some()),
            ("spec.TLS.static", tls.static_.is_some()),
            ("spec.pod.affinity", pod.affinity.is_some()),
            ("spec.pod.antiAffinity", pod.anti_affinity.is_some()),
            ("spec.pod.tolerations", pod.tolerations.is_some()),
            ("spec.pod.etcdEnv", pod.etcd_env.is_some()),
            ("spec.pod.persistentVolumeClaimSpec", pod.persistent_volume_claim_spec.is_some()),
            (
                "spec.pod.automountServiceAccountToken",
                pod.automount_service_account_token.is_some(),
            ),
            ("spec.pod.busyboxImage", pod.busybox_image.is_some()),
            ("spec.pod.securityContext", pod.security_context.is_some()),
        ]
        .into_iter()
        .filter_map(|(name, set)| set.then_some(name))
        .collect()
    }

    /// The version without a leading `v`.
    #[must_use]
    pub fn plain_version(&self) -> &str {
        self.version.strip_prefix('v').unwrap_or(&self.version)
    }

    /// Name of the CA's Secret, of a cluster with selfHosted. That of another one defaults to one of its own.
    #[must_use]
    pub fn ca_secret(&self) -> &str {
        self.tls
            .as_ref()
            .and_then(|t| t.ca.as_ref())
            .map_or(DEFAULT_CA_SECRET, |ca| &ca.secret_name)
    }

    /// The labels that a node must have, with the old name of the control nodes' label translated.
    #[must_use]
    pub fn node_selector(&self) -> BTreeMap<String, String> {
        let wanted = self.pod.as_ref().map(|p| p.node_selector.clone()).unwrap_or_default();
        if wanted.is_empty() {
            return BTreeMap::from([(CONTROL_PLANE_LABEL.to_owned(), String::new())]);
        }
        let translate = |key: String| {
            if key == "node-role.kubernetes.io/master" {
                CONTROL_PLANE_LABEL.to_owned()
            } else {
                key
            }
        };
        wanted.into_iter().map(|(key, value)| (translate(key), value)).collect()
    }
}
