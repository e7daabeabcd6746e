//! Records every revision of a cluster.
//!
//! A watch that lags stalls etcd's writes. So the watch never waits for the store: it is cancelled
//! when the queue is full, and resumed from the last stored revision unless that is far behind.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use etcd_operator_etcd::client::{CALL_TIMEOUT, Changes, EtcdClient, Event, Revision};
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_types::{ClusterId, Timestamp};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::catalog::Catalog;
use super::segment::{self, Encoder, Entry, Lease, Segment};
use super::state::State;
use crate::encryption::{Cipher, check_recipients};
use crate::error::{Error, FailureReason, from_io};
use crate::manifest::{ClusterLineage, Name};
use crate::space::SpaceCheck;
use crate::store::Store;
use crate::take::Request;

/// A revision is stored within this time, which includes the lookups and the upload.
pub const RECORDING_DELAY: Duration = Duration::from_secs(10);
const SEGMENT_INTERVAL: Duration = Duration::from_secs(5);
const SEGMENT_BYTES: usize = 4 << 20;
/// The number of segments that may wait for the store.
const QUEUE: usize = 4;
/// From further behind, a new backup costs etcd less than a watch.
const LONGEST_CATCH_UP: i64 = 20_000;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// An open watch delays a member's shutdown, so it is closed once the member refuses new calls.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);
const RESTART_INTERVAL: Duration = Duration::from_secs(3);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The TTL of a lease that has ended within seconds of its use.
const SHORT_TTL: i64 = 60;
const CACHED_LEASES: usize = 10_000;

/// Creates new clients, so that each watch uses the current certificate.
pub type Connect<'a> = dyn Fn() -> BoxFuture<'a, Result<Vec<EtcdClient>, Error>> + Sync + 'a;

/// The continuous backup of one cluster into one store.
pub struct Recorder<'a> {
    /// Connects to the members that may be watched.
    pub connect: &'a Connect<'a>,
    /// Where the segments and the backups go.
    pub store: &'a Store,
    /// The space for segments. Without it, the recording stops.
    pub space: &'a dyn SpaceCheck,
    /// The space for snapshots, which may be less. If it is lacking for long, the window shrinks.
    pub budget: &'a dyn SpaceCheck,
    /// The cluster and the EtcdBackup, as its snapshots name them. Only those are pruned.
    pub request: &'a Request,
    /// How far back every moment stays restorable.
    pub window: Duration,
    /// The current time.
    pub clock: fn() -> Timestamp,
    /// What it has stored.
    pub state: &'a State,
    /// Is told what happens, but not of a failure that repeats.
    pub notify: &'a (dyn Fn(Notice<'_>) + Sync),
}

