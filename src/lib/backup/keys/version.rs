//! A stored version of one node's keys: an encrypted archive, and a manifest without secrets.
//!
//! The objects are `keys/<time>-<digest>.keys.tar.age` and `.keys.json`. No release takes these names
//! for those of a backup, even if its store is that very directory.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_operator_types::{Sha256, hex};
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::bundle::Unsaved;
use crate::error::Error;

/// The format of the manifest and the archive.
pub(super) const FORMAT: u32 = 4;
pub(super) const DIRECTORY: &str = "keys";
pub(super) const MANIFEST: &str = ".keys.json";
const ARCHIVE: &str = ".keys.tar.age";

/// The manifest of a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    /// The version of the format.
    pub format: u32,
    /// The `metadata.uid` of the EtcdCluster.
    #[serde(rename = "clusterUID")]
    pub cluster_uid: String,
    /// The ID of the etcd cluster, in hex, if the version is in a bucket. A copy of a cluster has the
    /// same UID, and another ID.
    #[serde(default, rename = "clusterID", skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// The node from which the files were read.
    pub node: String,
    /// When they were read.
    pub saved: Timestamp,
    /// When they had last changed.
    pub changed: Timestamp,
    /// See [`Bundle::fingerprint`](super::Bundle::fingerprint).
    pub fingerprint: String,
    /// A digest that is equal for versions with the same keys, certificates and encryption at rest.
    pub key_set: String,
    /// The public keys to which the archive is encrypted.
    pub recipients: Vec<String>,
    /// What a new node needs besides the archive.
    #[serde(default)]
    pub unsaved: Vec<Unsaved>,
    /// The size of the archive.
    pub bytes: u64,
    /// The SHA-256 of the archive, in hex.
    pub sha256: String,
}

impl Version {
    /// The archive's name in a store.
    #[must_use]
    pub fn object(&self) -> String {
        self.stem() + ARCHIVE
    }

    pub(super) fn manifest(&self) -> String {
        self.stem() + MANIFEST
    }

    fn stem(&self) -> String {
        format!("{DIRECTORY}/{}-{:.16}", self.saved.strftime("%Y%m%dT%H%M%SZ"), self.sha256)
    }

    pub(super) fn is_of_same_node(&self, other: &Self) -> bool {
        self.cluster_uid == other.cluster_uid && self.node == other.node
    }

    /// Parses the manifest that a store has under `name`.
    pub(super) fn read(name: &str, json: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let invalid = |error| Error::Damaged(format!("{name} is not a valid manifest: {error}"));
        let Head { format } = serde_json::from_slice(json).map_err(invalid)?;
        if format > FORMAT {
            return Err(Error::Damaged(format!(
                "{name} has format {format}, which this program does not read; use a newer version"
            )));
        }
        let version: Self = serde_json::from_slice(json).map_err(invalid)?;
        if version.manifest() != name {
            let original = version.manifest();
            return Err(Error::Damaged(format!("{name} was renamed; restore its name {original}")));
        }
        Ok(version)
    }
}

/// A version with its archive. It has no secret in the clear, so it may leave the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The manifest.
    pub version: Version,
    /// The encrypted archive.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub archive: Vec<u8>,
}

impl Sealed {
    /// Checks that the archive is encrypted, and is the one that the manifest describes.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.archive.starts_with(b"age-encryption.org/")
            && self.archive.len() as u64 == self.version.bytes
            && hex(&Sha256::digest(&self.archive)) == self.version.sha256
        {
            return Ok(());
        }
        Err(Error::Damaged(format!("{} does not match its manifest", self.version.object())))
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}
