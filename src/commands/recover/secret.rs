//! Reads a Secret from etcd's database file. An installer may have stored the CA's key in the very
//! cluster that is down.

use std::collections::BTreeMap;
use std::path::Path;

use etcd_operator_etcd::db::{Db, DbError, field};
use k8s_openapi::api::core::v1::Secret;

/// The prefix of a value that the API server has encrypted (`EncryptionConfiguration`).
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The prefix of a value in protobuf format. A `runtime.Unknown` message follows it.
const PROTOBUF: &[u8] = b"k8s\0";

/// Why a Secret cannot be read from a database file.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum SecretError {
    #[error(transparent)]
    Db(#[from] DbError),
    #[error("it does not contain Secret {0}")]
    Missing(String),
    #[error("Secret {name} {source}")]
    Undecodable { name: String, source: DecodeError },
}

#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum DecodeError {
    #[error("is encrypted (the API servers have an EncryptionConfiguration)")]
    Encrypted,
    #[error("is stored in an unknown format: {0}")]
    UnknownFormat(#[from] serde_json::Error),
}

/// Returns the Secret's data.
pub fn read(
    db: &Path,
    namespace: &str,
    name: &str,
) -> Result<BTreeMap<String, String>, SecretError> {
    // Only the end of the key is compared, because the API servers' prefix need not be `/registry`.
    let key = format!("/secrets/{namespace}/{name}");
    let stored = Db::open(db)?.newest(|found| found.ends_with(key.as_bytes()))?;
    let stored = stored.ok_or_else(|| SecretError::Missing(format!("{namespace}/{name}")))?;
    decode(&stored).map_err(|source| SecretError::Undecodable { name: name.to_owned(), source })
}

pub(crate) fn decode(stored: &[u8]) -> Result<BTreeMap<String, String>, DecodeError> {
    if stored.starts_with(ENCRYPTED) {
        return Err(DecodeError::Encrypted);
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if let Some(unknown) = stored.strip_prefix(PROTOBUF) {
        // The fields are Unknown.raw (2), Secret.data (2), and the key (1) and value (2) of each
        // entry.
        let data = field(unknown, 2).into_iter().flat_map(|secret| field(secret, 2));
        let entry = |entry| Some((text(field(entry, 1).first()?), text(field(entry, 2).first()?)));
        return Ok(data.filter_map(entry).collect());
    }
    let data = serde_json::from_slice::<Secret>(stored)?.data.unwrap_or_default();
    Ok(data.into_iter().map(|(key, value)| (key, text(&value.0))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a protobuf field of fewer than 128 bytes.
    fn bytes(tag: u8, value: &[u8]) -> Vec<u8> {
        [&[tag << 3 | 2, u8::try_from(value.len()).unwrap()], value].concat()
    }

    #[test]
    fn a_secret_is_read_however_it_is_stored_unless_it_is_encrypted() {
        let expected = BTreeMap::from([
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
        assert_eq!(decode(&[PROTOBUF, &unknown].concat()).unwrap(), expected);
        let json = br#"{"kind": "Secret", "apiVersion": "v1", "metadata": {},
            "data": {"tls.crt": "Qw==", "tls.key": "Sw=="}}"#;
        assert_eq!(decode(json).unwrap(), expected);
        assert!(
            decode(b"k8s:enc:aescbc:v1:key1:\x01\x02")
                .unwrap_err()
                .to_string()
                .contains("is encrypted")
        );
        assert!(decode(b"nonsense").unwrap_err().to_string().contains("unknown format"));
        assert!(decode(&[PROTOBUF, b"\x12\x7f"].concat()).unwrap().is_empty());
    }
}