/// What a recorder does.
pub enum Notice<'a> {
    /// It watches the member with this URL, after this revision.
    Watching(&'a str, i64),
    /// The revisions after the first and up to the second are not recorded.
    Gap(i64, i64),
    /// It has stored a segment.
    Stored(&'a Segment),
    /// It has taken a snapshot.
    BackedUp(&'a Name),
    /// It has removed this snapshot to free space, so the window is shorter.
    Shortened(&'a Name),
    /// Something has failed, and will be retried.
    Failed(&'a Error),
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watching(url, after) => write!(f, "watching {url} after revision {after}"),
            Self::Gap(after, last) => {
                write!(f, "revisions {} to {last} are not recorded", after + 1)
            }
            Self::Stored(segment) => write!(f, "stored {}", segment.name()),
            Self::BackedUp(name) => write!(f, "took the snapshot {}", name.data()),
            Self::Shortened(name) => {
                write!(f, "removed {} to free space, so the window is shorter", name.data())
            }
            Self::Failed(error) => write!(f, "{error}; retrying"),
        }
    }
}

/// The newest stored revision.
#[derive(Clone, Default)]
struct End {
    revision: i64,
    time: Timestamp,
    /// Its events, if it was recorded and not just reached.
    events: Option<Vec<Event>>,
}

/// A segment that is not stored yet.
struct Pending {
    segment: Segment,
    entries: Vec<Entry>,
    bytes: usize,
}

/// Why a watch has ended.
enum Stop {
    Failed(Error),
    /// etcd's history is not the stored one at this revision.
    Diverged(i64),
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl Recorder<'_> {
    /// Like [`Self::run`], but starts again after any failure.
    pub async fn run_forever(&self) -> Infallible {
        loop {
            let Err(error) = self.run().await;
            self.tell(Notice::Failed(&error));
            sleep(RESTART_INTERVAL).await;
        }
    }

    pub(super) fn tell(&self, notice: Notice<'_>) {
        if self.state.note(&notice) {
            (self.notify)(notice);
        }
    }

    /// Records until the future is dropped. The owner takes the snapshots that the state asks for.
    ///
    /// # Errors
    /// When no member responds or the store cannot be read at the start, or when the store has
    /// another history of this cluster. Other failures are retried.
    pub async fn run(&self) -> Result<Infallible, Error> {
        check_recipients(&self.request.recipients)?;
        let (_, cluster, _) = self.source(self.request.cluster_id).await?;
        let tag = segment::tag(
            &self.request.backup,
            &ClusterLineage {
                cluster_uid: self.request.cluster_uid.clone(),
                cluster_id: cluster.to_string(),
                lineage: self.request.lineage.max(1),
            },
            &self.request.recipients,
        );
        let mut end = self.stored_end(&tag).await?;
        let record = async {
            let mut pause = RETRY_INTERVAL;
            loop {
                let before = end.time;
                let error = match self.watch(cluster, &tag, &mut end).await {
                    Stop::Failed(error) => error,
                    Stop::Diverged(revision) => return revision,
                };
                self.tell(Notice::Failed(&error));
                // While the store fails, each attempt makes etcd send the same revisions again.
                let is_repeated =
                    end.time == before && error.reason() != FailureReason::SourceUnavailable;
                pause = if is_repeated { LONGEST_RETRY.min(pause * 2) } else { RETRY_INTERVAL };
                sleep(pause).await;
            }
        };
        tokio::select! {
            revision = record => Err(Error::Source(format!(
                "etcd does not have the revision {revision} that was recorded here, so it was \
                 restored or replaced; record it in another location"
            ))),
            never = self.keep_up(&tag) => Ok(never),
        }
    }

    /// A member that is part of a quorum, if possible a follower, with its cluster and revision.
    pub(super) async fn source(
        &self,
        cluster: Option<ClusterId>,
    ) -> Result<(EtcdClient, ClusterId, i64), Error> {
        let probes = (self.connect)().await?.into_iter().map(|etcd| async move {
            let (status, (id, revision)) =
                tokio::try_join!(etcd.status(PROBE_TIMEOUT), etcd.revision(PROBE_TIMEOUT))?;
            if cluster.is_some_and(|wanted| wanted != id) {
                return Err(Error::Source(format!("{} belongs to cluster {id}", etcd.endpoint())));
            }
            if !status.corrupt_members().is_empty() {
                return Err(Error::Corrupt("etcd has raised the alarm CORRUPT".into()));
            }
            Ok((status.leader == Some(status.member_id), (etcd, id, revision)))
        });
        let all = join_all(probes).await.into_iter();
        let best = all.min_by_key(|found| found.as_ref().map_or(2, |(leads, _)| u8::from(*leads)));
        Ok(best.ok_or_else(|| Error::Source("there is no member".into()))??.1)
    }

    async fn stored_end(&self, tag: &str) -> Result<End, Error> {
        let catalog = Catalog::of(self.store).await?;
        let time = catalog.segments_of(tag).map(|it| it.until).max().unwrap_or_default();
        let newest = catalog.segments_of(tag).max_by_key(|it| (it.last, it.last - it.after));
        let Some(newest) = newest else {
            // The segments before a new snapshot are pruned.
            let revision = catalog.backups_of(tag).next_back().map_or(0, |it| it.manifest.revision);
            return Ok(End { revision, ..End::default() });
        };
        let mut events = None;
        if !self.state.can_read(newest) {
            self.state.resumed_unverified((self.clock)());
            return Ok(End { revision: newest.last, time, events });
        }
        let stored = self.store.get(&newest.name()).await?;
        let read = self.cipher().own.decrypt_bytes(&newest.name(), stored).and_then(|plain| {
            segment::read(newest, &*plain, |entry| {
                events = Some(entry.events);
                Ok(())
            })
        });
        if let Err(error) = read {
            self.tell(Notice::Failed(&error));
            return Ok(End { time, ..End::default() });
        }
        Ok(End { revision: newest.last, time, events })
    }

    /// Records from one member until something fails.
    async fn watch(&self, cluster: ClusterId, tag: &str, end: &mut End) -> Stop {
        let (etcd, mut changes, after) = match self.resume(cluster, end).await {
            Ok(resumed) => resumed,
            Err(stop) => return stop,
        };
        let etcd = &etcd;
        self.tell(Notice::Watching(etcd.endpoint(), after));
        let from = (self.clock)().max(end.time);
        let (tag, is_encrypted) = (tag.to_owned(), !self.request.recipients.is_empty());
        let segment = Segment { tag, after, last: after, from, until: from, is_encrypted };
        let (queue, mut queued) = mpsc::channel(QUEUE);
        let receive = async move {
            let mut open = Open {
                pending: Pending { segment, entries: Vec::new(), bytes: 0 },
                queue,
                clock: self.clock,
            };
            let Err(error) = tokio::select! {
                ended = open.receive(etcd, &mut changes) => ended,
                ended = probe(etcd) => ended,
            };
            // The watch is closed before the queue has been stored.
            drop(changes);
            // This may be the last that is heard of the cluster.
            if !open.pending.entries.is_empty() {
                let _ = open.close();
            }
            error
        };
        let upload = async {
            let (mut ttls, mut is_first) = (HashMap::new(), true);
            while let Some(mut pending) = queued.recv().await {
                add_leases(etcd, &mut pending.entries, &mut ttls).await;
                let stored = self.upload(pending, end).await;
                // A snapshot may be needed, or space.
                if std::mem::take(&mut is_first) || stored.is_err() {
                    self.state.due.notify_one();
                }
                stored?;
            }
            Ok::<(), Error>(())
        };
        match tokio::try_join!(async { Ok(receive.await) }, upload) {
            Ok((error, ())) | Err(error) => Stop::Failed(error),
        }
    }

    /// Opens a watch, and returns the revision after which it starts.
    async fn resume(
        &self,
        cluster: ClusterId,
        end: &End,
    ) -> Result<(EtcdClient, Changes, i64), Stop> {
        if let Err(error) = self.space.check(0) {
            self.state.due.notify_one();
            return Err(Error::NoSpace(error).into());
        }
        let (etcd, _, current) = self.source(Some(cluster)).await?;
        if current < end.revision {
            return Err(Stop::Diverged(end.revision));
        }
        if end.revision > 0 && current - end.revision <= LONGEST_CATCH_UP {
            // The last stored revision is read again. That shows whether it still exists, and is the same.
            let mut changes = etcd.changes(end.revision).await?;
            // Revision 1 has no event.
            if end.revision == 1 {
                return Ok((etcd, changes, 1));
            }
            match timeout(CALL_TIMEOUT, changes.next()).await {
                Ok(Ok(first)) if first.number == end.revision => {
                    return match end.events.as_ref().is_none_or(|it| *it == first.events) {
                        true => Ok((etcd, changes, end.revision)),
                        false => Err(Stop::Diverged(end.revision)),
                    };
                }
                Ok(Err(error)) if error.kind() != ErrorKind::Compacted => return Err(error.into()),
                // A compaction at that very revision may have removed its deletions.
                Ok(Ok(_) | Err(_)) | Err(_) => {}
            }
        }
        if end.revision > 0 && current > end.revision {
            self.tell(Notice::Gap(end.revision, current));
        }
        let changes = etcd.changes(current + 1).await?;
        Ok((etcd, changes, current))
    }

    pub(super) fn cipher(&self) -> &Cipher {
        self.state.cipher.get_or_init(|| Cipher::new(&self.request.recipients))
    }

    pub(super) async fn put(&self, segment: &Segment, compressed: Vec<u8>) -> Result<(), Error> {
        let bytes = self.cipher().encrypt_bytes(compressed)?;
        self.space.check(bytes.len() as u64).map_err(Error::NoSpace)?;
        self.state.wrote(segment);
        self.store.put(&segment.name(), bytes).await
    }

    async fn upload(
        &self,
        Pending { segment, entries, .. }: Pending,
        end: &mut End,
    ) -> Result<(), Error> {
        let name = segment.clone();
        let encoded = tokio::task::spawn_blocking(move || {
            let mut encoder = Encoder::new(&name)?;
            entries.iter().try_for_each(|entry| encoder.add(entry))?;
            Ok((encoder.finish()?, entries.into_iter().next_back().map(|entry| entry.events)))
        });
        let encoded = encoded.await.map_err(std::io::Error::other).flatten();
        let (bytes, events) =
            encoded.map_err(|error| from_io("cannot compress a segment", &error))?;
        self.put(&segment, bytes).await?;
        let events = events.or(end.events.take().filter(|_| end.revision == segment.last));
        *end = End { revision: segment.last, time: segment.until, events };
        self.tell(Notice::Stored(&segment));
        Ok(())
    }
}

async fn probe(etcd: &EtcdClient) -> Result<Infallible, Error> {
    loop {
        sleep(PROBE_INTERVAL).await;
        etcd.status(CALL_TIMEOUT).await?;
    }
}

/// The segment that receives the revisions.
struct Open {
    pending: Pending,
    queue: mpsc::Sender<Pending>,
    clock: fn() -> Timestamp,
}

impl Open {
    async fn receive(
        &mut self,
        etcd: &EtcdClient,
        changes: &mut Changes,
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
                    revision = changes.next() => self.add(revision?)?,
                    confirmed = &mut confirm => break confirmed?,
                }
            };
            while self.pending.segment.last < current {
                let silent =
                    |_| Error::Source(format!("the watch of {} has stalled", etcd.endpoint()));
                self.add(timeout(CALL_TIMEOUT, changes.next()).await.map_err(silent)??)?;
            }
            self.close()?;
            pause = SEGMENT_INTERVAL;
        }
    }

    fn add(&mut self, Revision { number, events }: Revision) -> Result<(), Error> {
        let Pending { segment, entries, bytes } = &mut self.pending;
        // Before etcd 3.5.22 and 3.6.2, a watch can lose or repeat events.
        if number != segment.last + 1 {
            let last = segment.last;
            return Err(Error::Source(format!(
                "the watch has sent revision {number} after {last}"
            )));
        }
        (segment.last, segment.until) = (number, (self.clock)().max(segment.until));
        let entry =
            Entry { revision: number, time: segment.until.as_millis(), events, leases: Vec::new() };
        *bytes += entry.encoded_len() + size_of::<Entry>() + size_of_val(&*entry.events);
        entries.push(entry);
        if *bytes < SEGMENT_BYTES {
            return Ok(());
        }
        self.close()
    }

    fn close(&mut self) -> Result<(), Error> {
        let slow = |_| Error::Store {
            operation: "the watch was cancelled".into(),
            message: "the store is too slow".into(),
            reason: FailureReason::StoreUnavailable,
        };
        let slot = self.queue.try_reserve().map_err(slow)?;
        let segment = &mut self.pending.segment;
        segment.until = (self.clock)().max(segment.until);
        let next = Segment { after: segment.last, from: segment.until, ..segment.clone() };
        slot.send(std::mem::replace(
            &mut self.pending,
            Pending { segment: next, entries: Vec::new(), bytes: 0 },
        ));
        Ok(())
    }
}

/// Adds the TTLs, which events lack, as far as etcd tells them quickly.
async fn add_leases(etcd: &EtcdClient, entries: &mut [Entry], ttls: &mut HashMap<i64, i64>) {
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
