//! What a snapshot's manifest says about its place among the other backups of a store. The writer
//! decides that once, while it can still ask etcd, so that no reader has to guess.

use etcd_operator_etcd::db::field;
use etcd_operator_types::Timestamp;
use serde::{Deserialize, Serialize};

/// The key of the Namespace kube-system, under the API server's default prefix.
pub(crate) const KUBE_SYSTEM: &str = "/registry/namespaces/kube-system";

/// Where a snapshot comes from, and which histories it replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Descent {
    /// The `metadata.uid` of the Namespace kube-system, if etcd has that object in the clear. A
    /// restore keeps the UID, and a new installation of Kubernetes does not.
    #[serde(rename = "kubernetesUID", skip_serializing_if = "Option::is_none")]
    pub kubernetes_uid: Option<String>,
    /// etcd's name of the source member.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub member: String,
    /// Whether a recorder has asked for the snapshot, so that the store must have segments too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recorded: bool,
    /// An index of etcd's Raft log that was applied before the snapshot's revision was read. Format 6
    /// lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_index: Option<u64>,
    /// etcd's Raft term. Release 0.7.0 did not write that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_term: Option<u64>,
    /// What tells two etcds with the same cluster ID apart if they have no `kubernetes_uid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_hash: Option<DataHash>,
    /// The start of the history, if the store had backups then that the history has not replaced. Older
    /// files without a manifest may be all that is left of those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rivals_before: Option<Timestamp>,
    /// The long names of the other series of the same history.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub continues: Vec<String>,
    /// The claims of this history, including those of earlier snapshots.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<Claim>,
}

/// etcd's own hash of its data up to the snapshot's revision, as `etcdctl endpoint hashkv` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataHash {
    /// The hash.
    pub hash: u32,
    /// The last compaction. The next one changes the hash.
    pub compact_revision: i64,
}

/// The statement that what one writer had stored of another history is not the latest state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// The claim does not cover a file from after this time.
    pub time: Timestamp,
    /// The claim does not cover a snapshot with a higher revision.
    pub revision: i64,
    /// The long name under which the writer has stored the history.
    pub history: String,
    /// Whether the administrator has named the history. Otherwise a restore has made the claim.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
    /// Whether release 0.7.0 has only guessed the claim. Such a claim counts as none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assumed: bool,
}

/// The `metadata.uid` of an object as the API server stores it, unless that is encrypted.
pub(crate) fn uid_of(stored: &[u8]) -> Option<String> {
    let Some(envelope) = stored.strip_prefix(b"k8s\0") else {
        let object: serde_json::Value = serde_json::from_slice(stored).ok()?;
        return object.pointer("/metadata/uid")?.as_str().map(str::to_owned);
    };
    let object = field(envelope, 2).pop()?;
    let metadata = field(object, 1).pop()?;
    let uid = field(metadata, 5).pop().filter(|uid| !uid.is_empty())?;
    String::from_utf8(uid.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uid_is_read_from_protobuf_and_json_and_not_from_an_encrypted_object() {
        let protobuf = b"k8s\0\x0a\x04\x0a\x02v1\x12\x0a\x0a\x08\x0a\x01n\x2a\x03u-1";
        assert_eq!(uid_of(protobuf).as_deref(), Some("u-1"));
        assert_eq!(uid_of(br#"{"metadata": {"uid": "u-1"}}"#).as_deref(), Some("u-1"));
        assert_eq!(uid_of(b"k8s:enc:aescbc:v1:key1:secret"), None);
    }
}
