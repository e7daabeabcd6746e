//! Gives the CA's Secret in a plain snapshot other certificates, and no key.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_etcd::db::DbError;
use prost::Message;
use serde_json::Value;

use super::edit::{Edits, current_values};
use super::keys::Keys;

/// The prefix of an object in protobuf. An [`Unknown`] follows.
const PROTOBUF: &[u8] = b"k8s\0";

/// `runtime.Unknown`.
#[derive(Message)]
struct Unknown {
    #[prost(bytes = "vec", tag = "1")]
    type_meta: Vec<u8>,
    #[prost(message, required, tag = "2")]
    raw: Secret,
}

/// The fields that the API server stores of a Secret.
#[derive(Message)]
struct Secret {
    #[prost(bytes = "vec", tag = "1")]
    metadata: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    data: Vec<Entry>,
    #[prost(string, tag = "3")]
    type_name: String,
    #[prost(bool, optional, tag = "5")]
    immutable: Option<bool>,
}

#[derive(Message)]
struct Entry {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(bytes = "vec", required, tag = "2")]
    value: Vec<u8>,
}

/// The edit after which the Secret of the datastore's CA has this bundle, and an empty key. Returns
/// `None` if the EtcdCluster or that Secret is missing, or is encrypted at rest.
///
/// # Errors
/// When the snapshot cannot be read.
pub fn replace_cas(
    snapshot: &Path,
    namespace: &str,
    cluster: &str,
    bundle: &str,
) -> Result<Option<Edits>, DbError> {
    let Some(keys) = Keys::find(snapshot, namespace, cluster)? else { return Ok(None) };
    let stored = |key: &str| {
        current_values(snapshot, |found| found == key).map(|mut values| values.remove(key))
    };
    let object = stored(&keys.cluster())?.unwrap_or_default();
    let Ok(object) = serde_json::from_slice::<Value>(&object) else { return Ok(None) };
    let name = object.pointer("/spec/TLS/ca/secretName").and_then(Value::as_str);
    let key = keys.secret(name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_CA_SECRET));
    let edited = stored(&key)?.and_then(|secret| with_bundle(&secret, bundle));
    Ok(edited.map(|value| Edits { puts: BTreeMap::from([(key, value)]), ..Edits::default() }))
}

/// The key's entry stays, because the type `kubernetes.io/tls` requires it.
fn with_bundle(stored: &[u8], bundle: &str) -> Option<Vec<u8>> {
    let entries = [("tls.crt", bundle), ("tls.key", "")];
    let Some(message) = stored.strip_prefix(PROTOBUF) else {
        let mut secret: Value = serde_json::from_slice(stored).ok()?;
        let encoded = entries.map(|(name, value)| (name.to_owned(), STANDARD.encode(value).into()));
        secret.get_mut("data")?.as_object_mut()?.extend(encoded);
        return Some(secret.to_string().into());
    };
    let mut unknown = Unknown::decode(message).ok()?;
    for (name, value) in entries {
        unknown.raw.data.retain(|entry| entry.name != name);
        unknown.raw.data.push(Entry { name: name.to_owned(), value: value.into() });
    }
    Some([PROTOBUF, &unknown.encode_to_vec()].concat())
}
