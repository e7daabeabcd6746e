//! The metadata of a stored object, which is laid out alike in every kind and version.
//!
//! Built-in objects are stored as protobuf, and custom resources as JSON. The types here decode both.
//!
//! The owners decide what `undelete` brings back together. A controller or an expiry can make a
//! deletion routine, which `history` hides. The digest tells an edit from a change of the status.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use etcd_operator_etcd::db::field;
use etcd_operator_types::Timestamp;
use etcd_operator_types::names::CLUSTER_LABEL;
use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::Key;
use crate::selector::Selector;

/// The numbers of protobuf fields, from the files `generated.proto` of Kubernetes.
mod tag {
    pub(super) const ENVELOPE_TYPE: u32 = 1;
    pub(super) const ENVELOPE_OBJECT: u32 = 2;
    pub(super) const TYPE_KIND: u32 = 2;
    pub(super) const METADATA: u32 = 1;
    pub(super) const SPEC: u32 = 2;
    pub(super) const STATUS: u32 = 3;
    pub(super) const CLAIM_VOLUME_NAME: u32 = 3;
    pub(super) const VOLUME_CLAIM_REF: u32 = 4;
    pub(super) const ROLE_AGGREGATION_RULE: u32 = 3;
    pub(super) const POD_PHASE: u32 = 1;
    pub(super) const JOB_CONDITIONS: u32 = 1;
    pub(super) const CONDITION_TYPE: u32 = 1;
    /// No object, and no spec of a claim or a volume, has a field with a higher number.
    pub(super) const HIGHEST: u32 = 15;
}

const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

/// Like claims and volumes, these built-in resources have a status and no generation.
const WITH_STATUS: [&str; 4] =
    ["services", "namespaces", "resourcequotas", "horizontalpodautoscalers"];

/// How the annotations start that controllers and kubectl keep for themselves.
const BOOKKEEPING: [&str; 10] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/",
    "deprecated.daemonset.template.generation",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    "batch.kubernetes.io/",
    "autoscaling.alpha.kubernetes.io/",
    "control-plane.alpha.kubernetes.io/leader",
    "kubernetes.io/service-account.uid",
];

/// The label of the APIServices that the API server keeps for itself.
pub(crate) const AUTOMANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

pub(crate) fn is_bookkeeping(annotation: &str) -> bool {
    BOOKKEEPING.iter().any(|start| annotation.starts_with(start))
}

/// What is needed to tell an accident from routine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Meta {
    /// Its kind, in lower case.
    pub(crate) kind: String,
    pub(crate) uid: String,
    /// The UIDs of its owners.
    pub(crate) owners: Vec<String>,
    pub(crate) has_controller: bool,
    /// Whether this operator's controller maintains it. In the datastore such objects have no owner.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_maintained: bool,
    /// The namespace and the name of the Helm release that has installed it.
    pub(crate) release: Option<(String, String)>,
    /// Whether it has the labels of the query.
    pub(crate) is_selected: bool,
    /// Whether it is a finished Job with a time to live.
    pub(crate) expires: bool,
    /// Whether its deletion has begun, or the uninstallation of the release that it stores.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_terminating: bool,
    /// A digest of all that is neither status nor bookkeeping.
    #[serde(skip)]
    pub(crate) digest: u64,
    /// A digest of the names of the field managers that have written last.
    #[serde(skip)]
    pub(crate) writer: u64,
    #[serde(skip)]
    pub(crate) creation_time: Option<Timestamp>,
}

/// `metav1.ObjectMeta`.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ObjectMeta {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(int64, tag = "7")]
    generation: i64,
    #[prost(message, optional, tag = "8")]
    creation_timestamp: Option<Time>,
    #[prost(message, optional, tag = "9")]
    deletion_timestamp: Option<Time>,
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<Owner>,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<FieldManager>,
}

/// `metav1.Time`, which is a text in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message, Deserialize)]
#[serde(from = "String")]
struct Time {
    #[prost(uint64, tag = "1")]
    seconds: u64,
}

impl From<String> for Time {
    fn from(text: String) -> Self {
        Self { seconds: Timestamp::parse(&text).map_or(0, |time| time.as_millis() / 1000) }
    }
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
struct FieldManager {
    #[prost(string, tag = "1")]
    manager: String,
    #[prost(message, optional, tag = "4")]
    time: Option<Time>,
    #[prost(string, tag = "8")]
    subresource: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
struct Owner {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "4")]
    uid: String,
    #[prost(bool, tag = "6")]
    controller: bool,
}

#[derive(Clone, PartialEq, Message)]
struct JobSpec {
    #[prost(int32, optional, tag = "8")]
    ttl_seconds_after_finished: Option<i32>,
}

#[derive(Deserialize)]
struct Json {
    #[serde(default)]
    kind: String,
    metadata: ObjectMeta,
}

