//! The EtcdCluster resource and its spec.

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::encryption::BackupEncryption;
use super::etcd::EtcdPolicy;
use super::kubeadm::Kubeadm;
use super::pod::PodPolicy;
use super::status::EtcdClusterStatus;
use crate::backup::EtcdBackupSpec;
use crate::serde_helpers::any_value;

/// Desired state of the etcd cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Deserialize, Serialize)]
#[kube(
    group = "etcd.database.coreos.com",
    version = "v1beta2",
    kind = "EtcdCluster",
    plural = "etcdclusters",
    shortname = "etcd",
    doc = "EtcdCluster is an etcd cluster whose members run as static pods on the nodes of this \
           Kubernetes cluster. With `spec.selfHosted`, it is the datastore of that Kubernetes \
           cluster.",
    namespaced,
    status = "EtcdClusterStatus",
    derive = "PartialEq",
    scale = r#"{"specReplicasPath":".spec.size","statusReplicasPath":".status.size",
        "labelSelectorPath":".status.selector"}"#,
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$') && \
            self.metadata.name.size() <= 40")
        .message("metadata.name: must be at most 40 lowercase letters, digits or '-', because pod \
                  and file names are derived from it"),
    validation = Rule::new("has(oldSelf.spec.selfHosted) || !has(self.spec.selfHosted) || \
            !has(self.status) || !has(self.status.firstPort)")
        .message("spec.selfHosted: cannot be added; this cluster was bootstrapped as a standalone \
                  cluster and has no boot etcd to pivot from"),
    validation = Rule::new("!has(self.spec.selfHosted) || !has(oldSelf.spec.selfHosted) || \
            self.spec.selfHosted.bootMemberClientEndpoint == \
            oldSelf.spec.selfHosted.bootMemberClientEndpoint || (has(oldSelf.status) && \
            has(oldSelf.status.pivot) && has(oldSelf.status.pivot.bootRemoved))")
        .message("spec.selfHosted.bootMemberClientEndpoint: cannot be changed during a pivot; \
                  delete the EtcdCluster if the pivot has not started, or set \
                  spec.selfHosted.abort"),
    validation = Rule::new("!has(self.spec.firstPort) || !has(oldSelf.status) || \
            !has(oldSelf.status.firstPort) || self.spec.firstPort == oldSelf.status.firstPort")
        .message("spec.firstPort: cannot be changed; the members' URLs are derived from \
                  status.firstPort"),
    validation = Rule::new("!has(oldSelf.spec.TLS) || !has(oldSelf.spec.TLS.ca) || \
            (has(self.spec.TLS) && has(self.spec.TLS.ca) && \
            self.spec.TLS.ca == oldSelf.spec.TLS.ca) || (has(oldSelf.status) && \
            has(oldSelf.status.reason) && oldSelf.status.reason == 'CaSecretUnusable')")
        .message("spec.TLS.ca: cannot be changed unless status.reason is CaSecretUnusable; \
                  members that trust different CAs cannot communicate"),
    validation = Rule::new("!has(self.spec.kubeadm) || self.spec.size == oldSelf.spec.size || \
            (has(oldSelf.status) && has(oldSelf.status.kubeadm) && \
            self.spec.size == oldSelf.status.kubeadm.size)")
        .message("spec.size: kubeadm owns the members of this cluster; add one with `kubeadm join \
                  --control-plane`, or with Cluster API scale the KubeadmControlPlane. `kubeadm \
                  reset` removes one and erases its data, so use it only while other members \
                  exist and all are healthy"),
    printcolumn = r#"{"name":"Size","type":"integer","jsonPath":".spec.size"}"#,
    printcolumn = r#"{"name":"Ready","type":"integer","jsonPath":".status.size"}"#,
    printcolumn = r#"{"name":"Version","type":"string","jsonPath":".status.currentVersion"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Pivot","type":"string","jsonPath":".status.pivot.phase"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.reason"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#,
    printcolumn = r#"{"name":"Leader","type":"string",
        "jsonPath":".status.memberStates[?(@.leader==true)].name","priority":1}"#,
    printcolumn = r#"{"name":"Unready","type":"string","jsonPath":".status.members.unready",
        "priority":1}"#,
    printcolumn = r#"{"name":"Message","type":"string","jsonPath":".status.message","priority":1}"#
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(oldSelf.selfHosted) || has(self.selfHosted)")
    .message("spec.selfHosted: cannot be removed; the cluster's API server depends on this etcd"))]
