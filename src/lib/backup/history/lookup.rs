//! Finds the chains that lead to a moment of a catalog.
//!
//! A *window* is a span in which every moment can be restored. A *chain* is a snapshot and the
//! segments from it to the moment. There is one chain for each earlier snapshot that no gap cuts
//! off, so a caller can fall back on the next if a snapshot is damaged.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::catalog::Catalog;
use super::chain::{Chain, Cut};
use super::ends::End;
use super::latest::History;
use super::moment::Moment;
use super::recorder::RECORDING_DELAY;
use super::segment::Segment;
use super::tag::tag_of;
use super::timeline::timed_runs;
use super::window::{Window, find};
use crate::error::Error;
use crate::manifest::{Manifest, Name};
use crate::store::{Backup, Store};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the names of a window's segments tell about one time.
struct KnownAt<'a> {
    /// A revision that had certainly been reached by then.
    least: i64,
    /// The segments that were open then. Only their content tells the exact revision.
    open: Vec<&'a Segment>,
}

impl Catalog {
    pub(super) fn history_of<'h, 'a>(
        &self,
        window: &Window,
        histories: &'h [History<'a>],
    ) -> Option<&'h History<'a>> {
        let id = self.series_of_tag(&window.tag)?;
        histories.iter().find(|history| history.has(&id))
    }

    /// Whether the revisions up to the end of a segment can be restored, which takes a snapshot too.
    #[must_use]
    pub fn reaches(&self, segment: &Segment) -> bool {
        self.windows().iter().any(|window| window.tag == segment.tag && window.last >= segment.last)
    }

    pub(super) fn why_none_is_usable(&self) -> Option<String> {
        let lacks_manifest = |name: &Name| {
            format!("{} has no manifest, so it is read only if it is named", name.data())
        };
        let of_unusable = self.unusable.last().map(|snapshot| snapshot.why.clone());
        of_unusable.or_else(|| self.unfinished.last().map(lacks_manifest))
    }

    /// Checks that the backup's last moment is not from before the restore or recovery that began
    /// `lineage`.
    ///
    /// # Errors
    /// When the last moment is of an earlier lineage. The text names that moment.
    pub fn check_lineage(&self, lineage: i64) -> Result<(), Error> {
        match self.ends().first() {
            Some(end) if end.cluster.lineage < lineage && !self.segments.is_empty() => {
                Err(Error::Config(format!(
                    "the backup has nothing since the cluster's last restore or recovery. Wait for its \
                     next snapshot; for the last moment before, set spec.to or pass --to {}",
                    end.revision
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The chains that lead to a moment, the shortest first.
    ///
    /// # Errors
    /// As for [`Self::window_of`].
    pub fn chains(&self, moment: Moment, zone: &TimeZone) -> Result<Vec<Chain>, Error> {
        Ok(self.chains_in(&self.window_of(moment, zone)?, moment))
    }

    /// Like [`Self::chains`], within one window.
    #[must_use]
    pub fn chains_in(&self, window: &Window, moment: Moment) -> Vec<Chain> {
        match moment {
            Moment::Latest => self.chains_to_revision(&window.tag, window.last),
            Moment::Revision(revision) => self.chains_to_revision(&window.tag, revision),
            Moment::Time(time) => self.chains_to_time(window, time),
        }
    }

    /// The chains to the end of one window, even if a newer history has the same revision number.
    #[must_use]
    pub fn chains_to_end(&self, end: &End) -> Vec<Chain> {
        self.chains_to_revision(&end.window.tag, end.revision)
    }

    /// All chains to a moment after [`Self::drop_damaged`]. `window` is from before that.
    #[must_use]
    pub fn chains_around_damage(&self, window: &Window, moment: Moment) -> Vec<Chain> {
        let mut chains = Vec::new();
        if self.damaged_segments.is_empty() {
            chains = self.chains_in(window, moment);
        }
        chains.extend(self.detours(window, moment));
        chains
    }

    /// The chains that are left to try after [`Self::drop_damaged`]. `window` is from before that.
    pub(super) fn detours(&self, window: &Window, moment: Moment) -> Vec<Chain> {
        match moment {
            Moment::Latest => self.detours_to_revision(window, window.last),
            Moment::Revision(revision) => self.detours_to_revision(window, revision),
            Moment::Time(time) => self.detours_to_time(window, time),
        }
    }

    /// Another recorder's segments may have the same revisions intact, and so may a later snapshot.
    fn detours_to_revision(&self, window: &Window, revision: i64) -> Vec<Chain> {
        let mut detours = Vec::new();
        if !self.damaged_segments.is_empty() {
            detours = self.chains_to_revision(&window.tag, revision);
        }
        detours.extend(self.chain_back(window, revision));
        detours
    }

    /// The chains with which the other writers of a window's history lead to the same revision.
    pub(super) fn chains_of_other_writers(&self, window: &Window, moment: Moment) -> Vec<Chain> {
        let revision = match moment {
            Moment::Latest => window.last,
            Moment::Revision(revision) => revision,
            // The writers' clocks may differ.
            Moment::Time(_) => return Vec::new(),
        };
        let histories = self.histories();
        let Some(history) = self.history_of(window, &histories) else { return Vec::new() };
        let mut tags = BTreeSet::from_iter(history.snapshots().map(tag_of));
        tags.remove(&window.tag);
        tags.iter().flat_map(|tag| self.chains_to_revision(tag, revision)).collect()
    }

    /// A time is looked up again in the intact parts of the window, which `snapshot list` shows. Such
    /// a part may start at a snapshot that was taken while the segment with this time was open.
    ///
    /// A part that has only a snapshot is not used. A snapshot's time is rounded and may come from
    /// another clock, so it does not show which revision was current at `time`.
    fn detours_to_time(&self, window: &Window, time: Timestamp) -> Vec<Chain> {
        let intact_part = self.windows().into_iter().rfind(|part| {
            let is_inside =
                part.tag == window.tag && window.has(part.first) && window.has(part.last);
            let has_segment = self.segments_of(&part.tag).any(|segment| segment.last == part.last);
            is_inside && has_segment && part.distance(Moment::Time(time)) == 0
        });
        intact_part.map(|part| self.chains_to_time(&part, time)).unwrap_or_default()
    }

    fn chains_to_revision(&self, tag: &str, revision: i64) -> Vec<Chain> {
        let chains =
            self.backups_of(tag).rev().filter_map(|snapshot| self.chain(snapshot, revision));
        chains
            .map(|chain| Chain { witness: self.witness_of(&chain).map(Box::new), ..chain })
            .collect()
    }

    fn chains_to_time(&self, window: &Window, time: Timestamp) -> Vec<Chain> {
        let KnownAt { least, open } = self.known_at(window, time);
        let most = open.iter().map(|segment| segment.last).fold(least, i64::max).min(window.last);
        let mut chains = self.chains_to_revision(&window.tag, most);
        chains.retain(|chain| chain.snapshot.manifest.revision <= least);
        for chain in &mut chains {
            // Add the overlapping segments too. Another recorder may have received a revision
            // earlier, and the earliest time decides whether the revision is included.
            let others = open.iter().copied().filter(|segment| !chain.segments.contains(segment));
            chain.segments.extend(Vec::from_iter(others.cloned()));
            chain.cut = Some(Cut { time, least });
        }
        chains
    }

    /// The chain from the previous snapshot to this one, unless there is a gap.
    #[must_use]
    pub fn chain_to(&self, later: &Manifest) -> Option<Chain> {
        let tag = tag_of(later);
        let previous =
            self.backups_of(&tag).rfind(|backup| backup.manifest.revision < later.revision)?;
        self.chain(previous, later.revision)
    }

    /// The chain from a snapshot to a revision, unless there is a gap.
    pub(super) fn chain(&self, snapshot: &Backup, revision: i64) -> Option<Chain> {
        let first = Some(snapshot.manifest.revision).filter(|first| *first <= revision)?;
        let segments = self.cover(&tag_of(&snapshot.manifest), first, revision)?;
        Some(Chain::new(snapshot, &segments, revision))
    }

    /// The window's next snapshot after a revision, which has that revision unless it was compacted.
    fn chain_back(&self, window: &Window, revision: i64) -> Option<Chain> {
        let next =
            self.backups_of(&window.tag).find(|backup| backup.manifest.revision > revision)?;
        window.has(next.manifest.revision).then(|| Chain::new(next, &[], revision))
    }

    /// The first segments of the watches that have continued a recording after one of these revisions.
    /// Within one watch, each segment starts at the very time at which the previous one ends.
    pub(super) fn resumptions(&self, tag: &str, revisions: Range<i64>) -> Vec<Segment> {
        let mut ends = BTreeSet::new();
        let mut found = Vec::new();
        let started = self.segments_of(tag).take_while(|segment| segment.after < revisions.end);
        for segment in started.filter(|segment| segment.last >= revisions.start) {
            let is_new_watch = !ends.is_empty() && !ends.contains(&(segment.after, segment.from));
            if is_new_watch && revisions.contains(&segment.after) {
                found.push(segment.clone());
            }
            ends.insert((segment.last, segment.until));
        }
        found
    }

    fn known_at(&self, window: &Window, time: Timestamp) -> KnownAt<'_> {
        let overlaps =
            |segment: &&Segment| segment.last >= window.first && segment.after <= window.last;
        // The segments of another timed run may have the same times, by another clock.
        let runs = timed_runs(self.segments_of(&window.tag)).into_iter();
        let own =
            runs.filter(|run| (run.whole.last, run.whole.until) == (window.last, window.until));
        let started =
            own.flat_map(|run| run.parts).filter(overlaps).filter(|segment| segment.from <= time);
        let (closed, open): (Vec<_>, Vec<_>) = started.partition(|segment| segment.until <= time);
        let last_closed = closed.iter().map(|segment| segment.last).fold(window.first, i64::max);
        KnownAt { least: last_closed.min(window.last), open }
    }
}

/// Waits until the store's last moment is of this lineage, which may be only seconds old. A user who
/// has named a history may mean any lineage.
///
/// # Errors
/// As for [`Catalog::check_lineage`].
pub async fn until_lineage_recorded(store: &Store, lineage: i64) -> Result<(), Error> {
    if store.history.is_some() {
        return Ok(());
    }
    let started = tokio::time::Instant::now();
    loop {
        let checked = Catalog::of(store).await?.check_lineage(lineage);
        if checked.is_ok() || started.elapsed() >= 2 * RECORDING_DELAY {
            return checked;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the store has a moment, which may be only seconds old.
///
/// # Errors
/// When no window has it, once a recorder on a busy machine would have stored it.
pub async fn until_recorded(store: &Store, moment: Moment, zone: &TimeZone) -> Result<(), Error> {
    let started = tokio::time::Instant::now();
    loop {
        let catalog = Catalog::of(store).await?;
        let windows = catalog.windows();
        // If the clock was set back, an older window may have the same time.
        let has_arrived = windows.last().is_some_and(|newest| newest.distance(moment) <= 0);
        let awaits_file = match moment {
            Moment::Latest => catalog.lost_end().is_some(),
            // A new snapshot is ahead of the segments for some seconds, which looks like a gap.
            Moment::Time(_) => windows.last().is_some_and(|newest| {
                catalog
                    .segments_of(&newest.tag)
                    .next_back()
                    .is_some_and(|last| last.last < newest.first)
            }),
            Moment::Revision(_) => false,
        };
        if has_arrived && !awaits_file || started.elapsed() >= 2 * RECORDING_DELAY {
            return find(&windows, moment, zone).map(drop);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
