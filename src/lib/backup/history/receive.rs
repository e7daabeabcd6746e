//! Receives the revisions of a watch, and groups them into segments.
//!
//! One segment is open at a time. After each interval, a linearizable read tells etcd's revision.
//! Once the watch has reached that revision, the segment is closed and queued for the upload,
//! unless an earlier one is still queued. A segment is also closed when it is full, or when the
//! clock steps. The watch ends if the queue overflows, or if the backlog is too large.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::Duration;

use etcd_operator_etcd::client::{CALL_TIMEOUT, Revision};
use etcd_operator_types::Timestamp;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::backlog::Backlog;
use super::segment::{Entry, Lease, Segment};
use super::source::{Changes, Source};
use super::stall::StallTimeout;
use super::state::State;
use super::timeline::is_step;
use crate::error::{Error, FailureReason};

const SEGMENT_BYTES: usize = 4 << 20;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The TTL of a lease that has ended within seconds of its use.
const SHORT_TTL: i64 = 60;
const CACHED_LEASES: usize = 10_000;

/// A segment that is not stored yet.
pub(super) struct Pending {
    pub(super) segment: Segment,
    pub(super) entries: Vec<Entry>,
    /// The memory of the entries.
    pub(super) bytes: usize,
}

/// The segment that receives the revisions.
pub(super) struct Open<'a> {
    pub(super) pending: Pending,
    pub(super) queue: mpsc::Sender<Pending>,
    pub(super) backlog: &'a Backlog,
    pub(super) stall_timeout: &'a StallTimeout,
    pub(super) clock: fn() -> Timestamp,
    /// etcd's revision when the watch was opened. The revisions up to this one already existed
    /// then, so they get the segment's current time, however long the catch-up takes.
    pub(super) opened_at: i64,
    /// The size in bytes at which a segment is closed early. A larger segment might exceed the
    /// disk's budget, and so would never be stored.
    pub(super) room: u64,
}

impl Pending {
    pub(super) fn new(segment: Segment) -> Self {
        Self { segment, entries: Vec::new(), bytes: 0 }
    }
}

pub(super) async fn next(changes: &mut Changes) -> Result<Revision, Error> {
    Ok(changes.next().await.ok_or_else(|| Error::Source("the watch has ended".into()))??)
}

impl Open<'_> {
    /// Receives revisions until the watch fails, and closes a segment after each `interval`.
    pub(super) async fn receive(
        &mut self,
        etcd: &dyn Source,
        changes: &mut Changes,
        state: &State,
        interval: Duration,
    ) -> Result<Infallible, Error> {
        let mut pause = Duration::ZERO;
        loop {
            // Silence means that nothing has changed only if a quorum confirms the revision.
            let mut confirm = std::pin::pin!(async move {
                sleep(pause).await;
                etcd.revision(CALL_TIMEOUT).await
            });
            let (_, current) = loop {
                tokio::select! {
                    biased;
                    confirmed = &mut confirm => break confirmed?,
                    revision = next(changes) => self.add(revision?)?,
                }
            };
            state.confirmed(current);
            while self.pending.segment.last < current {
                let Ok(revision) = timeout(self.stall_timeout.get(), next(changes)).await else {
                    self.stall_timeout.double();
                    return Err(Error::Source(format!("the watch of {} has stalled", etcd.url())));
                };
                self.add(revision?)?;
            }
            self.stall_timeout.reset();
            self.backlog.caught_up();
            self.advance()?;
            // Close the segment only if the queue is empty, so that a slow store gets fewer and
            // larger segments.
            if self.queue.capacity() == self.queue.max_capacity() {
                self.close()?;
            }
            pause = interval;
        }
    }

    fn add(&mut self, Revision { number, events }: Revision) -> Result<(), Error> {
        let last = self.pending.segment.last;
        // Before etcd 3.5.22 and 3.6.2, a watch can lose or repeat events.
        if number != last + 1 {
            return Err(Error::Source(format!(
                "the watch has sent revision {number} after {last}"
            )));
        }
        if number > self.opened_at {
            self.advance()?;
        }
        let Pending { segment, entries, bytes } = &mut self.pending;
        segment.last = number;
        let entry =
            Entry { revision: number, time: segment.until.as_millis(), events, leases: Vec::new() };
        let entry_bytes = entry.encoded_len() + size_of::<Entry>() + size_of_val(&*entry.events);
        *bytes += entry_bytes;
        entries.push(entry);
        self.backlog.received(entry_bytes);
        if self.backlog.skips_after(number) {
            self.backlog.give_up_at(number);
            return Err(Error::Source(format!(
                "the watch was cancelled at revision {number}, because it is so far behind that \
                 catching up would stall etcd's writes"
            )));
        }
        if *bytes < SEGMENT_BYTES && (*bytes as u64) < self.room {
            return Ok(());
        }
        self.close()
    }

    /// Extends the segment to the present. No segment spans a step of the clock.
    fn advance(&mut self) -> Result<(), Error> {
        let now = (self.clock)();
        let until = self.pending.segment.until;
        if is_step(until, now) {
            self.close()?;
            self.pending.segment.from = now;
            self.pending.segment.until = now;
        } else {
            self.pending.segment.until = now.max(until);
        }
        Ok(())
    }

    pub(super) fn close(&mut self) -> Result<(), Error> {
        let slow = |_| Error::Store {
            operation: "the watch was cancelled".into(),
            message: "the store is too slow".into(),
            reason: FailureReason::StoreUnavailable,
        };
        let slot = self.queue.try_reserve().map_err(slow)?;
        let segment = &self.pending.segment;
        let next = Segment { after: segment.last, from: segment.until, ..segment.clone() };
        slot.send(std::mem::replace(&mut self.pending, Pending::new(next)));
        Ok(())
    }
}

/// Adds the TTLs, which events lack, as far as etcd tells them quickly.
pub(super) async fn add_leases(
    etcd: &dyn Source,
    entries: &mut [Entry],
    ttls: &mut HashMap<i64, i64>,
) {
    if ttls.len() > CACHED_LEASES {
        ttls.clear();
    }
    let ids = Vec::from_iter(entries.iter().map(|entry| BTreeSet::from_iter(entry.lease_ids())));
    let new =
        BTreeSet::from_iter(ids.iter().flatten().copied().filter(|id| !ttls.contains_key(id)));
    let lookups =
        new.into_iter().map(|id| async move { (id, etcd.granted_ttl(id, LOOKUP_TIMEOUT).await) });
    let mut found = std::pin::pin!(
        futures::stream::iter(lookups).buffer_unordered(8).take_until(sleep(LOOKUP_TIMEOUT))
    );
    while let Some((id, ttl)) = found.next().await {
        ttls.extend(ttl.map(|ttl| (id, ttl.unwrap_or(SHORT_TTL))));
    }
    for (entry, ids) in entries.iter_mut().zip(ids) {
        entry
            .leases
            .extend(ids.into_iter().filter_map(|id| Some(Lease { id, ttl: *ttls.get(&id)? })));
    }
}
