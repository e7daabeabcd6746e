//! Reads the little that is needed here from objects as the API server stores them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_operator_etcd::db::field;
use etcd_operator_types::json::optional_text;
use serde::de::IgnoredAny;
use serde_json::Value;

/// The prefix of an object in protobuf. A `runtime.Unknown` follows, with the type (1) and the object (2).
const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = &[0xd9, 0xd9, 0xf7];

/// The `data` of a ConfigMap or a Secret.
pub(super) type Data = BTreeMap<String, Vec<u8>>;

/// A resource of the API. The core group's name is empty.
pub(super) struct Resource<'a> {
    pub(super) name: &'a str,
    pub(super) group: String,
}

impl<'a> Resource<'a> {
    /// The resource of an object whose key, without the API server's prefix, is `path`.
    pub(super) fn of(path: &'a str, object: &[u8]) -> Option<Self> {
        let mut parts = path.split('/');
        let name = match (parts.next()?, parts.next()?) {
            (group, name) if group.contains('.') => {
                return Some(Self { name, group: group.to_owned() });
            }
            // The API server's own records are no resources, and are never encrypted.
            ("masterleases" | "peerserverleases" | "ranges", _) => return None,
            ("controllers", _) => "replicationcontrollers",
            ("ingress", _) => "ingresses",
            ("minions", _) => "nodes",
            ("services", "endpoints") => "endpoints",
            (name, _) => name,
        };
        // The keys of built-in resources lack the group.
        let api_version = api_version(object)?;
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        Some(Self { name, group: group.to_owned() })
    }
}

fn api_version(object: &[u8]) -> Option<String> {
    let Some(unknown) = object.strip_prefix(PROTOBUF) else {
        return optional_text(&serde_json::from_slice(object).ok()?, "/apiVersion")
            .map(str::to_owned);
    };
    String::from_utf8(first(first(unknown, 1)?, 1)?.to_vec()).ok()
}

/// Whether the bytes are in one of the API server's storage formats.
pub(super) fn is_object(bytes: &[u8]) -> bool {
    bytes.starts_with(PROTOBUF)
        || bytes.starts_with(CBOR)
        || bytes.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}

/// Decodes the `data` of a ConfigMap or a Secret, which is field 2 of both.
pub(super) fn data_of(object: &[u8]) -> Option<Data> {
    let Some(unknown) = object.strip_prefix(PROTOBUF) else { return data_of_json(object) };
    let decode = |entry: &[u8]| {
        let name = String::from_utf8(first(entry, 1)?.to_vec()).ok()?;
        Some((name, first(entry, 2).unwrap_or_default().to_vec()))
    };
    field(first(unknown, 2)?, 2).into_iter().map(decode).collect()
}

fn data_of_json(object: &[u8]) -> Option<Data> {
    let object: Value = serde_json::from_slice(object).ok()?;
    let decode = |(name, value): (&String, &Value)| {
        let bytes = match optional_text(&object, "/kind")? {
            "Secret" => STANDARD.decode(value.as_str()?).ok()?,
            _ => value.as_str()?.into(),
        };
        Some((name.clone(), bytes))
    };
    object.get("data").and_then(Value::as_object).into_iter().flatten().map(decode).collect()
}

fn first(message: &[u8], number: u32) -> Option<&[u8]> {
    field(message, number).first().copied()
}
