//! Reads the few fields of built-in objects that a rebuild needs before there is an API server.
//!
//! The API server stores these objects as protobuf, or as JSON with `--storage-media-type`. A field
//! is therefore given by both its number and its name.

use std::collections::BTreeMap;

use etcd_operator_etcd::db::{field, number_field};
use serde_json::Value;

/// A field's number in protobuf, and its name in JSON. An inlined message has no name.
#[derive(Clone, Copy)]
pub(super) struct Field(pub(super) u32, pub(super) &'static str);

const METADATA: Field = Field(1, "metadata");
const SPEC: Field = Field(2, "spec");
const CONTAINER: Field = Field(2, "containers");

pub(super) const NAME: &[Field] = &[METADATA, Field(1, "name")];
pub(super) const LABELS: &[Field] = &[METADATA, Field(11, "labels")];
pub(super) const ANNOTATIONS: &[Field] = &[METADATA, Field(12, "annotations")];
pub(super) const CONFIG_MAP_DATA: &[Field] = &[Field(2, "data")];
pub(super) const LEASE_HOLDER: &[Field] = &[SPEC, Field(1, "holderIdentity")];
pub(super) const NODE_TAINTS: &[Field] = &[SPEC, Field(5, "taints"), Field(1, "key")];
pub(super) const NODE_ADDRESSES: &[Field] =
    &[Field(3, "status"), Field(5, "addresses"), Field(2, "address")];
pub(super) const DEPLOYMENT_IMAGE: &[Field] =
    &[SPEC, Field(3, "template"), SPEC, CONTAINER, Field(2, "image")];
pub(super) const DEPLOYMENT_POD: &[Field] = &[SPEC, Field(3, "template")];
pub(super) const DAEMON_SET_POD: &[Field] = &[SPEC, Field(2, "template")];
pub(super) const POD_ENV_VALUES: &[Field] = &[SPEC, CONTAINER, Field(7, "env"), Field(2, "value")];
pub(super) const POD_NODE: &[Field] = &[SPEC, Field(10, "nodeName")];
pub(super) const POD_IMAGE: &[Field] = &[SPEC, CONTAINER, Field(2, "image")];
pub(super) const POD_COMMAND: &[Field] = &[SPEC, CONTAINER, Field(3, "command")];
pub(super) const POD_ARGS: &[Field] = &[SPEC, CONTAINER, Field(4, "args")];
pub(super) const POD_VOLUMES: &[Field] = &[SPEC, Field(1, "volumes")];
pub(super) const POD_MOUNTS: &[Field] = &[SPEC, CONTAINER, Field(9, "volumeMounts")];
pub(super) const POD_CONTAINER_NAMES: &[Field] = &[SPEC, CONTAINER, Field(1, "name")];
pub(super) const POD_INIT_CONTAINER_NAMES: &[Field] =
    &[SPEC, Field(20, "initContainers"), Field(1, "name")];
pub(super) const POD_HOST_ALIASES: &[Field] =
    &[SPEC, Field(23, "hostAliases"), Field(2, "hostnames")];
pub(super) const POD_NAME_SERVERS: &[Field] =
    &[SPEC, Field(26, "dnsConfig"), Field(1, "nameservers")];
pub(super) const POD_LIMITS: &[Field] =
    &[SPEC, CONTAINER, Field(8, "resources"), Field(1, "limits")];
pub(super) const POD_RUNTIME_CLASS: &[Field] = &[SPEC, Field(29, "runtimeClassName")];
pub(super) const POD_SECURITY: &[Field] = &[SPEC, Field(14, "securityContext")];
pub(super) const CONTAINER_SECURITY: &[Field] = &[SPEC, CONTAINER, Field(15, "securityContext")];
pub(super) const POD_PROBES: [&[Field]; 3] = [
    &[SPEC, CONTAINER, Field(10, "livenessProbe")],
    &[SPEC, CONTAINER, Field(11, "readinessProbe")],
    &[SPEC, CONTAINER, Field(22, "startupProbe")],
];
pub(super) const PROBE_EXEC: &[Field] = &[Field(1, ""), Field(1, "exec")];
pub(super) const PROBE_TCP: &[Field] = &[Field(1, ""), Field(3, "tcpSocket")];
pub(super) const PROBE_GRPC: &[Field] = &[Field(1, ""), Field(4, "grpc")];
/// The name of a volume, or of a mount.
pub(super) const VOLUME_NAME: &[Field] = &[Field(1, "name")];
pub(super) const HOST_PATH: &[Field] = &[Field(2, ""), Field(1, "hostPath"), Field(1, "path")];
pub(super) const MOUNT_PATH: &[Field] = &[Field(3, "mountPath")];
pub(super) const READ_ONLY: Field = Field(2, "readOnly");
pub(super) const SUB_PATH: &[Field] = &[Field(4, "subPath")];

/// A decrypted object, or a part of one.
#[derive(Clone)]
pub(super) enum Stored {
    Protobuf(Vec<u8>),
    Json(Value),
}

impl Stored {
    /// Returns `None` if the value is in neither format.
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        match value.strip_prefix(b"k8s\0") {
            // The object is the field `raw` of a `runtime.Unknown`.
            Some(unknown) => Some(Self::Protobuf(field(unknown, 2).first()?.to_vec())),
            None => serde_json::from_slice(value).ok().map(Self::Json),
        }
    }

    /// All values at this path, through any lists.
    pub(super) fn all(&self, path: &[Field]) -> Vec<Self> {
        let Some((first, rest)) = path.split_first() else { return vec![self.clone()] };
        self.children(*first).iter().flat_map(|child| child.all(rest)).collect()
    }

    pub(super) fn texts(&self, path: &[Field]) -> Vec<String> {
        let text = |value| match value {
            Self::Protobuf(bytes) => String::from_utf8(bytes).ok(),
            Self::Json(json) => json.as_str().map(str::to_owned),
        };
        self.all(path).into_iter().filter_map(text).collect()
    }

    /// The first text at this path, or an empty one.
    pub(super) fn text(&self, path: &[Field]) -> String {
        self.texts(path).into_iter().next().unwrap_or_default()
    }

    /// The value of an integer, or of a boolean as 0 or 1.
    pub(super) fn number(&self, Field(number, name): Field) -> Option<u64> {
        match self {
            Self::Protobuf(message) => number_field(message, number),
            Self::Json(json) => {
                let value = json.get(name)?;
                value.as_u64().or(value.as_bool().map(u64::from))
            }
        }
    }

    /// Looks a key up in the map at this path.
    pub(super) fn entry(&self, path: &[Field], key: &str) -> Option<String> {
        self.map(path).remove(key)
    }

    /// The map of texts at this path. In protobuf, a map is a list of entries.
    pub(super) fn map(&self, path: &[Field]) -> BTreeMap<String, String> {
        let entries = |part: Self| match part {
            Self::Protobuf(_) => {
                BTreeMap::from([(part.text(&[Field(1, "key")]), part.text(&[Field(2, "value")]))])
            }
            Self::Json(map) => serde_json::from_value(map).unwrap_or_default(),
        };
        self.all(path).into_iter().flat_map(entries).collect()
    }

    fn children(&self, Field(number, name): Field) -> Vec<Self> {
        match self {
            Self::Protobuf(message) => {
                field(message, number).iter().map(|part| Self::Protobuf(part.to_vec())).collect()
            }
            Self::Json(_) if name.is_empty() => vec![self.clone()],
            Self::Json(json) => match json.get(name) {
                Some(Value::Array(items)) => items.iter().cloned().map(Self::Json).collect(),
                other => other.cloned().map(Self::Json).into_iter().collect(),
            },
        }
    }
}
