//! The record of a cluster's lineage, kept in etcd itself. The keeper writes it after a recovery.

use etcd_operator_types::ClusterId;
use serde::{Deserialize, Serialize};

/// Where the record lies, beside the API server's `/registry`.
pub const KEY: &str = "etcd-operator/lineage";

/// What the recovered member leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// This life.
    pub lineage: u64,
    /// When it was ordered, ms since 1970.
    #[serde(default)]
    pub ordered_ms: u64,
    /// Its cluster ID, hex. In a store that was restored once more the record is the old one, and is no word of that cluster.
    pub cluster_id: String,
    /// IDs of the clusters before it, hex.
    pub supersedes: Vec<String>,
    /// A revision that the cluster had when this was written: far above all of the lives before, so that it can be told on which of them an API server stands.
    pub revision: i64,
    /// IDs of the restores that the data has gone through. What asks for one of them again, as a tool that keeps objects as they stand in files, gets none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored: Vec<String>,
}

impl Record {
    /// Reads one that a cluster gave out. `None` if it is not of that cluster.
    #[must_use]
    pub fn of(cluster: ClusterId, value: &[u8]) -> Option<Self> {
        let record: Self = serde_json::from_slice(value).ok()?;
        (record.cluster_id == cluster.to_string()).then_some(record)
    }

    /// Whether it ends the life of a cluster: each has an ID of its own.
    #[must_use]
    pub fn ends(&self, cluster: ClusterId) -> bool {
        self.supersedes.contains(&cluster.to_string())
    }

    /// Whether a member that started then is one that was off while the cluster was recovered. One that served at that time is not: the recovery was a mistake, which
    /// must not cost what a quorum has written.
    #[must_use]
    pub fn is_before(&self, started_ms: u64) -> bool {
        self.ordered_ms != 0 && self.ordered_ms < started_ms
    }

    /// The record of a life that follows the one of `before`, if that left one.
    #[must_use]
    pub fn after(self, before: Option<Self>) -> Self {
        let (mut supersedes, mut restored) = (self.supersedes, self.restored);
        // In the store that was recovered, whatever its lineage.
        if let Some(before) = before {
            supersedes.extend(before.supersedes);
            supersedes.push(before.cluster_id);
            restored.extend(before.restored);
        }
        for list in [&mut supersedes, &mut restored] {
            list.sort();
            list.dedup();
        }
        supersedes.retain(|id| *id != self.cluster_id);
        Self { supersedes, restored, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_ends_the_lives_before_it_and_is_the_word_of_its_own_cluster_only() {
        let (one, two, three) = (ClusterId(1), ClusterId(2), ClusterId(3));
        let new = |lineage, of: ClusterId, before: ClusterId| Record {
            lineage,
            ordered_ms: 1_000 * lineage,
            cluster_id: of.to_string(),
            supersedes: vec![before.to_string()],
            revision: 7,
            restored: vec![format!("restore-{lineage}")],
        };
        let second = new(2, two, one).after(None);
        assert!(second.ends(one) && !second.ends(two) && !second.ends(three));
        // Its store recovered once more: the first life is still over.
        let third = new(3, three, two).after(Some(second.clone()));
        assert!(third.ends(one) && third.ends(two) && !third.ends(three));
        assert_eq!(third.restored, ["restore-2", "restore-3"]);
        // Written again, it stays as it is.
        assert_eq!(new(3, three, two).after(Some(third.clone())), third);
        let value = serde_json::to_vec(&second).unwrap();
        assert_eq!(Record::of(two, &value), Some(second.clone()));
        assert_eq!(Record::of(three, &value), None);
        assert_eq!(Record::of(three, b"{"), None);
        assert!(second.is_before(2_001) && !second.is_before(1_999));
        assert!(!Record::default().is_before(1), "nobody knows when");
    }
}
