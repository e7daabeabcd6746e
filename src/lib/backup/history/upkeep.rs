//! What a recorder does beside the watch: it lists its store, prunes, and asks for snapshots.
//!
//! A round may be interrupted anywhere, because the next listing shows what is left.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::TryStreamExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::bundle;
use super::catalog::Catalog;
use super::listing::MOST_SEGMENTS;
use super::notice::Notice;
use super::recorder::{Recorded, Recorder};
use super::retain::{Cause, Limits, removals};
use super::segment::{self, Segment};
use super::tag::{family_in, family_of, history_in};
use crate::error::Error;
use crate::manifest::{Manifest, Name};
use crate::progress::Progress;
use crate::prune::{Owner, prune};
use crate::request::Request;
use crate::retention::Retention;
use crate::take::take;

const INTERVAL: Duration = Duration::from_secs(60);
/// The time between two rounds in a bucket, which charges for each listing.
const BUCKET_INTERVAL: Duration = Duration::from_secs(600);
/// Each request that a listing took delays the next listing by this time, if the sum exceeds
/// `BUCKET_INTERVAL`. That bounds the cost of a huge bucket.
const PER_REQUEST: Duration = Duration::from_secs(10);
/// A snapshot's file that no process has written to for so long was left by one that died.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

/// The last whole listing of a bucket.
struct Listed {
    /// The number of snapshots that the owner had announced before the snapshots were last listed.
    announced: u64,
    expires: Instant,
}

/// What an update of the catalog has done.
struct Updated {
    is_wholly_listed: bool,
    pruned: Result<(), Error>,
}

