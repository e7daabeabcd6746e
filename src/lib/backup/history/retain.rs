//! Decides which snapshots and segments to prune: first those that are older than the window (the
//! time for which moments must stay restorable), and then the oldest until the rest fits.
//!
//! The unit is a *part*: a snapshot and the segments up to the next snapshot. For example, with a
//! window of 24 hours and snapshots that are 31, 25 and 19 hours old, only the first part expires.
//! The second is still needed to restore the moment of 24 hours ago.
//!
//! There is no I/O here, and the current time is not read. An age is the time that segments have
//! recorded since, so neither an outage nor a wrong clock expires anything.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_operator_types::Timestamp;

use super::ambiguity::Protected;
use super::catalog::Catalog;
use super::segment::Segment;
use super::tag::{SeriesId, tag_of};
use super::timeline::{Run, reached, recorded_since, timed_runs};
use crate::manifest::Name;
use crate::store::Backup;

/// What a copy may keep.
pub(super) struct Limits<'a> {
    /// The tag that is being recorded.
    pub(super) tag: &'a str,
    /// The history of that tag.
    pub(super) history: SeriesId,
    pub(super) window: Duration,
    pub(super) bytes: u64,
    /// A segment of this size is about to be added.
    pub(super) incoming: u64,
    pub(super) segments: usize,
}

/// Objects that are removed together.
pub(super) struct Removal {
    pub(super) segments: Vec<Segment>,
    pub(super) snapshot: Option<Name>,
    pub(super) cause: Cause,
}

/// Why objects are removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// They have left the window.
    Expired,
    /// They are still in the window, and their space is needed.
    NoRoom,
}

/// A snapshot, and the segments between it and the next snapshot. The segments that precede a tag's
/// first snapshot form a part without a snapshot.
struct Part<'a> {
    /// The position of its history, from 1 for the oldest. It is 0 if that history has no snapshot.
    rank: usize,
    revision: i64,
    snapshot: Option<&'a Backup>,
    /// Whether the snapshot must stay.
    is_protected: bool,
    /// The segments that may be removed.
    segments: Vec<&'a Segment>,
    segment_bytes: u64,
}

impl Part<'_> {
    fn removable_snapshot(&self) -> Option<&Backup> {
        if self.is_protected { None } else { self.snapshot }
    }

    /// The space that its removal frees.
    fn bytes(&self) -> u64 {
        self.segment_bytes + self.removable_snapshot().map_or(0, |backup| backup.manifest.bytes)
    }

    fn removal(&self, cause: Cause) -> Removal {
        let segments = self.segments.iter().copied().cloned().collect();
        let snapshot = self.removable_snapshot().map(|backup| backup.name.clone());
        Removal { segments, snapshot, cause }
    }
}

/// What to remove, oldest first. The newest snapshot always stays, and so does what is needed to
/// choose among ambiguous histories.
pub(super) fn removals(own: &Catalog, limits: &Limits<'_>) -> Vec<Removal> {
    let ranks = ranks(own, limits);
    let protected = own.protected_beside(Some(&limits.history));
    let parts = parts(own, &ranks, &protected);
    let expiry = Expiry { own, limits, runs: runs_by_rank(own, &ranks) };
    let mut all = Vec::new();
    let mut kept = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        let next = parts.iter().skip(index + 1).find(|later| later.snapshot.is_some());
        if next.is_some_and(|next| expiry.has_expired(part, next)) {
            all.push(part.removal(Cause::Expired));
        } else {
            kept.push(part);
        }
    }
    let protected_bytes = own.bytes() - parts.iter().map(Part::bytes).sum::<u64>();
    all.extend(removals_for_room(&kept, protected_bytes, limits));
    all.retain(|removal| removal.snapshot.is_some() || !removal.segments.is_empty());
    all
}

/// Decides which parts have left the window.
struct Expiry<'a> {
    own: &'a Catalog,
    limits: &'a Limits<'a>,
    /// The timed runs of each history, by its rank.
    runs: BTreeMap<usize, Vec<Run<'a>>>,
}

impl Expiry<'_> {
    /// A part expires once a whole window has been recorded since the next snapshot.
    fn has_expired(&self, part: &Part<'_>, next: &Part<'_>) -> bool {
        let is_replaced = match part.snapshot {
            _ if next.rank == part.rank => true,
            Some(last) => self.is_predecessor(last),
            // Segments without a snapshot may belong to a damaged one, which can be copied back.
            None => !self.own.has_damaged,
        };
        is_replaced && self.age(next) >= self.limits.window
    }

    /// Whether a snapshot is of an earlier lineage or history of the cluster that is being recorded.
    /// The last snapshot of any other cluster may be all that is left of it.
    fn is_predecessor(&self, snapshot: &Backup) -> bool {
        let current = &self.limits.history.cluster;
        let other = snapshot.manifest.cluster_lineage();
        other == *current
            || other.cluster_uid == current.cluster_uid && other.lineage < current.lineage
    }

    /// The time that was recorded since a part's snapshot, in its history and in all later ones.
    fn age(&self, part: &Part<'_>) -> Duration {
        let taken = part.snapshot.map_or(Timestamp::EPOCH, reached);
        let in_own =
            self.runs.get(&part.rank).map(|runs| recorded_since(runs, part.revision, taken));
        let later = self.runs.range(part.rank + 1..);
        later.map(|(_, runs)| recorded_since(runs, 0, Timestamp::EPOCH)).chain(in_own).sum()
    }
}

