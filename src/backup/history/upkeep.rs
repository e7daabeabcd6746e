//! What a recorder does beside the watch: it takes backups, prunes, and merges segments.
//!
//! Each round starts from a listing, so it may be interrupted anywhere.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use etcd_operator_types::{ClusterId, Timestamp};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::catalog::{Catalog, reached, runs, timed_runs};
use super::record::{Notice, Recorder};
use super::segment::{self, Encoder, Segment};
use crate::error::{Error, FailureReason, from_io};
use crate::manifest::Name;
use crate::progress::Progress;
use crate::store::Backup;
use crate::take::{Request, take};

const INTERVAL: Duration = Duration::from_secs(60);
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);
/// The number of backups in a window, unless much is written.
const BACKUPS: u32 = 4;
/// Segments are worth a new backup once they are as large as the last one, and have this size.
const LEAST_CHANGE: u64 = 64 << 20;
/// Segments are merged for each such period, once it has passed.
const PERIODS: [Duration; 2] = [Duration::from_secs(3600), Duration::from_secs(60)];
/// The most bytes of the segments that are merged into one, in memory.
const MERGED_BYTES: u64 = 8 << 20;

impl Recorder<'_> {
    pub(super) async fn keep_up(&self, cluster: ClusterId, tag: &str, due: &Notify) -> Infallible {
        loop {
            let _ = timeout(INTERVAL, due.notified()).await;
            // Each is tried even if another fails.
            for result in
                [self.back_up(cluster, tag).await, self.prune(tag).await, self.merge(tag).await]
            {
                result.unwrap_or_else(|error| (self.notify)(Notice::Failed(&error)));
            }
            sleep(SHORTEST_INTERVAL).await;
        }
    }

    async fn back_up(&self, cluster: ClusterId, tag: &str) -> Result<(), Error> {
        let (catalog, now) = (Catalog::of(self.store).await?, (self.clock)());
        if !is_backup_due(&catalog, tag, self.window, now) {
            return self.shorten(&catalog, tag, MERGED_BYTES).await;
        }
        let size = catalog.backups_of(tag).next_back().map_or(0, |it| it.manifest.db_bytes);
        self.shorten(&catalog, tag, size).await?;
        let id = format!("{}-{}", self.request.id, now.as_millis());
        let request = Request { id, cluster_id: Some(cluster), ..self.request.clone() };
        let (etcd, ..) = self.source(Some(cluster)).await?;
        let backup =
            take(etcd, self.store, self.space, &request, (self.clock)(), &Progress::default())
                .await?;
        (self.notify)(Notice::BackedUp(&backup.name));
        Ok(())
    }

    /// Gives up the oldest part of the window until there is room for so many bytes. The newest
    /// backup and what follows it always stay.
    async fn shorten(&self, catalog: &Catalog, tag: &str, bytes: u64) -> Result<(), Error> {
        let all = Vec::from_iter(catalog.backups_of(tag));
        for (oldest, next) in all.iter().zip(all.iter().skip(1)) {
            if self.space.check(bytes).is_ok() {
                break;
            }
            self.remove_before(catalog, tag, next).await?;
            if self.owns(&oldest.name) {
                (self.notify)(Notice::Shortened(&oldest.name));
            }
        }
        Ok(())
    }

    async fn prune(&self, tag: &str) -> Result<(), Error> {
        let (catalog, now) = (Catalog::of(self.store).await?, (self.clock)());
        if let Some(base) =
            catalog.backups_of(tag).rfind(|it| now.since(reached(it)) >= self.window)
        {
            self.remove_before(&catalog, tag, base).await?;
        }
        let is_abandoned = |name: &Name| {
            let age = now.since(Timestamp::from_seconds(name.taken.as_second()));
            self.owns(name) && age > self.request.timeout
        };
        for name in self.store.list().await?.unfinished.iter().filter(|it| is_abandoned(it)) {
            self.store.remove(name).await?;
        }
        for (file, _) in self.store.staged()?.iter().filter(|(_, name)| is_abandoned(name)) {
            std::fs::remove_file(file).map_err(|error| from_io("cannot remove a file", &error))?;
        }
        Ok(())
    }

    fn owns(&self, name: &Name) -> bool {
        name.id.strip_prefix(&self.request.id).is_some_and(|rest| rest.starts_with('-'))
    }

    /// Removes what is needed only for the moments before a backup.
    async fn remove_before(
        &self,
        catalog: &Catalog,
        tag: &str,
        base: &Backup,
    ) -> Result<(), Error> {
        for backup in
            catalog.backups_of(tag).filter(|it| it.name < base.name && self.owns(&it.name))
        {
            self.store.remove(&backup.name).await?;
        }
        let is_older =
            |it: &&Segment| it.last <= base.manifest.revision && it.until < reached(base);
        for segment in catalog.segments_of(tag).filter(is_older) {
            self.store.delete(&segment.name()).await?;
        }
        Ok(())
    }

    async fn merge(&self, tag: &str) -> Result<(), Error> {
        let (catalog, mut result) = (Catalog::of(self.store).await?, Ok(()));
        for (merged, parts) in merges(&catalog, tag, (self.clock)()) {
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
            stored.push((part.clone(), self.store.get(&part.name()).await?));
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
        self.space.check(bytes.len() as u64).map_err(Error::NoSpace)?;
        self.store.put(&merged.name(), bytes).await?;
        segment::verify(&merged, &self.store.get(&merged.name()).await?)?;
        for part in parts.into_iter().filter(|part| **part != merged) {
            self.store.delete(&part.name()).await?;
        }
        Ok(())
    }
}

fn is_backup_due(catalog: &Catalog, tag: &str, window: Duration, now: Timestamp) -> bool {
    let Some((run, parts)) = runs(catalog.segments_of(tag), None).pop() else { return false };
    let Some(base) = catalog.backups_of(tag).rfind(|it| it.manifest.revision >= run.after) else {
        return true;
    };
    let later = parts.into_iter().filter(|it| it.after >= base.manifest.revision);
    let changed: u64 = later.filter_map(|it| catalog.segments.get(it)).sum();
    now.since(reached(base)) >= window / BACKUPS || changed >= base.manifest.bytes.max(LEAST_CHANGE)
}

/// The segments to write, each with those that it replaces.
fn merges<'a>(
    catalog: &'a Catalog,
    tag: &'a str,
    now: Timestamp,
) -> Vec<(Segment, Vec<&'a Segment>)> {
    let mut periods = BTreeMap::<_, Vec<(u64, Vec<&Segment>)>>::new();
    for segment in catalog.segments_of(tag) {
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