impl Recorder<'_> {
    /// Takes the snapshots that are needed, for an owner that has no other way to take them.
    pub async fn take_snapshots(&self) -> Infallible {
        loop {
            sleep(SHORTEST_INTERVAL).await;
            // Before the first watch, it is unknown whether etcd continues the stored history.
            if self.state.needs_snapshot()
                && self.state.history().is_some()
                && let Err(error) = self.take_snapshot().await
            {
                (self.notify)(Notice::Failed(&error));
                sleep(INTERVAL).await;
            }
        }
    }

    async fn take_snapshot(&self) -> Result<(), Error> {
        let now = (self.clock)();
        let progress = Progress::default();
        let id = format!("{}-{}", self.request.id, now.as_millis());
        let request = Request { id, history: self.state.history(), ..self.request.clone() };
        let etcd = self.member(request.cluster_id).await?.etcd;
        let space = self.state.snapshot_space();
        let taken = take(&*etcd, self.store, &space, &request, now, &progress).await?;
        drop(space);
        self.state.snapshot_taken();
        self.tell(Notice::BackedUp(&taken.name));
        // This removes only what was left unfinished long ago.
        let owner =
            Owner { backup: &request.backup, lineage: Some(&taken.manifest.cluster_lineage()) };
        prune(self.store, owner, Retention::default(), None, now).await.map(drop)
    }

    /// Runs a round whenever one is due.
    pub(super) async fn keep_up(&self, recorded: &Recorded) -> Infallible {
        let mut listed = None;
        let mut interval = Duration::ZERO;
        loop {
            let _ = timeout(interval, self.state.due.notified()).await;
            let failure = match (self.is_standby)() {
                true => {
                    listed = None;
                    self.state.stand_by();
                    None
                }
                false => self.round(recorded, &mut listed).await.err(),
            };
            let is_soon = self.state.is_on_disk() || failure.is_some();
            interval = if is_soon { INTERVAL } else { BUCKET_INTERVAL };
            if let Some(text) = self.state.upkeep_failed(failure.as_ref()) {
                (self.notify)(Notice::UpkeepFailed(&text));
            }
            sleep(SHORTEST_INTERVAL).await;
        }
    }

    /// Lists, prunes and merges once.
    async fn round(&self, recorded: &Recorded, listed: &mut Option<Listed>) -> Result<(), Error> {
        let Updated { is_wholly_listed, pruned } = self.update(recorded, listed, 0).await?;
        let mut result = pruned.and(self.merge(&recorded.tag()).await);
        if is_wholly_listed {
            self.store.remove_staged(segment::DIRECTORY, INTERVAL, |_| true);
            if !self.state.is_writing_snapshot() {
                self.store.remove_staged("", ABANDONED_AFTER, |name| Name::parse(name).is_some());
            }
            result = result.and(self.prune_bundles().await);
        }
        result
    }

    /// Lists the store, prunes it, and decides whether a snapshot is due.
    async fn update(
        &self,
        recorded: &Recorded,
        listed: &mut Option<Listed>,
        incoming: u64,
    ) -> Result<Updated, Error> {
        let announced = self.state.announced();
        let _turn = self.state.turn.lock().await;
        let is_wholly_listed = self.refresh(&recorded.family, announced, listed).await?;
        self.state.with_copy(|copy| notice_histories(recorded, &copy.catalog));
        let pruned = self.prune(recorded, incoming).await;
        let supersedes = &self.request.supersedes;
        self.state.assess(announced, &recorded.tag(), self.window, supersedes, (self.clock)())?;
        if let Some(text) = self.state.update_ambiguity(&recorded.series()) {
            (self.notify)(Notice::Ambiguous(&text));
        }
        Ok(Updated { is_wholly_listed, pruned })
    }

    async fn prune_bundles(&self) -> Result<(), Error> {
        let mut expired = std::pin::pin!(bundle::expired(self.store, (self.clock)()));
        while !self.state.refuses_deletions()
            && let Some(name) = expired.try_next().await?
        {
            self.attempt(self.store.delete(&name)).await;
        }
        Ok(())
    }

    /// Updates the catalog in memory. Returns whether the whole store was listed.
    async fn refresh(
        &self,
        own_family: &str,
        announced: u64,
        listed: &mut Option<Listed>,
    ) -> Result<bool, Error> {
        let Request { backup, cluster_uid, .. } = self.request;
        let is_on_disk = self.state.is_on_disk();
        // A bucket may be shared with a cluster of the same name, while a directory is not.
        let is_namesake = |manifest: &Manifest| {
            manifest.backup == *backup && (is_on_disk || manifest.cluster_uid == *cluster_uid)
        };
        let current = listed.as_mut().filter(|last| !is_on_disk && Instant::now() < last.expires);
        if current.as_ref().is_some_and(|last| last.announced == announced) {
            return Ok(false);
        }
        let listing = self.state.begin_listing();
        let mut own = Catalog::of_snapshots(self.store).await?;
        let all = BTreeSet::from_iter(own.backups.iter().map(|backup| family_of(&backup.manifest)));
        let manifests = own.backups.len();
        // A scheduled backup may have had the same name before. A snapshot stays the recorder's own
        // when the segments that have shown its kind are pruned.
        let mut recorded = self.state.with_copy(|copy| {
            let mut recorded = copy.catalog.recorded_objects(own.manifests());
            recorded.extend(copy.catalog.manifests().map(|manifest| manifest.object.clone()));
            recorded
        });
        let is_wholly_listed = current.is_none();
        if let Some(current) = current {
            current.announced = announced;
        } else {
            let namesakes = own.backups.iter().filter(|backup| is_namesake(&backup.manifest));
            let with_own_snapshot =
                BTreeSet::from_iter(namesakes.map(|backup| family_of(&backup.manifest)));
            let is_wanted = |tag: &str| {
                let family = family_in(tag);
                // In a directory, segments whose family (see `tag`) has no snapshot were left by an
                // earlier recorder. They are listed so that they get pruned.
                let is_left_over = is_on_disk && !all.contains(family);
                family == own_family || with_own_snapshot.contains(family) || is_left_over
            };
            let pages = own.add_segments(self.store, is_wanted).await?;
            recorded.extend(own.recorded_objects(own.manifests()));
            let cost = PER_REQUEST * u32::try_from(manifests + pages).unwrap_or(u32::MAX);
            *listed =
                Some(Listed { announced, expires: Instant::now() + cost.max(BUCKET_INTERVAL) });
        }
        own.set_aside_others(|other| is_namesake(other) && recorded.contains(&other.object));
        if is_wholly_listed {
            listing.end(own);
        } else {
            listing.end_with_snapshots(own);
        }
        Ok(is_wholly_listed)
    }

    /// Removes the oldest history, as far as that is needed to store a segment of this size.
    pub(super) async fn make_room(&self, recorded: &Recorded, bytes: u64) -> Result<(), Error> {
        if !self.state.is_on_disk()
            || self.state.is_listed() && self.state.room()?.fits_segment(bytes)
        {
            return Ok(());
        }
        // List the store again before pruning: a snapshot that has just been taken may allow the
        // oldest snapshot to be removed.
        let Updated { pruned, .. } = self.update(recorded, &mut None, bytes).await?;
        let room = self.state.room()?;
        match room.fits_segment(bytes) {
            true => Ok(()),
            false => pruned.and(Err(Error::NoSpace(room.refusal()))),
        }
    }

    async fn prune(&self, recorded: &Recorded, incoming: u64) -> Result<(), Error> {
        let room = self.state.room()?;
        let limits = Limits {
            tag: &recorded.tag(),
            history: recorded.series(),
            window: self.window,
            bytes: room.history,
            incoming: if room.is_writable(incoming) { incoming } else { 0 },
            // Stay below the number of segments that a listing holds, because the segments that it
            // leaves out would never be pruned.
            segments: if self.state.is_on_disk() { usize::MAX } else { MOST_SEGMENTS / 10 * 9 },
        };
        let all = self.state.with_copy(|copy| match &copy.catalog.unread {
            // Prune nothing while a manifest is unreadable. Its snapshot is not in the catalog, so
            // the segments that continue it would seem useless.
            Some(Error::Store { operation, message, reason }) => Err(Error::Store {
                operation: operation.clone(),
                message: format!("{message}; nothing is pruned until it is readable or removed"),
                reason: *reason,
            }),
            _ => Ok(removals(&copy.catalog, &limits)),
        })?;
        for removal in all {
            self.remove(&removal.segments, removal.snapshot.as_ref()).await;
            self.state.pruned(&removal);
            if removal.cause == Cause::NoRoom && !self.state.refuses_deletions() {
                self.tell(Notice::Shortened(removal.snapshot.as_ref()));
            }
        }
        Ok(())
    }

    /// Removes segments, and then a snapshot. After a deletion has failed, no other is tried before
    /// the next listing. An object that a bucket refuses to delete is still dropped from the
    /// catalog in memory, so that it costs neither memory nor further requests.
    pub(super) async fn remove(&self, segments: &[Segment], snapshot: Option<&Name>) {
        for segment in segments {
            if self.attempt(self.store.delete(&segment.name())).await {
                self.state.with_copy(|copy| copy.catalog.segments.remove(segment));
            }
        }
        // A segment's name has only a digest, so it takes a snapshot's manifest to tell which
        // backup the segment belongs to. While the store has segments that the listing left out,
        // the snapshot is therefore dropped only from the catalog, and stays in the store.
        let has_more = self.state.with_copy(|copy| copy.catalog.is_truncated);
        if let Some(name) = snapshot
            && (has_more || self.attempt(self.store.remove(name)).await)
        {
            self.state.with_copy(|copy| copy.catalog.backups.retain(|backup| backup.name != *name));
        }
    }

    /// Runs a deletion, unless an earlier one has failed. Returns whether to drop the object from
    /// the catalog. A file that remains on a disk is not dropped, because it uses the budget.
    async fn attempt(&self, deletion: impl Future<Output = Result<(), Error>>) -> bool {
        if !self.state.refuses_deletions() {
            match deletion.await {
                Ok(()) => return true,
                Err(error) => self.state.deletion_failed(&error),
            }
        }
        !self.state.is_on_disk()
    }
}

/// Tells the recorder of the histories in the catalog, which another writer may have begun.
fn notice_histories(recorded: &Recorded, own: &Catalog) {
    for manifest in
        own.manifests().filter(|manifest| manifest.cluster_lineage() == recorded.lineage)
    {
        recorded.notice(manifest.history);
    }
    if let Some(last) =
        own.segments.keys().rfind(|segment| family_in(&segment.tag) == recorded.family)
    {
        recorded.notice(history_in(&last.tag));
    }
}
