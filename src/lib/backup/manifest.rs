//! The name and the manifest of a backup. The manifest is written last, and commits the backup.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::descent::Descent;
use crate::encryption::ENCRYPTED;
use crate::error::Error;

/// The format of a backup that is not encrypted.
pub const FORMAT: u32 = 1;
/// The format of an encrypted backup.
const ENCRYPTED_FORMAT: u32 = 3;
/// The format of a backup of a history other than the first.
pub(crate) const HISTORY_FORMAT: u32 = 4;

/// The common name of a backup's two objects, such as `20261127T195300Z-<id>`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The start time of the backup.
    pub taken: Timestamp,
    /// The ID of the run, which consists of lower-case letters, digits and `-`.
    pub id: String,
    /// Whether its data is encrypted.
    pub is_encrypted: bool,
}

const TIME: &str = "%Y%m%dT%H%M%SZ";
/// How the ID of a single `snapshot save` starts.
pub const MANUAL_RUN: &str = "manual";
/// The suffix of the data object.
pub const DATA: &str = ".db.zst";
/// The suffix of the manifest.
pub(crate) const MANIFEST: &str = ".json";

/// Whether a path or URL names the data of a backup, and not a directory.
#[must_use]
pub fn is_data(path: &str) -> bool {
    path.strip_suffix(ENCRYPTED).unwrap_or(path).ends_with(DATA)
}

impl Name {
    fn encryption(&self) -> &'static str {
        if self.is_encrypted { ENCRYPTED } else { "" }
    }

    pub(crate) fn format(&self) -> u32 {
        if self.is_encrypted { ENCRYPTED_FORMAT } else { FORMAT }
    }

    /// The name without a suffix.
    #[must_use]
    pub fn stem(&self) -> String {
        format!("{}-{}", self.taken.strftime(TIME), self.id)
    }

    /// The name of the data object.
    #[must_use]
    pub fn data(&self) -> String {
        format!("{}{DATA}{}", self.stem(), self.encryption())
    }

    /// The name of the manifest.
    #[must_use]
    pub fn manifest(&self) -> String {
        format!("{}{}{MANIFEST}", self.stem(), self.encryption())
    }

    /// Parses the name of a file or object. Returns `None` if it is not a backup's.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let stem = name.split('.').next()?;
        let (time, id) = stem.split_once('-')?;
        let clean = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if id.is_empty() || !id.bytes().all(clean) {
            return None;
        }
        let taken = jiff::civil::DateTime::strptime(TIME, time)
            .ok()?
            .to_zoned(jiff::tz::TimeZone::UTC)
            .ok()?
            .timestamp();
        // A leap second is parsed as the second before it, which would name another file.
        let read = Self { taken, id: id.to_owned(), is_encrypted: name.contains(ENCRYPTED) };
        (read.data() == name || read.manifest() == name).then_some(read)
    }
}

/// The metadata of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The version of the format; see [`FORMAT`].
    pub format: u32,
    /// The name of the EtcdBackup. It is empty for a manual backup.
    #[serde(default)]
    pub backup: String,
    /// The ID of the run.
    pub id: String,
    /// The name of the EtcdCluster, or empty if unknown.
    #[serde(default)]
    pub cluster: String,
    /// The `metadata.uid` of the EtcdCluster, or empty if unknown.
    #[serde(default, rename = "clusterUID")]
    pub cluster_uid: String,
    /// etcd's cluster ID, 16 hex digits.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
    /// The ID of the source member, 16 hex digits.
    #[serde(rename = "memberID")]
    pub member_id: String,
    /// The lineage of the cluster.
    #[serde(default)]
    pub lineage: i64,
    /// The number of the history within that lineage. It rises when etcd does not continue what is
    /// stored, as after a restore by hand.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub history: u32,
    /// In formats 5 and 6, whether etcd was known to have started from restored data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored: bool,
    /// In format 5, the names of the histories that the administrator has given up in favour of this
    /// one. Later formats have claims in the `descent`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<String>,
    /// Its place among the other backups. Releases up to 0.6.0 wrote none (see `history::legacy`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub descent: Option<Descent>,
    /// The version of etcd on the source member.
    pub etcd_version: String,
    /// The backup contains all writes up to this revision, and possibly later ones.
    pub revision: i64,
    /// The start time of the backup, in RFC 3339 format.
    pub taken: Timestamp,
    /// The name of the data object next to this manifest.
    pub object: String,
    /// The size of the data object in bytes.
    pub bytes: u64,
    /// The SHA-256 of the data object, in hex.
    pub sha256: String,
    /// The size of etcd's snapshot in bytes, including the 32-byte digest.
    pub db_bytes: u64,
    /// The SHA-256 of the database that etcd appends, in hex.
    pub db_sha256: String,
    /// The version of the operator that took the backup.
    #[serde(default)]
    pub operator_version: String,
    /// The public keys to which the data is encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Identifies one lineage of one cluster. etcd's cluster ID is not enough: it is derived from the
/// first member's name and URLs, which many installers reuse for all their clusters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterLineage {
    /// The `metadata.uid` of the EtcdCluster, which survives a restore.
    pub cluster_uid: String,
    /// etcd's cluster ID, in hex.
    pub cluster_id: String,
    /// The lineage, which each recovery increments.
    pub lineage: i64,
}

impl ClusterLineage {
    /// The name by which a user chooses or supersedes one of its histories.
    #[must_use]
    pub fn history_name(&self, number: u32) -> String {
        format!("{}-{}.{number}", self.cluster_id, self.lineage)
    }

    /// The number in a name, if that is of one of its histories.
    pub(crate) fn history_number(&self, name: &str) -> Option<u32> {
        let number = name.rsplit_once('.')?.1.parse().ok()?;
        (self.history_name(number) == name).then_some(number)
    }
}

