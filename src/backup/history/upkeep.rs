//! What a recorder does beside the watch: it asks for snapshots, prunes, and merges segments.
//!
//! Each round starts from a listing, so it may be interrupted anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use tokio::time::{sleep, timeout};

use super::bundle;
use super::catalog::{Catalog, reached, runs, timed_runs};
use super::record::{Notice, Recorder};
use super::segment::{self, Encoder, Segment, tag_of};
use crate::error::{Error, FailureReason, from_io};
use crate::progress::Progress;
use crate::prune::{Owner, prune};
use crate::retention::Retention;
use crate::store::Backup;
use crate::take::{Request, take};

const INTERVAL: Duration = Duration::from_secs(60);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);
/// The number of snapshots in a window, unless much is written.
pub const SNAPSHOTS: u32 = 4;
/// Segments are worth a new snapshot once they are as large as the last one, and have this size.
const LEAST_CHANGE: u64 = 64 << 20;
/// Segments are merged for each such period, once it has passed.
const PERIODS: [Duration; 2] = [Duration::from_secs(3600), Duration::from_secs(60)];
/// The most bytes of the segments that are merged into one, in memory.
const MERGED_BYTES: u64 = 8 << 20;
/// The window shrinks this much before the space runs out.
const HEADROOM_BYTES: u64 = 128 << 20;
/// An image pull, a restore or an undelete needs space for less than this time.
const SHORTAGE: Duration = Duration::from_secs(600);

