//! What a store can restore, according to its manifests and the names of its segments.
//!
//! Clocks can be wrong, so backups are ordered by their histories (see `latest`), and within a history
//! by their revisions.

use std::collections::{BTreeMap, BTreeSet};

use etcd_operator_types::Timestamp;

use super::latest::{History, histories, named};
use super::segment::Segment;
use super::series::{Mark, Series};
use super::tag::{SeriesId, family_in, family_of, history_in, tag_of};
use super::timeline::{Run, reached, runs, timed_runs};
use super::window::Window;
use crate::error::Error;
use crate::manifest::{Manifest, Name};
use crate::store::Backup;

/// The backups and the segments of a store.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The backups, oldest first.
    pub backups: Vec<Backup>,
    /// The segments, each with its size.
    pub segments: BTreeMap<Segment, u64>,
    /// Why a manifest could not be read. Its backup is not in `backups`, although it may be intact.
    pub unread: Option<Error>,
    /// Whether a damaged backup was left out of `backups`.
    pub(super) has_damaged: bool,
    /// Whether the oldest segments were left out of `segments`, because there are too many.
    pub(super) is_truncated: bool,
    /// The snapshots that were left out of `backups` because they cannot be restored.
    pub(super) unusable: Vec<Unusable>,
    /// The snapshots of other writers, which a recorder neither prunes nor reports. They still count
    /// for the latest state.
    pub(super) foreign: Vec<Manifest>,
    /// The snapshots that have no manifest, or none yet.
    pub(super) unfinished: Vec<Name>,
    /// The segments that were left out of `segments`, because they were read and found damaged.
    pub(super) damaged_segments: Vec<Segment>,
}

/// A snapshot that is damaged, or whose data is missing. It still shows how far etcd had come.
#[derive(Debug)]
pub(super) struct Unusable {
    pub(super) name: Name,
    pub(super) manifest: Option<Manifest>,
    pub(super) why: String,
}

/// The place of a series' history among the others.
#[derive(Clone, Copy)]
pub(super) struct Rank {
    pub(super) position: usize,
    /// Whether the revisions order the history's files. Otherwise their times do.
    pub(super) has_rising_revisions: bool,
}

impl Rank {
    fn of_revision(self, revision: i64) -> (usize, Option<i64>) {
        (self.position, self.has_rising_revisions.then_some(revision))
    }
}

impl Catalog {
    /// A catalog of these backups, without any segment.
    pub(crate) fn of_backups(backups: Vec<Backup>) -> Self {
        let mut catalog = Self { backups, ..Self::default() };
        catalog.sort();
        catalog
    }

    /// Orders the backups, oldest first.
    pub(super) fn sort(&mut self) {
        let ranks = self.ranks(&self.histories());
        self.backups.sort_by_cached_key(|Backup { name, manifest }| {
            let rank = ranks.get(&SeriesId::of(manifest));
            (rank.map(|rank| rank.of_revision(manifest.revision)), name.clone())
        });
    }

