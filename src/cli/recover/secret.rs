//! A Secret in etcd's own data: the CA's key lies in the very store that is down.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_etcd::db::{Db, field};
use k8s_openapi::api::core::v1::Secret;

/// How a value begins that the API server has encrypted (`EncryptionConfiguration`).
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// How one in protobuf does: `runtime.Unknown` follows.
const PROTOBUF: &[u8] = b"k8s\0";

/// What a Secret holds, from a member's data.
pub(super) fn read(
    data_dir: &Path,
    namespace: &str,
    name: &str,
) -> Result<BTreeMap<String, String>, String> {
    let file = data_dir.join("member/snap/db");
    let at = |why: String| format!("{}: {why}", file.display());
    let mut db = Db::open(&file).map_err(|error| at(error.to_string()))?;
    // Below whatever prefix the API servers have (`/registry`).
    let key = format!("/secrets/{namespace}/{name}");
    let stored = db
        .newest(|found| found.ends_with(key.as_bytes()))
        .map_err(|error| at(error.to_string()))?;
    let stored =
        stored.ok_or_else(|| at(format!("it does not contain Secret {namespace}/{name}")))?;
    decode(&stored).map_err(|why| at(format!("Secret {name} {why}")))
}

fn decode(stored: &[u8]) -> Result<BTreeMap<String, String>, String> {
    if stored.starts_with(ENCRYPTED) {
        return Err("is encrypted (the API servers have an EncryptionConfiguration)".into());
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if let Some(unknown) = stored.strip_prefix(PROTOBUF) {
        // Unknown.raw, Secret.data, and of each of its entries key and value.
        let data = field(unknown, 2).into_iter().flat_map(|secret| field(secret, 2));
        let entry = |entry| Some((text(field(entry, 1).first()?), text(field(entry, 2).first()?)));
        return Ok(data.filter_map(entry).collect());
    }
    let secret: Secret = serde_json::from_slice(stored)
        .map_err(|error| format!("is stored in an unknown format: {error}"))?;
    Ok(secret
        .data
        .unwrap_or_default()
        .into_iter()
        .map(|(key, value)| (key, text(&value.0)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A field of bytes, shorter than 128.
    fn bytes(tag: u8, value: &[u8]) -> Vec<u8> {
        [&[tag << 3 | 2, u8::try_from(value.len()).unwrap()], value].concat()
    }

    #[test]
    fn a_secret_is_read_however_it_is_stored_unless_it_is_encrypted() {
        let wanted = BTreeMap::from([
            ("tls.crt".to_owned(), "C".to_owned()),
            ("tls.key".to_owned(), "K".to_owned()),
        ]);
        let entry = |key: &[u8], value: &[u8]| bytes(2, &[bytes(1, key), bytes(2, value)].concat());
        let metadata = bytes(1, &bytes(1, b"etcd-ca"));
        let secret = [
            metadata,
            entry(b"tls.crt", b"C"),
            entry(b"tls.key", b"K"),
            bytes(4, b"kubernetes.io/tls"),
        ]
        .concat();
        let unknown =
            [bytes(1, &bytes(1, b"v1")), bytes(2, &secret), bytes(3, b""), bytes(4, b"")].concat();
        assert_eq!(decode(&[PROTOBUF, &unknown].concat()).unwrap(), wanted);
        let json = br#"{"kind": "Secret", "apiVersion": "v1", "metadata": {}, "data": {"tls.crt": "Qw==", "tls.key": "Sw=="}}"#;
        assert_eq!(decode(json).unwrap(), wanted);
        assert!(decode(b"k8s:enc:aescbc:v1:key1:\x01\x02").unwrap_err().contains("is encrypted"));
        assert!(decode(b"nonsense").unwrap_err().contains("unknown format"));
        assert!(decode(&[PROTOBUF, b"\x12\x7f"].concat()).unwrap().is_empty());
    }
}