impl Manifest {
    /// The short name of the history to which the backup belongs, such as `cdf818194e3a8c32-1.0`.
    /// Among the backups without a descent, two histories may have the same short name.
    #[must_use]
    pub fn history_name(&self) -> String {
        self.cluster_lineage().history_name(self.history)
    }

    /// An index that etcd's Raft log had reached at the backup's revision. Format 6 tells only whether
    /// the log had as many entries as etcd had revisions.
    pub(crate) fn least_raft_index(&self) -> u64 {
        let Some(descent) = &self.descent else { return 0 };
        descent.raft_index.unwrap_or(if self.restored { 0 } else { self.revision.unsigned_abs() })
    }

    /// Whether it belongs to a continuous backup. Up to release 0.6.0, only the names that
    /// `snapshot save --continuous` gives show that.
    pub(crate) fn is_recorded(&self) -> bool {
        match &self.descent {
            Some(descent) => descent.recorded,
            None => self.backup == "continuous" && self.id.starts_with("auto-"),
        }
    }

    /// The cluster and the lineage to which the backup belongs.
    #[must_use]
    pub fn cluster_lineage(&self) -> ClusterLineage {
        ClusterLineage {
            cluster_uid: self.cluster_uid.clone(),
            cluster_id: self.cluster_id.clone(),
            lineage: self.lineage.max(1),
        }
    }

    /// A time by which the backup's revision had been reached. `taken` is rounded down, so one
    /// second is added.
    #[must_use]
    pub fn reached(&self) -> etcd_operator_types::Timestamp {
        etcd_operator_types::Timestamp::from_seconds(self.taken.as_second() + 1)
    }

    /// Serializes the manifest for storage.
    ///
    /// # Errors
    /// When serialization fails, which these field types cannot cause.
    pub fn to_json(&self) -> Result<Vec<u8>, Error> {
        let mut text =
            serde_json::to_vec_pretty(self).map_err(|error| Error::Damaged(error.to_string()))?;
        text.push(b'\n');
        Ok(text)
    }

    /// Parses the manifest of the backup `name`.
    ///
    /// # Errors
    /// `Damaged` if the manifest is invalid, has a newer format, or describes another object.
    pub fn read(name: &Name, json: &[u8]) -> Result<Self, Error> {
        let file = name.manifest();
        let damaged = |why: String| Error::Damaged(format!("{file}: {why}"));
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let head: Head = serde_json::from_slice(json)
            .map_err(|error| damaged(format!("is not a valid manifest: {error}")))?;
        if head.format > name.format() && head.format != HISTORY_FORMAT {
            let why = format!(
                "has format {}, which this program does not read; use a newer version",
                head.format
            );
            return Err(damaged(why));
        }
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| damaged(format!("is not a valid manifest: {error}")))?;
        if manifest.object != name.data() {
            let why = "describes another object: the backup was renamed or copied; restore its \
                       original name";
            return Err(damaged(why.into()));
        }
        Ok(manifest)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn name() -> Name {
        Name {
            taken: "2026-11-27T19:53:00Z".parse().unwrap(),
            id: "run-1".into(),
            is_encrypted: false,
        }
    }

    #[test]
    fn names_round_trip_and_other_names_are_rejected() {
        assert_eq!(name().data(), "20261127T195300Z-run-1.db.zst");
        assert_eq!(Name::parse(&name().data()), Some(name()));
        assert_eq!(Name::parse(&name().manifest()), Some(name()));
        let encrypted = Name { is_encrypted: true, ..name() };
        for file in ["20261127T195300Z-run-1.db.zst.age", "20261127T195300Z-run-1.age.json"] {
            assert_eq!(Name::parse(file).as_ref(), Some(&encrypted));
        }
        for other in [
            "20261127T195300Z-run-1.json.age",
            "20261127T195300Z-run-1.db",
            "20261127T195300Z.json",
            "20261127T195300Z-.json",
            "20261127T195300Z-../x.json",
            "20261127T195300Z-a_b.json",
            "20261327T195300Z-a.json",
            "20261127T195360Z-a.json",
            "notes.json",
            "20261127T195300Z-run-1.db.zst#1",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }

    pub(crate) fn manifest() -> Manifest {
        Manifest {
            format: FORMAT,
            backup: "nightly".into(),
            id: "run-1".into(),
            cluster: "kube-etcd".into(),
            cluster_uid: "58e1".into(),
            cluster_id: "00000000000000c1".into(),
            member_id: "00000000000000a1".into(),
            lineage: 0,
            history: 0,
            restored: false,
            supersedes: Vec::new(),
            descent: None,
            etcd_version: "3.6.16".into(),
            revision: 7,
            taken: name().taken,
            object: name().data(),
            bytes: 1,
            sha256: String::new(),
            db_bytes: 33,
            db_sha256: String::new(),
            operator_version: "0.1.0".into(),
            recipients: Vec::new(),
        }
    }

    #[test]
    fn a_manifest_of_another_object_or_of_a_newer_format_is_refused() {
        let manifest = manifest();
        let json = manifest.to_json().unwrap();
        assert_eq!(Manifest::read(&name(), &json).unwrap(), manifest);
        let other = Name { id: "run-2".into(), ..name() };
        assert!(Manifest::read(&other, &json).unwrap_err().to_string().contains("another object"));
        let newer = Manifest { format: FORMAT + 1, ..manifest }.to_json().unwrap();
        assert!(Manifest::read(&name(), &newer).unwrap_err().to_string().contains("format 2"));
        assert!(Manifest::read(&name(), b"{}").is_err());
        assert!(Manifest::read(&name(), &json[..40]).is_err());
    }
}