    pub(super) fn histories(&self) -> Vec<History<'_>> {
        histories(self.series())
    }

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

    pub(super) fn ranks(&self, histories: &[History<'_>]) -> BTreeMap<SeriesId, Rank> {
        let ordered = self.lineages_in_order();
        let mut ranks = BTreeMap::new();
        for (position, history) in histories.iter().enumerate() {
            let ids = || history.series.iter().map(|series| &series.id);
            // Series are joined only if their revisions rise.
            let is_joined = history.series.len() > 1;
            let has_rising_revisions = is_joined || ids().any(|id| ordered.contains(&id.cluster));
            ranks.extend(ids().map(|id| (id.clone(), Rank { position, has_rising_revisions })));
        }
        ranks
    }

    /// The series of the backups, oldest first.
    pub(super) fn series_ids(&self) -> Vec<SeriesId> {
        let mut seen = BTreeSet::new();
        let all = self.backups.iter().map(|backup| SeriesId::of(&backup.manifest));
        all.filter(|id| seen.insert(id.clone())).collect()
    }

    /// The name of each snapshot's history, by the name of the snapshot's data.
    #[must_use]
    pub fn history_names(&self) -> BTreeMap<String, String> {
        let mut names = BTreeMap::new();
        for history in self.histories() {
            let entry = |snapshot: &Manifest| (snapshot.object.clone(), history.name.clone());
            names.extend(history.snapshots().map(entry));
        }
        names
    }

    /// Whether a name stands for exactly one of its histories.
    #[must_use]
    pub fn has_history(&self, name: &str) -> bool {
        named(&self.histories(), name).is_some()
    }

    /// The series that a segment's tag stands for. A tag has only a digest of the cluster's
    /// identity (the *family*), so the result is `None` unless some manifest has the same digest.
    pub(super) fn series_of_tag(&self, tag: &str) -> Option<SeriesId> {
        let relative = self.manifests().find(|manifest| family_of(manifest) == family_in(tag))?;
        Some(SeriesId { cluster: relative.cluster_lineage(), number: history_in(tag) })
    }

    /// All manifests that could be read, also those whose data is unusable.
    pub(super) fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        let of_unusable = self.unusable.iter().filter_map(|snapshot| snapshot.manifest.as_ref());
        self.backups.iter().map(|backup| &backup.manifest).chain(of_unusable)
    }

    /// Forgets the snapshots whose manifests are not wanted.
    pub(super) fn retain_snapshots(&mut self, is_wanted: impl Fn(&Manifest) -> bool) {
        self.backups.retain(|backup| is_wanted(&backup.manifest));
        self.unusable.retain(|snapshot| snapshot.manifest.as_ref().is_none_or(&is_wanted));
    }

    /// Like [`Self::retain_snapshots`], but the other snapshots still count for the latest state.
    pub(super) fn set_aside_others(&mut self, is_own: impl Fn(&Manifest) -> bool) {
        self.foreign = self.manifests().filter(|manifest| !is_own(manifest)).cloned().collect();
        self.retain_snapshots(is_own);
    }

    /// The size of the snapshots and the segments.
    pub(super) fn bytes(&self) -> u64 {
        self.backups.iter().map(|backup| &backup.manifest.bytes).chain(self.segments.values()).sum()
    }

    /// The backups with this tag, oldest first.
    pub(super) fn backups_of(&self, wanted: &str) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(move |backup| tag_of(&backup.manifest) == wanted)
    }

    /// Forgets all histories but the one with this name.
    pub(super) fn keep_history(&mut self, name: &str) -> Result<(), Error> {
        let histories = self.histories();
        let Some(chosen) = named(&histories, name) else {
            let is_shared = histories.iter().any(|history| history.has_name(name));
            let problem = if is_shared { "stands for several histories" } else { "is not here" };
            let known = Vec::from_iter(histories.iter().map(|history| &*history.name));
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(Error::Config(format!("--history: {name} {problem}; there are: {known}")));
        };
        let chosen = Vec::from_iter(chosen.series.iter().map(|series| series.id.clone()));
        self.retain_snapshots(|manifest| chosen.contains(&SeriesId::of(manifest)));
        let tags = BTreeSet::from_iter(self.manifests().map(tag_of));
        self.segments.retain(|segment, _| tags.contains(&segment.tag));
        self.unfinished.clear();
        Ok(())
    }

    /// The segments with this tag, in order.
    pub(super) fn segments_of<'a>(
        &'a self,
        tag: &str,
    ) -> impl DoubleEndedIterator<Item = &'a Segment> + use<'a> {
        let bound = |after| Segment {
            tag: tag.into(),
            after,
            last: 0,
            from: Timestamp::EPOCH,
            until: Timestamp::EPOCH,
            is_encrypted: false,
        };
        self.segments.range(bound(0)..bound(i64::MAX)).map(|(segment, _)| segment)
    }

    /// The spans in which every moment can be restored, oldest first. A snapshot that lies in no
    /// recorded span gets a window of its single revision.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let snapshots =
            Vec::from_iter(self.backups.iter().map(|backup| (tag_of(&backup.manifest), backup)));
        let mut all = Vec::new();
        for run in runs(self.segments.keys()) {
            let revisions = run.whole.after..=run.whole.last;
            let oldest_inside = snapshots.iter().find(|(tag, backup)| {
                *tag == run.whole.tag && revisions.contains(&backup.manifest.revision)
            });
            let Some((_, base)) = oldest_inside else { continue };
            for timed in timed_runs(run.parts) {
                all.extend(window_from(base, &timed).map(|window| (*base, window)));
            }
        }
        for (tag, backup) in snapshots {
            let first = backup.manifest.revision;
            let time = reached(backup);
            if !all.iter().any(|(_, window)| window.tag == tag && window.has(first)) {
                all.push((backup, Window { tag, first, last: first, from: time, until: time }));
            }
        }
        let ranks = self.ranks(&self.histories());
        all.sort_by_cached_key(|(base, window)| {
            let rank = ranks.get(&SeriesId::of(&base.manifest));
            (rank.map(|rank| rank.of_revision(window.last)), window.until, window.last)
        });
        all.into_iter().map(|(_, window)| window).collect()
    }

    /// The fewest segments that have all revisions from `after + 1` to `last`. Returns `None` if a
    /// revision is missing.
    pub(super) fn cover(&self, tag: &str, mut after: i64, last: i64) -> Option<Vec<&Segment>> {
        let mut chosen = Vec::new();
        let mut rest = self.segments_of(tag).peekable();
        while after < last {
            let starting = std::iter::from_fn(|| rest.next_if(|segment| segment.after <= after));
            let best = starting
                .max_by_key(|segment| segment.last)
                .filter(|segment| segment.last > after)?;
            after = best.last;
            chosen.push(best);
        }
        Some(chosen)
    }
}

/// The window of a timed run (consecutive segments whose times come from one steady clock).
/// Revisions before the snapshot `base` cannot be restored, so they are cut off.
fn window_from(base: &Backup, timed: &Run<'_>) -> Option<Window> {
    let Segment { tag, after, last, from, until, .. } = timed.whole.clone();
    let first = after.max(base.manifest.revision);
    let from = if first == after { from } else { timed.time_of(first, reached(base)) };
    (first <= last).then_some(Window { tag, first, last, from, until })
}
