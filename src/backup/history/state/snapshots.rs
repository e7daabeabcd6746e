//! When a copy needs a snapshot, and how much room that gets.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use tokio::time::Instant;

use super::State;
use crate::error::Error;
use crate::history::budget::Usage;
use crate::history::catalog::Catalog;
use crate::history::report::Summary;
use crate::history::timeline::{LONGEST_PAUSE, reached, runs};
use crate::manifest::Name;
use crate::space::{SpaceCheck, SpaceError};

/// The number of snapshots in a window, unless much is written.
pub const SNAPSHOTS: u32 = 4;
/// Until a snapshot shows better, a database is expected to shrink to one part in so many.
const COMPRESSION: u64 = 4;

#[derive(Default)]
pub(super) struct Snapshots {
    pub(super) is_needed: bool,
    /// Whether no snapshot leads to the newest segments.
    pub(super) lacks_base: bool,
    /// The number of snapshots that the owner has announced.
    announced: u64,
    /// The snapshots of the last listing.
    listed: Option<BTreeSet<Name>>,
    /// When a listing last showed a new one.
    appeared: Option<Instant>,
    /// etcd may have been restored by hand after these, so they are no base.
    unverified: BTreeSet<Name>,
    /// The next is due after so many more bytes of changes.
    changes_left: u64,
    database: u64,
    /// The size at which the last attempt ran out of room, and that of the database then.
    exceeded: Option<(u64, u64)>,
    writers: usize,
    /// The bytes of a snapshot that no listing has shown yet.
    written: u64,
}

/// The room of a snapshot that is being written.
pub struct SnapshotSpace<'a>(&'a State);

impl Snapshots {
    pub(super) fn usage(&self, own: &Catalog) -> Usage {
        let scaled = |(bytes, database): (u64, u64)| {
            let bytes = u128::from(bytes) * u128::from(self.database) / u128::from(database.max(1));
            u64::try_from(bytes).unwrap_or(u64::MAX).min(self.database)
        };
        let last = own.backups.last().map(|it| (it.manifest.bytes, it.manifest.db_bytes));
        let expected = last.map_or(self.database / COMPRESSION, scaled);
        let expected = expected.max(self.exceeded.map_or(0, scaled));
        // The margin also makes each attempt ask for more than the one that failed.
        let snapshot = expected + expected / 8;
        let (newest, database) = (last.unwrap_or_default().0, self.database);
        Usage { stored: own.bytes(), writing: self.written, snapshot, newest, database }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writers > 0
    }

    pub(super) fn listed(&mut self, own: &Catalog, is_complete: bool) {
        let names = BTreeSet::from_iter(own.backups.iter().map(|it| it.name.clone()));
        if self.listed.as_ref().is_some_and(|last| !names.is_subset(last)) {
            (self.appeared, self.exceeded, self.written) = (Some(Instant::now()), None, 0);
        }
        if is_complete && !self.is_writing() {
            self.written = 0;
        }
        self.listed = Some(names);
    }

    /// Returns whether these bytes have made a snapshot due.
    pub(super) fn count_changes(&mut self, bytes: u64) -> bool {
        let before = self.changes_left;
        self.changes_left = before.saturating_sub(bytes);
        before > 0 && self.changes_left == 0
    }

    /// `changes` is the size of the changes that are worth a snapshot.
    fn is_due(
        &mut self,
        own: &Catalog,
        tag: &str,
        interval: Duration,
        changes: u64,
        now: Timestamp,
    ) -> bool {
        let run = runs(own.segments_of(tag)).pop();
        let first = run.as_ref().map_or(0, |run| run.whole.after);
        let bases = Vec::from_iter(own.backups_of(tag).filter(|it| it.manifest.revision >= first));
        let newest = bases.iter().map(|it| it.manifest.revision).max();
        self.lacks_base = run.is_some() && newest.is_none();
        // A snapshot from before the first segment would leave a gap.
        let Some(newest) = newest else { return self.lacks_base };
        let later = run.into_iter().flat_map(|run| run.parts).filter(|it| it.last > newest);
        let changed: u64 = later.filter_map(|it| own.segments.get(it)).sum();
        self.changes_left = changes.saturating_sub(changed);
        let mut times =
            bases.iter().filter(|it| it.manifest.revision == newest).map(|it| reached(it));
        let is_recent = match self.appeared {
            Some(appeared) => appeared.elapsed() < interval,
            // A wrong clock causes at most one snapshot too many, because the next one appears.
            None => {
                times.any(|time| time.since(now) <= LONGEST_PAUSE && now.since(time) < interval)
            }
        };
        let is_verified = bases.iter().any(|it| !self.unverified.contains(&it.name));
        !is_recent || !is_verified || changed > 0 && self.changes_left == 0
    }
}

impl State {
    /// Whether the owner should take a snapshot.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.known().snapshots.is_needed
    }

    /// The room for a snapshot, which the recorder has kept free. Drop it once that is stored.
    #[must_use]
    pub fn snapshot_space(&self) -> SnapshotSpace<'_> {
        self.known().snapshots.writers += 1;
        SnapshotSpace(self)
    }

    pub(in crate::history) fn is_writing_snapshot(&self) -> bool {
        self.known().snapshots.is_writing()
    }

    /// Announces that the store has a new snapshot.
    pub fn snapshot_taken(&self) {
        let snapshots = &mut self.known().snapshots;
        (snapshots.is_needed, snapshots.announced) = (false, snapshots.announced + 1);
        self.due.notify_one();
    }

    pub(in crate::history) fn announced(&self) -> u64 {
        self.known().snapshots.announced
    }

    pub(in crate::history) fn set_database(&self, bytes: i64) {
        self.known().snapshots.database = bytes.unsigned_abs();
    }

    /// The recorder has resumed after a segment that it could not compare with etcd's history.
    pub(in crate::history) fn resumed_unverified(&self, snapshots: BTreeSet<Name>) {
        self.known().snapshots.unverified = snapshots;
    }

    /// Updates what is reported, unless the catalog is older than the last announced snapshot.
    pub(in crate::history) fn assess(
        &self,
        announced: u64,
        tag: &str,
        window: Duration,
        now: Timestamp,
    ) -> Result<(), Error> {
        let room = self.room()?;
        let known = &mut *self.known();
        if known.snapshots.announced == announced {
            let (interval, changes) = (window / SNAPSHOTS, room.changes_per_snapshot());
            known.copy.intact(|own| {
                let is_due = known.snapshots.is_due(own, tag, interval, changes, now);
                known.snapshots.is_needed = is_due && room.fits_snapshot();
                known.summary = Some(Summary::of_growing(own));
            });
        }
        Ok(())
    }
}

impl SpaceCheck for SnapshotSpace<'_> {
    /// The size of the database says little about that of its compressed snapshot.
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        let room = self.0.room().map_err(SpaceError::other)?;
        if room.fits_briefly(0) { Ok(()) } else { Err(room.refusal()) }
    }

    fn check_size(&self, bytes: u64) -> Result<(), SpaceError> {
        let known = &mut *self.0.known();
        if let Some(room) = known.room.filter(|room| !room.fits_snapshot_of(bytes)) {
            known.snapshots.exceeded = Some((bytes, known.snapshots.database));
            return Err(room.refusal());
        }
        known.snapshots.written = bytes;
        Ok(())
    }
}

impl Drop for SnapshotSpace<'_> {
    fn drop(&mut self) {
        self.0.known().snapshots.writers -= 1;
        self.0.due.notify_one();
    }
}