#[x_kube(validation = Rule::new("!has(self.selfHosted) || !has(self.selfHosted.release) || \
        (has(self.paused) && self.paused)")
    .message("spec.paused: must stay true during a release, because the operator would replace \
              kubeadm's members; finish it with `etcd-operator release`"))]
#[x_kube(validation = Rule::new("has(self.selfHosted) || !has(self.TLS) || !has(self.TLS.ca) || \
        self.TLS.ca.secretName != 'etcd-ca'")
    .message("spec.TLS.ca.secretName: etcd-ca is the CA of the cluster's own datastore; name \
              another Secret, or omit the field to have a CA generated"))]
#[x_kube(validation = Rule::new("!has(self.firstPort) || !has(self.selfHosted)")
    .message("spec.firstPort: not allowed with spec.selfHosted, whose members listen on 2379 to \
              2383"))]
#[x_kube(validation = Rule::new("!has(self.selfHosted) || !has(self.etcd) || \
        !has(self.etcd.extraArgs) || !self.etcd.extraArgs.exists(k, \
        k.startsWith('auto-compaction'))")
    .message("spec.etcd.extraArgs: auto-compaction is not allowed with spec.selfHosted, because \
              the API servers compact their own data"))]
#[x_kube(validation = Rule::new("!has(self.selfHosted) || !has(self.etcd) || \
        !has(self.etcd.clientHTTP) || !self.etcd.clientHTTP")
    .message("spec.etcd.clientHTTP: not allowed with spec.selfHosted, because etcd could no longer \
              stop without failing API requests; for metrics set spec.etcd.exposeMetrics"))]
#[x_kube(validation = Rule::new("!has(oldSelf.firstPort) || (has(self.firstPort) && self.firstPort \
        == oldSelf.firstPort)")
    .message("spec.firstPort: cannot be changed; the members' URLs are derived from it"))]
#[x_kube(validation = Rule::new("!has(self.TLS) || !has(self.TLS.ca) || (has(oldSelf.TLS) && \
        has(oldSelf.TLS.ca) && self.TLS.ca == oldSelf.TLS.ca) || \
        (self.TLS.ca.secretName.size() <= 253 && \
        self.TLS.ca.secretName.matches('^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'))")
    .message("spec.TLS.ca.secretName: must be only the name of a Secret in this namespace, such as \
              etcd-ca"))]
#[x_kube(validation = Rule::new("has(self.kubeadm) == has(oldSelf.kubeadm)")
    .message("spec.kubeadm: cannot be added or removed; use `etcd-operator adopt` and \
              `etcd-operator release`"))]
#[x_kube(validation = Rule::new("!has(self.kubeadm) || !(has(self.selfHosted) || \
        has(self.firstPort) || has(self.TLS) || has(self.pod))")
    .message("spec.kubeadm: not allowed with selfHosted, firstPort, TLS or pod, because kubeadm's \
              manifest decides about ports, certificates and the pod"))]
#[x_kube(validation = Rule::new("!has(self.kubeadm) || !has(self.etcd) || \
        !(has(self.etcd.quotaBackendBytes) || has(self.etcd.snapshotCount) || \
        has(self.etcd.exposeMetrics) || has(self.etcd.clientHTTP) || (has(self.etcd.extraArgs) && \
        self.etcd.extraArgs.exists(k, k.startsWith('auto-compaction'))))")
    .message("spec.etcd: with spec.kubeadm, the quota, the snapshot count, the listeners and the \
              compaction are kubeadm's; set them in etcd.local.extraArgs of its \
              ClusterConfiguration"))]
#[x_kube(validation = Rule::new("!has(self.backupKeys) || !self.backupKeys || has(self.kubeadm) || \
        has(self.selfHosted)")
    .message("spec.backupKeys: allowed only with spec.kubeadm or spec.selfHosted, because a \
              standalone cluster has no control plane"))]