/// Gives up the oldest parts until the rest fits.
fn removals_for_room(
    parts: &[&Part<'_>],
    protected_bytes: u64,
    limits: &Limits<'_>,
) -> Vec<Removal> {
    let mut bytes = protected_bytes + parts.iter().map(|part| part.bytes()).sum::<u64>();
    let mut count: usize = parts.iter().map(|part| part.segments.len()).sum();
    let newest = parts.iter().rposition(|part| part.snapshot.is_some()).unwrap_or(0);
    let mut all = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        if index < newest && (bytes + limits.incoming > limits.bytes || count > limits.segments) {
            all.push(part.removal(Cause::NoRoom));
            bytes -= part.bytes();
            count -= part.segments.len();
        } else if bytes > limits.bytes && !part.segments.is_empty() {
            // The newest part alone exceeds the limit, so remove its segments and keep its
            // snapshot. Otherwise there would never be room for the next snapshot.
            all.push(Removal { snapshot: None, ..part.removal(Cause::NoRoom) });
            bytes -= part.segment_bytes;
        }
    }
    all
}

/// The position of each tag's history, from 1. The one that is being recorded is the last.
fn ranks(own: &Catalog, limits: &Limits<'_>) -> BTreeMap<String, usize> {
    let mut earlier = own.series_ids();
    earlier.retain(|history| *history != limits.history);
    let rank = |wanted: &SeriesId| {
        1 + earlier.iter().position(|history| history == wanted).unwrap_or(earlier.len())
    };
    let manifests = own.backups.iter().map(|backup| &backup.manifest);
    let known = manifests.map(|manifest| (tag_of(manifest), rank(&SeriesId::of(manifest))));
    known.chain([(limits.tag.to_owned(), rank(&limits.history))]).collect()
}

fn runs_by_rank<'a>(
    own: &'a Catalog,
    ranks: &BTreeMap<String, usize>,
) -> BTreeMap<usize, Vec<Run<'a>>> {
    let mut all = BTreeMap::<usize, Vec<Run<'a>>>::new();
    for run in timed_runs(own.segments.keys()) {
        all.entry(ranks.get(&run.whole.tag).copied().unwrap_or(0)).or_default().push(run);
    }
    // A history has one tag for each set of encryption keys, and the runs came in the order of the
    // tags. Sort them by revision instead.
    all.values_mut().for_each(|runs| runs.sort_by_key(|run| run.whole.after));
    all
}

/// All parts, oldest first.
fn parts<'a>(
    own: &'a Catalog,
    ranks: &BTreeMap<String, usize>,
    protected: &Protected<'_>,
) -> Vec<Part<'a>> {
    let part = |tag: &str, revision: i64, snapshot: Option<&'a Backup>| {
        let rank = ranks.get(tag).copied().unwrap_or(0);
        let is_protected =
            snapshot.is_some_and(|backup| protected.snapshots.contains(&backup.name));
        Part { rank, revision, snapshot, is_protected, segments: Vec::new(), segment_bytes: 0 }
    };
    let start = |part: &Part<'_>| (part.revision, part.snapshot.map(reached));
    let mut by_tag = BTreeMap::<String, Vec<Part<'a>>>::new();
    for backup in &own.backups {
        let tag = tag_of(&backup.manifest);
        let part = part(&tag, backup.manifest.revision, Some(backup));
        by_tag.entry(tag).or_default().push(part);
    }
    by_tag.values_mut().for_each(|parts| parts.sort_by_key(start));
    let removable =
        own.segments.iter().filter(|(segment, _)| !protected.segments.contains(segment));
    for (segment, bytes) in removable {
        let parts = by_tag.entry(segment.tag.clone()).or_default();
        let started =
            parts.partition_point(|part| start(part) <= (segment.last, Some(segment.until)));
        if started == 0 {
            parts.insert(0, part(&segment.tag, segment.after, None));
        }
        if let Some(part) = parts.get_mut(started.saturating_sub(1)) {
            part.segments.push(segment);
            part.segment_bytes += bytes;
        }
    }
    let mut all = Vec::from_iter(by_tag.into_values().flatten());
    all.sort_by_key(|part| (part.rank, start(part)));
    all
}
