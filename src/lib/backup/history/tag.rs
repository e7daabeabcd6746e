//! A *tag* is the start of a segment's name. It tells which snapshots the segment may continue.
//!
//! Revision numbers cannot tell that, because a restored etcd may use them again for other writes.
//! A restore or recovery by the operator raises the cluster's *lineage*. A restore by hand does
//! not, so the writer that notices one begins a new *history* within the lineage.
//!
//! A tag starts with its *family*: a digest of the EtcdBackup's name, the cluster's lineage and the
//! recipients. The number of the history follows, unless that is 0.
//!
//! ```text
//! 3fa94c01d27be865            history 0 of a family
//! 3fa94c01d27be86500000001    history 1 of the same family
//! ```

use etcd_operator_types::{Sha256, hex};

use crate::manifest::{ClusterLineage, Manifest};

const FAMILY_DIGITS: usize = 16;

/// Identifies what one writer stores of one history (see `series`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SeriesId {
    pub(super) cluster: ClusterLineage,
    /// See [`Manifest::history`].
    pub(super) number: u32,
}

impl SeriesId {
    pub(super) fn of(snapshot: &Manifest) -> Self {
        Self { cluster: snapshot.cluster_lineage(), number: snapshot.history }
    }

    /// Its short name, which the series of another writer may have too.
    pub(super) fn name(&self) -> String {
        self.cluster.history_name(self.number)
    }

    /// Its short name, and a digest of its writer's UID.
    pub(super) fn long_name(&self) -> String {
        format!("{}-{:.8}", self.name(), hex(&Sha256::digest(&self.cluster.cluster_uid)))
    }
}

/// Reverses [`SeriesId::long_name`].
pub(super) fn short_name(long_name: &str) -> &str {
    long_name.rsplit_once('-').map_or(long_name, |(short, _)| short)
}

/// Computes a family. It depends on the recipients (the public keys for encryption), so that the
/// key of a snapshot also opens all segments that continue it.
pub(super) fn family(backup: &str, cluster: &ClusterLineage, recipients: &[String]) -> String {
    let ClusterLineage { cluster_uid, cluster_id, lineage } = cluster;
    let keys = recipients.concat();
    let digest = Sha256::digest(format!("{backup}/{cluster_uid}/{cluster_id}/{lineage}{keys}"));
    hex(digest.get(..FAMILY_DIGITS / 2).unwrap_or_default())
}

pub(super) fn family_of(snapshot: &Manifest) -> String {
    family(&snapshot.backup, &snapshot.cluster_lineage(), &snapshot.recipients)
}

/// The tags of a family sort in the order of their histories.
pub(super) fn tag(family: &str, history: u32) -> String {
    if history == 0 { family.to_owned() } else { format!("{family}{history:08x}") }
}

/// The tag of the segments that continue a snapshot.
pub(super) fn tag_of(snapshot: &Manifest) -> String {
    tag(&family_of(snapshot), snapshot.history)
}

pub(super) fn family_in(tag: &str) -> &str {
    tag.get(..FAMILY_DIGITS).unwrap_or(tag)
}

pub(super) fn history_in(tag: &str) -> u32 {
    let digits = tag.get(FAMILY_DIGITS..).unwrap_or_default();
    u32::from_str_radix(digits, 16).unwrap_or(0)
}