impl Recorder<'_> {
    /// Takes the snapshots that are needed, for an owner that has no other way to take them.
    pub async fn take_snapshots(&self) -> Infallible {
        loop {
            sleep(SHORTEST_INTERVAL).await;
            if self.state.needs_snapshot()
                && let Err(error) = self.take_snapshot().await
            {
                (self.notify)(Notice::Failed(&error));
                sleep(INTERVAL).await;
            }
        }
    }

    async fn take_snapshot(&self) -> Result<(), Error> {
        let (now, progress) = ((self.clock)(), Progress::default());
        let id = format!("{}-{}", self.request.id, now.as_millis());
        let request = Request { id, ..self.request.clone() };
        let (etcd, ..) = self.source(request.cluster_id).await?;
        let taken = take(&etcd, self.store, self.budget, &request, now, &progress).await?;
        self.state.snapshot_taken();
        self.tell(Notice::BackedUp(&taken.name));
        // This removes only what was left unfinished long ago.
        let owner =
            Owner { backup: &request.backup, lineage: Some(&taken.manifest.cluster_lineage()) };
        prune(self.store, owner, Retention::default(), None, now).await.map(drop)
    }

    pub(super) async fn keep_up(&self, tag: &str) -> Infallible {
        loop {
            let _ = timeout(INTERVAL, self.state.due.notified()).await;
            let failure = self.round(tag).await.err();
            let text = failure.as_ref().map(Error::to_string).unwrap_or_default();
            if self.state.upkeep_failed(text) {
                failure.iter().for_each(|error| (self.notify)(Notice::Failed(error)));
            }
            sleep(SHORTEST_INTERVAL).await;
        }
    }

    async fn round(&self, tag: &str) -> Result<(), Error> {
        let (announced, now) = (self.state.announced(), (self.clock)());
        let mut own = self.own(tag).await?;
        let is_due = is_backup_due(&own, tag, self.window, self.state.unverified_at(), now);
        let last = own.backups.last().filter(|_| is_due);
        let room = last.map_or(0, |it| it.manifest.db_bytes) + HEADROOM_BYTES;
        // A store that refuses deletions is still recorded into.
        let pruned = self.prune(&mut own, room, now).await;
        self.state.listed(announced, &own, is_due);
        pruned.and(self.merge(&own, tag, now).await)
    }

    /// What this recorder and its predecessors have stored. A bucket may be shared with a cluster of
    /// the same name, while a directory is not.
    async fn own(&self, tag: &str) -> Result<Catalog, Error> {
        let (all, Request { backup, cluster_uid, .. }) =
            (Catalog::of(self.store).await?, self.request);
        let is_own = |it: &&Backup| {
            it.manifest.backup == *backup
                && (self.store.is_local() || it.manifest.cluster_uid == *cluster_uid)
        };
        let earlier = all.backups.iter().filter(is_own).map(|it| tag_of(&it.manifest));
        let tags = BTreeSet::from_iter(earlier.chain([tag.to_owned()]));
        Ok(all.with_tags(&tags))
    }

    /// Removes what has left the window, and then its oldest part until there is room for so many
    /// bytes. The newest snapshot of each lineage and the segments after it always stay.
    async fn prune(&self, own: &mut Catalog, room: u64, now: Timestamp) -> Result<(), Error> {
        // The segments of a snapshot that is not listed would seem to be useless.
        if let Some(Error::Store { operation, message, reason }) = own.unread.take() {
            let message = format!("{message}; nothing is pruned until it is readable or removed");
            return Err(Error::Store { operation, message, reason });
        }
        let missing = self.budget.check(room).err().map(|error| error.missing());
        let is_lasting = self.state.short_for(missing.is_some(), now) >= SHORTAGE;
        // If something else has filled the disk, giving up the window would not help.
        let may_shrink = is_lasting && missing.is_some_and(|bytes| bytes <= own.removable_bytes());
        for base in own.backups.clone() {
            let previous = own.before(&base).pop();
            let is_needed = previous.filter(|_| now.since(reached(&base)) < self.window);
            if is_needed.is_some() && (!may_shrink || self.budget.check(room).is_ok()) {
                continue;
            }
            self.remove_before(own, &base).await?;
            if let Some(previous) = is_needed {
                self.state.shortened(reached(&base) + self.window);
                self.tell(Notice::Shortened(&previous.name));
            }
        }
        let is_orphan = |it: &&Segment| {
            now.since(it.until) > self.window && own.backups_of(&it.tag).next().is_none()
        };
        for segment in own.segments.keys().filter(is_orphan) {
            self.store.delete(&segment.name()).await?;
        }
        self.store.remove_staged(segment::DIRECTORY, INTERVAL);
        bundle::prune(self.store, now).await
    }

    /// Removes what is needed only for the moments before a snapshot.
    async fn remove_before(&self, own: &mut Catalog, base: &Backup) -> Result<(), Error> {
        let earlier = own.before(base);
        let tags = BTreeSet::from_iter(earlier.iter().chain([base]).map(|it| tag_of(&it.manifest)));
        own.backups.retain(|it| !earlier.contains(it));
        let is_older = |it: &&Segment| {
            it.last <= base.manifest.revision && it.until < reached(base)
                || own.backups_of(&it.tag).next().is_none()
        };
        let segments = own.segments.keys().filter(|it| tags.contains(&it.tag)).filter(is_older);
        // The snapshots go last, because only they show whose the segments are.
        for segment in Vec::from_iter(segments.cloned()) {
            self.store.delete(&segment.name()).await?;
            own.segments.remove(&segment);
        }
        for snapshot in earlier {
            self.store.remove(&snapshot.name).await?;
        }
        Ok(())
    }

    async fn merge(&self, own: &Catalog, tag: &str, now: Timestamp) -> Result<(), Error> {
        let mut result = Ok(());
        let is_readable = |it: &&Segment| self.state.can_read(it);
        for (merged, parts) in merges(own, own.segments_of(tag).filter(is_readable), now) {
            match self.merge_one(merged, parts).await {
                // Another recorder has merged them.
                Err(Error::Store { reason: FailureReason::StoreMissing, .. }) | Ok(()) => {}
                // That segment stays as it is, and the others are still merged.
                Err(error @ Error::Damaged(_)) => result = Err(error),
                Err(error) => return Err(error),
            }
        }
        result
    }

    async fn merge_one(&self, merged: Segment, parts: Vec<&Segment>) -> Result<(), Error> {
        let (name, mut stored) = (merged.clone(), Vec::new());
        for &part in &parts {
            let bytes = self.store.get(&part.name()).await?;
            stored.push((part.clone(), self.cipher().own.decrypt_bytes(&part.name(), bytes)?));
        }
        let failed = |error: std::io::Error| from_io("cannot compress a segment", &error);
        let bytes = tokio::task::spawn_blocking(move || {
            let (mut encoder, mut last) = (Encoder::new(&name).map_err(failed)?, name.after);
            for (part, bytes) in stored {
                segment::read(&part, &*bytes, |entry| match entry.revision > last {
                    true => encoder.add(&entry).map(|()| last = entry.revision).map_err(failed),
                    false => Ok(()),
                })?;
            }
            encoder.finish().map_err(failed)
        });
        let bytes = bytes.await.map_err(|error| failed(std::io::Error::other(error)))??;
        self.put(&merged, bytes).await?;
        segment::verify(&merged, self.store.get(&merged.name()).await?, &self.cipher().own)?;
        for part in parts.into_iter().filter(|part| **part != merged) {
            self.store.delete(&part.name()).await?;
        }
        Ok(())
    }
}