pub struct EtcdClusterSpec {
    /// Number of members, from 1 to 9; an odd number is recommended. `kubectl scale` sets this
    /// field. Defaults to 3.
    #[serde(default = "default_size")]
    #[x_kube(validation = Rule::new("self >= 1 && self <= 9")
        .message("spec.size: must be 1 to 9 (preferably odd: an even size adds no fault \
                  tolerance); etcd cannot be scaled to 0, because its last member has the only \
                  copy of the data"))]
    pub size: i32,
    /// Version of etcd, such as `3.6.16`. A leading `v` is accepted.
    #[serde(default = "default_version")]
    #[x_kube(validation = Rule::new("self.matches('^v?[0-9]+[.][0-9]+[.][0-9]+$') && self.size() \
            <= 32")
        .message("spec.version: must be an etcd version such as 3.6.16"))]
    pub version: String,
    /// Repository of the etcd image, without a tag. The tag is `v` followed by `version`. Defaults
    /// to the controller's `--default-repository`; without that, to the repository that the members
    /// run, or else `registry.k8s.io/etcd`.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self.matches('^[a-zA-Z0-9._:/-]*$') && self.size() <= 255")
        .message("spec.repository: must be an image repository without a tag, using letters, \
                  digits and ._:/-"))]
    pub repository: String,
    /// Stops the operator from making any change to this cluster while true.
    #[serde(default)]
    pub paused: bool,
    /// Settings of the etcd pods. They are static pods, so fields that only concern the scheduler
    /// are ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodPolicy>,
    /// Configuration of etcd. Unset fields use etcd's defaults, except for the quota. A change
    /// restarts the members one at a time, the leader last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdPolicy>,
    /// Makes this etcd cluster the datastore of the Kubernetes cluster that hosts it, by a pivot
    /// from a temporary boot etcd. Cannot be removed once set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub self_hosted: Option<SelfHosted>,
    /// Adopts the etcd that kubeadm has set up on the control-plane nodes, in place. kubeadm still
    /// decides which members there are, and which version they run. Cannot be added or removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeadm: Option<Kubeadm>,
    /// First of the five consecutive ports that each member uses on its node: client, peer,
    /// metrics, HTTP client and probes (the last three on loopback). Defaults to the lowest free
    /// port of 22379, 22389 and so on. Immutable. For standalone clusters only, and only if
    /// the operator is installed with support for standalone clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 1024 && self <= 65531")
        .message("spec.firstPort: must be 1024 to 65531, because five consecutive ports are used"))]
    #[x_kube(validation = Rule::new("self < 2375 || self > 2383")
        .message("spec.firstPort: ports 2379 to 2383 are reserved for the cluster's own \
                  datastore"))]
    pub first_port: Option<i32>,
    /// TLS configuration of the cluster.
    #[serde(default, rename = "TLS", skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsPolicy>,
    /// Whether the operator creates the continuous EtcdBackup `default` on the nodes. If unset, it
    /// does at the end of a pivot or an adoption; true also asks for it in an existing datastore.
    /// It is created only once, and false does not delete it. Ignored for a standalone cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_backup: Option<bool>,
    /// Encrypts the backups that are taken from now on: those of each EtcdBackup that has no
    /// `spec.encryption`, and those that the operator takes before a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_encryption: Option<BackupEncryption>,
    /// Saves the control plane's keys with every encrypted EtcdBackup of this cluster: the CAs, the
    /// service accounts' keys and the encryption configuration. They are encrypted on their node, and
    /// only to recipients that are in `backupEncryption` or `backupKeyRecipients`. A recipient whose
    /// private key is in an `identitySecret` is left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup_keys: bool,
    /// Public keys of age to which the control plane's keys may be encrypted, in addition to those
    /// of `backupEncryption`. An EtcdBackup with its own `spec.encryption` gets the keys only for
    /// those of its recipients that this cluster names. `kubectl etcd offsite` adds your key here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 2048)))]
    #[x_kube(validation = Rule::new("self.all(key, key.matches('^age1(pq1)?[02-9ac-hj-np-z]{58,}$'))")
        .message("spec.backupKeyRecipients: each must be a public key that starts with age1, as \
                  age-keygen -y FILE prints it"))]
    pub backup_key_recipients: Vec<String>,
    /// Ignored: this is the backup policy of v1beta1. Use an EtcdBackup instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub backup: Option<Value>,
    /// Ignored: this is the restore policy of v1beta1. Use an EtcdRestore instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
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
            kubeadm: None,
            first_port,
            tls,
            default_backup: None,
            backup_encryption: None,
            backup_keys: false,
            backup_key_recipients: Vec::new(),
            backup,
            restore,
        }
    }
}

