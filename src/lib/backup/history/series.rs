//! A *series* is what one writer has stored of one history. A writer is known by its UID, etcd's
//! cluster ID and the lineage. An EtcdBackup and a job with `snapshot save` are two writers, so they
//! store two series even if they back up the same etcd.

use etcd_operator_types::Timestamp;

use super::tag::SeriesId;
use crate::descent::{Claim, Descent};
use crate::manifest::Manifest;

/// The files of a series.
pub(super) struct Series<'a> {
    pub(super) id: SeriesId,
    /// The name by which manifests refer to it. No other series has that name.
    pub(super) long_name: String,
    /// Its snapshots, by their revisions. One with damaged data still shows what etcd had.
    pub(super) snapshots: Vec<&'a Manifest>,
    /// The last of those.
    pub(super) newest: &'a Manifest,
    pub(super) first: Mark,
    pub(super) last: Mark,
}

/// A revision, and a time at which etcd had it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub(super) revision: i64,
    pub(super) time: Timestamp,
}

impl Mark {
    /// The start of a snapshot, rounded down.
    pub(super) fn of(snapshot: &Manifest) -> Self {
        let time = Timestamp::from_seconds(snapshot.taken.as_second());
        Self { revision: snapshot.revision, time }
    }
}

impl<'a> Series<'a> {
    /// What its snapshots say about their descent.
    pub(super) fn descents(&self) -> impl DoubleEndedIterator<Item = &'a Descent> {
        self.snapshots.iter().filter_map(|snapshot| snapshot.descent.as_ref())
    }

    pub(super) fn continues(&self, other: &Self) -> bool {
        self.descents().any(|descent| descent.continues.contains(&other.long_name))
    }

    /// Whether nothing was added to it after a claim on its history. Its last segment may come a little late, so
    /// only a segment's time counts. A snapshot's revision counts too, whatever the clocks show.
    pub(super) fn is_covered_by(&self, claim: &Claim) -> bool {
        self.newest.revision <= claim.revision && self.last.time <= claim.time
    }
}