impl Meta {
    /// Returns `None` for a value that only an API server can read, such as an encrypted one.
    pub(crate) fn of_stored(key: &Key, value: &[u8], selector: &Selector) -> Option<Self> {
        let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) else {
            let Json { kind, metadata } = serde_json::from_slice(value).ok()?;
            return Some(Self::new(&kind, metadata, &[], selector));
        };
        let kind = first(first(envelope, tag::ENVELOPE_TYPE)?, tag::TYPE_KIND)?;
        let object = first(envelope, tag::ENVELOPE_OBJECT)?;
        let metadata = ObjectMeta::decode(first(object, tag::METADATA)?).ok()?;
        // `metadata.generation` changes with the content, so the digest needs the content only if
        // the object has no generation.
        let content = if metadata.generation == 0 { content(key, object) } else { Vec::new() };
        let meta = Self::new(str::from_utf8(kind).ok()?, metadata, &content, selector);
        Some(Self { expires: key.is("jobs") && is_expiring_job(object), ..meta })
    }

    /// The metadata of an object as an API server returns it.
    #[must_use]
    pub fn of_object(object: &Value, selector: &Selector) -> Option<Self> {
        let Json { kind, metadata } = Json::deserialize(object).ok()?;
        Some(Self::new(&kind, metadata, &[], selector))
    }

    fn new(kind: &str, mut meta: ObjectMeta, content: &[&[u8]], selector: &Selector) -> Self {
        meta.annotations.retain(|name, _| !is_bookkeeping(name));
        let label = |name: &str| meta.labels.get(name).map_or("", String::as_str);
        let is_uninstalled = label("owner") == "helm" && label("status").starts_with("uninstall");
        let release = |part| meta.annotations.get(&format!("meta.helm.sh/release-{part}")).cloned();
        // A PersistentVolumeClaim counts as controlled only if a Pod owns it. Any other claim has
        // data that outlives its pods, so having a controller must not make its deletion routine.
        let is_controller = |owner: &Owner| {
            owner.controller && (kind != "PersistentVolumeClaim" || owner.kind == "Pod")
        };
        Self {
            kind: kind.to_lowercase(),
            has_controller: meta.owner_references.iter().any(is_controller)
                || meta.labels.contains_key(AUTOMANAGED),
            // The controller cannot write a Secret's keys again.
            is_maintained: meta.labels.contains_key(CLUSTER_LABEL) && kind != "Secret",
            release: release("namespace").zip(release("name")),
            is_selected: selector.matches(&meta.labels),
            expires: false,
            is_terminating: meta.deletion_timestamp.is_some() || is_uninstalled,
            digest: digest((meta.generation, &meta.labels, &meta.annotations, content)),
            writer: digest(last_writers(&meta.managed_fields)),
            creation_time: meta
                .creation_timestamp
                .map(|time| Timestamp::from_millis(time.seconds.saturating_mul(1000))),
            owners: meta.owner_references.into_iter().map(|owner| owner.uid).collect(),
            uid: meta.uid,
        }
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The managers that have last written anything but the status. Their times are whole seconds.
fn last_writers(managers: &[FieldManager]) -> Vec<&str> {
    let writers = || managers.iter().filter(|entry| entry.subresource != "status");
    let last = writers().filter_map(|entry| entry.time).max();
    writers().filter(|entry| entry.time == last).map(|entry| entry.manager.as_str()).collect()
}

/// The fields of a built-in object that its user writes.
fn content<'a>(key: &Key, object: &'a [u8]) -> Vec<&'a [u8]> {
    let spec = || first(object, tag::SPEC).unwrap_or_default();
    if key.is("persistentvolumeclaims") {
        fields_except(spec(), tag::CLAIM_VOLUME_NAME)
    } else if key.is("persistentvolumes") {
        fields_except(spec(), tag::VOLUME_CLAIM_REF)
    } else if WITH_STATUS.iter().any(|resource| key.is(resource)) {
        vec![spec()]
    } else if key.is("clusterroles")
        && let Some(rule) = first(object, tag::ROLE_AGGREGATION_RULE)
    {
        // A controller writes the rules of an aggregated role.
        vec![rule]
    } else {
        fields_except(object, tag::METADATA)
    }
}

fn fields_except(message: &[u8], ignored: u32) -> Vec<&[u8]> {
    (1..=tag::HIGHEST).filter(|tag| *tag != ignored).flat_map(|tag| field(message, tag)).collect()
}

fn first(message: &[u8], tag: u32) -> Option<&[u8]> {
    field(message, tag).into_iter().next()
}

/// Whether a Job has finished, and has a time to live.
fn is_expiring_job(job: &[u8]) -> bool {
    let spec = JobSpec::decode(first(job, tag::SPEC).unwrap_or_default()).unwrap_or_default();
    let conditions = field(first(job, tag::STATUS).unwrap_or_default(), tag::JOB_CONDITIONS);
    let is_end =
        |condition| matches!(first(condition, tag::CONDITION_TYPE), Some(b"Complete" | b"Failed"));
    spec.ttl_seconds_after_finished.is_some() && conditions.into_iter().any(is_end)
}

/// Whether the containers of a stored Pod have ended for good.
pub(crate) fn is_finished_pod(stored: &[u8]) -> bool {
    let Some(envelope) = stored.strip_prefix(PROTOBUF_MAGIC) else { return false };
    let path = [tag::ENVELOPE_OBJECT, tag::STATUS, tag::POD_PHASE];
    matches!(path.into_iter().try_fold(envelope, first), Some(b"Succeeded" | b"Failed"))
}
