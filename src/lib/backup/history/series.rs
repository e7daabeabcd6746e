//! A *series* is what one writer has stored of one history. A writer is known by its UID, etcd's
//! cluster ID and the lineage. An EtcdBackup and a job with `snapshot save` are two writers, so they
//! store two series even if they back up the same etcd.

use std::collections::{BTreeMap, BTreeSet};

use etcd_operator_types::Timestamp;

use super::catalog::Catalog;
use super::tag::{SeriesId, tag_of};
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

impl Catalog {
    /// All series that have a manifest, including those of other writers.
    pub(super) fn series(&self) -> Vec<Series<'_>> {
        let mut all = BTreeMap::<SeriesId, Vec<&Manifest>>::new();
        for manifest in self.manifests().chain(&self.foreign) {
            all.entry(SeriesId::of(manifest)).or_default().push(manifest);
        }
        all.into_iter().filter_map(|(id, snapshots)| self.series_of(id, snapshots)).collect()
    }

    /// A snapshot's time is rounded so that the series is short, and the rounding causes no overlap.
    fn series_of<'a>(&self, id: SeriesId, mut snapshots: Vec<&'a Manifest>) -> Option<Series<'a>> {
        snapshots.sort_by_key(|snapshot| Mark::of(snapshot));
        let oldest = *snapshots.first()?;
        let newest = *snapshots.last()?;
        let mut first = Mark { revision: oldest.revision, time: oldest.reached() };
        let mut last = Mark::of(newest);
        let tags = BTreeSet::from_iter(snapshots.iter().map(|snapshot| tag_of(snapshot)));
        for segment in tags.iter().flat_map(|tag| self.segments_of(tag)) {
            first = first.min(Mark { revision: segment.after, time: segment.from });
            last = last.max(Mark { revision: segment.last, time: segment.until });
        }
        Some(Series { long_name: id.long_name(), id, snapshots, newest, first, last })
    }
}

impl<'a> Series<'a> {
    /// What its snapshots say about their descent. Those of releases up to 0.6.0 say nothing.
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