impl EtcdClusterSpec {
    /// The names of the fields that are set but ignored.
    #[must_use]
    pub fn ignored_fields(&self) -> Vec<&'static str> {
        let pod = self.pod.clone().unwrap_or_default();
        let tls = self.tls.clone().unwrap_or_default();
        let has_own_version = !RELEASED_DEFAULT_VERSIONS.contains(&self.version.as_str());
        [
            ("spec.version", self.kubeadm.is_some() && has_own_version),
            ("spec.repository", self.kubeadm.is_some() && !self.repository.is_empty()),
            ("spec.defaultBackup", self.default_backup == Some(true) && !self.is_datastore()),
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

    /// Whether this is the etcd of the Kubernetes cluster that hosts it.
    #[must_use]
    pub fn is_datastore(&self) -> bool {
        self.self_hosted.is_some() || self.kubeadm.is_some()
    }

    /// The progress of `etcd-operator release` in a cluster of `boot`, once it has begun.
    #[must_use]
    pub fn release(&self) -> Option<&Release> {
        self.self_hosted.as_ref()?.release.as_ref()
    }

    /// The public keys to which its backups are encrypted, if any.
    #[must_use]
    pub fn recipients(&self) -> Vec<String> {
        self.backup_encryption.iter().flat_map(|it| it.recipients.clone()).collect()
    }

    /// Whether the control plane's keys may be encrypted to this public key. An EtcdBackup has no
    /// say in that, because the permission to write one must not give anybody the CAs.
    #[must_use]
    pub fn allows_keys_for(&self, recipient: &str) -> bool {
        let of_backups =
            self.backup_encryption.iter().flat_map(|encryption| &encryption.recipients);
        of_backups.chain(&self.backup_key_recipients).any(|key| key == recipient)
    }

    /// The encryption that applies to one of its EtcdBackups: that backup's own, or else the cluster's.
    #[must_use]
    pub fn encryption_of<'a>(&'a self, backup: &'a EtcdBackupSpec) -> Option<&'a BackupEncryption> {
        backup.encryption.as_ref().or(self.backup_encryption.as_ref())
    }

    /// The name of the Secret with a private key of its backups.
    #[must_use]
    pub fn identity_secret(&self) -> Option<&str> {
        self.backup_encryption.as_ref()?.identity_secret.as_deref()
    }

    /// The version without a leading `v`.
    #[must_use]
    pub fn plain_version(&self) -> &str {
        self.version.strip_prefix('v').unwrap_or(&self.version)
    }

    /// The name of the CA's Secret for a cluster with `selfHosted`. A standalone cluster has a
    /// different default.
    #[must_use]
    pub fn ca_secret(&self) -> &str {
        self.tls
            .as_ref()
            .and_then(|t| t.ca.as_ref())
            .map_or(DEFAULT_CA_SECRET, |ca| &ca.secret_name)
    }

    /// The labels that a node must have, where `None` matches any value. Installers disagree on the
    /// name and the value of the control-plane label, so those are translated.
    #[must_use]
    pub fn node_selector(&self) -> BTreeMap<String, Option<String>> {
        let wanted = self.pod.as_ref().map(|p| p.node_selector.clone()).unwrap_or_default();
        if wanted.is_empty() {
            return BTreeMap::from([(CONTROL_PLANE_LABEL.to_owned(), None)]);
        }
        let translate = |(key, value): (String, String)| match key.as_str() {
            CONTROL_PLANE_LABEL | "node-role.kubernetes.io/master" => {
                (CONTROL_PLANE_LABEL.to_owned(), Some(value).filter(|value| !value.is_empty()))
            }
            _ => (key, Some(value)),
        };
        wanted.into_iter().map(translate).collect()
    }

    /// Whether a node with these labels may run a member.
    #[must_use]
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        self.node_selector().iter().all(|(key, wanted)| {
            labels.get(key).is_some_and(|value| wanted.as_ref().is_none_or(|it| it == value))
        })
    }
}

/// The default of `spec.size`.
fn default_size() -> i32 {
    3
}

/// The default of `spec.version`: the newest patch of the minor version with which the newest
/// Kubernetes is tested.
pub const DEFAULT_VERSION: &str = "3.6.18";
/// The default of each release. An object keeps the default with which the API server has stored it.
const RELEASED_DEFAULT_VERSIONS: [&str; 2] = ["3.6.16", DEFAULT_VERSION];

/// [`DEFAULT_VERSION`], for serde.
#[must_use]
pub fn default_version() -> String {
    DEFAULT_VERSION.into()
}