impl Catalog {
    /// The earlier snapshots of the same lineage, whatever their keys.
    fn before(&self, base: &Backup) -> Vec<Backup> {
        let lineage = base.manifest.cluster_lineage();
        let earlier = self.backups.iter().filter(|it| it.name < base.name);
        earlier.filter(|it| it.manifest.cluster_lineage() == lineage).cloned().collect()
    }

    /// The size of all that precedes the newest snapshot of its lineage.
    fn removable_bytes(&self) -> u64 {
        let newest = |tag: &str| self.backups_of(tag).next_back();
        let is_older = |it: &&Backup| newest(&tag_of(&it.manifest)) != Some(*it);
        let snapshots = self.backups.iter().filter(is_older).map(|it| it.manifest.bytes);
        let is_before =
            |it: &Segment| newest(&it.tag).is_some_and(|base| it.last <= base.manifest.revision);
        snapshots
            .chain(self.segments.iter().filter(|(it, _)| is_before(it)).map(|(_, bytes)| *bytes))
            .sum()
    }
}

fn is_backup_due(
    catalog: &Catalog,
    tag: &str,
    window: Duration,
    unverified_at: Timestamp,
    now: Timestamp,
) -> bool {
    let Some((run, parts)) = runs(catalog.segments_of(tag), None).pop() else { return false };
    let Some(base) = catalog.backups_of(tag).rfind(|it| it.manifest.revision >= run.after) else {
        return true;
    };
    let later = parts.into_iter().filter(|it| it.after >= base.manifest.revision);
    let changed: u64 = later.filter_map(|it| catalog.segments.get(it)).sum();
    now.since(reached(base)) >= window / SNAPSHOTS
        || reached(base) < unverified_at
        || changed >= base.manifest.bytes.max(LEAST_CHANGE)
}

/// The segments to write, each with those that it replaces.
fn merges<'a>(
    catalog: &'a Catalog,
    segments: impl Iterator<Item = &'a Segment>,
    now: Timestamp,
) -> Vec<(Segment, Vec<&'a Segment>)> {
    let mut periods = BTreeMap::<_, Vec<(u64, Vec<&Segment>)>>::new();
    for segment in segments {
        let size = catalog.segments.get(segment).copied().unwrap_or_default();
        let passed = PERIODS.into_iter().find_map(|length| {
            let number = |time: Timestamp| time.as_millis() / 1000 / length.as_secs();
            Some((length, number(segment.until))).filter(|(_, own)| *own < number(now))
        });
        let Some(groups) = passed.map(|period| periods.entry(period).or_default()) else {
            continue;
        };
        match groups.last_mut().filter(|(bytes, _)| bytes + size <= MERGED_BYTES) {
            Some((bytes, group)) => {
                *bytes += size;
                group.push(segment);
            }
            None => groups.push((size, vec![segment])),
        }
    }
    let groups = periods.into_values().flatten().flat_map(|(_, group)| timed_runs(group));
    groups.filter(|(_, parts)| parts.len() > 1).collect()
}