/// Settings of the pivot, which makes this etcd cluster the Kubernetes cluster's own datastore.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SelfHosted {
    /// Client URL of boot etcd, the temporary etcd with which the control plane was started,
    /// as it advertises it: `https://<IPv4>:<port>` or `https://[<IPv6>]:<port>`. On dual-stack
    /// nodes, the members get addresses of the same family. Cannot be changed during a pivot.
    #[x_kube(validation = Rule::new(
        "self.matches('^https://([0-9]{1,3}([.][0-9]{1,3}){3}|[[][0-9a-fA-F.:]{2,45}[]]):[0-9]{1,5}$')")
        .message("spec.selfHosted.bootMemberClientEndpoint: must be https://<IPv4>:<port> or \
                  https://[<IPv6>]:<port>; plain http and host names are rejected, because boot \
                  etcd must use TLS and DNS may depend on this etcd"))]
    pub boot_member_client_endpoint: String,
    /// Keeps boot etcd as a permanent member of the cluster.
    #[serde(default)]
    pub skip_boot_member_removal: bool,
    /// Pauses the pivot before the removal of boot etcd while true.
    #[serde(default)]
    pub hold_boot_removal: bool,
    /// Rolls the pivot back, leaving boot etcd as the only member. Possible until boot etcd has
    /// been removed.
    #[serde(default)]
    pub abort: bool,
    /// Runs only the preflight checks and changes nothing.
    #[serde(default)]
    pub preflight_only: bool,
    /// How to stop a boot etcd that is not a static pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_boot: Option<StopBoot>,
    /// Progress of `etcd-operator release`, which gives the cluster back to kubeadm. Only that
    /// command writes this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
}

/// Progress of a release.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Release {
    /// Name of the node whose release has begun and not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Names of the nodes that are released.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
}

/// How to stop a boot etcd that is not a static pod. The only value is Command: `etcd-operator
/// pivot --boot-command` stops it, and must keep running until the pivot completes. If unset, boot
/// etcd is removed while it is running, and a write in flight may fail. Has no effect if the agent
/// on boot etcd's node finds its static pod.
// For an optional enum, the CRD shows the description of the type and not that of the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub enum StopBoot {
    /// `etcd-operator pivot --boot-command` stops it, and must run for the whole pivot. The request
    /// is in `status.pivot.bootDrain`, and the response is in the annotation
    /// `etcd.database.coreos.com/boot-command`.
    Command,
}

/// TLS configuration of a cluster.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct TlsPolicy {
    /// The CA that signs the members' certificates. For a pivot, it must be the CA that boot etcd
    /// trusts. Defaults to the Secret `etcd-ca` with `selfHosted`, and otherwise to a CA that the
    /// operator generates. Once set, it can be changed or removed only while `status.reason` is
    /// `CaSecretUnusable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<CaRef>,
    /// Ignored: each node generates its own private keys, which never leave it.
    #[serde(default, rename = "static", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_value")]
    pub static_: Option<Value>,
}

/// Reference to the Secret that holds a CA.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CaRef {
    /// Name of a Secret of type `kubernetes.io/tls`, in the same namespace, that holds the CA's
    /// certificate and key.
    pub secret_name: String,
}

/// The label of the nodes that run members by default.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// The etcd project's own image repository.
pub const DEFAULT_REPOSITORY: &str = "registry.k8s.io/etcd";

/// The default of `spec.TLS.ca.secretName`.
pub const DEFAULT_CA_SECRET: &str = "etcd-ca";

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn any_value_of_the_control_plane_label_counts() {
        for (selector, labels, is_selected) in [
            (json!({}), json!({CONTROL_PLANE_LABEL: "true"}), true),
            (json!({}), json!({"worker": ""}), false),
            (
                json!({"node-role.kubernetes.io/master": ""}),
                json!({CONTROL_PLANE_LABEL: "1"}),
                true,
            ),
            (json!({CONTROL_PLANE_LABEL: "a"}), json!({CONTROL_PLANE_LABEL: "b"}), false),
            (json!({"etcd": ""}), json!({"etcd": "no"}), false),
        ] {
            let spec: EtcdClusterSpec =
                from_value(json!({"pod": {"nodeSelector": selector}})).unwrap();
            assert_eq!(spec.selects(&from_value(labels).unwrap()), is_selected, "{selector}");
        }
    }

    #[test]
    fn an_adopted_cluster_is_not_blamed_for_the_default_version_of_an_earlier_release() {
        let ignored = |version: &str| {
            let spec = json!({"kubeadm": {}, "version": version});
            from_value::<EtcdClusterSpec>(spec).unwrap().ignored_fields()
        };
        assert!(ignored("3.6.16").is_empty());
        assert!(ignored(DEFAULT_VERSION).is_empty());
        assert_eq!(ignored("3.7.1"), ["spec.version"]);
    }
}
