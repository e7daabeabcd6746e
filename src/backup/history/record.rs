//! Records every revision of a cluster.
//!
//! A watch that lags stalls etcd's writes. So the watch never waits for the store: it is cancelled
//! when the queue is full, and resumed from the last stored revision unless that is far behind.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_etcd::client::CALL_TIMEOUT;
use etcd_operator_etcd::error::ErrorKind;
use etcd_operator_types::{ClusterId, Timestamp};
use futures::future::{BoxFuture, join_all};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::catalog::Catalog;
use super::listing::{offset, visit_from};
use super::receive::{Open, Pending, next};
use super::segment::{self, Segment};
use super::source::{Changes, Source};
use super::state::State;
use super::timeline::is_step;
use super::upload::End;
use crate::encryption::{Cipher, check_recipients};
use crate::error::{Error, FailureReason};
use crate::manifest::{ClusterLineage, Name};
use crate::store::Store;
use crate::take::Request;

/// A revision is stored within this time, which includes the lookups and the upload.
pub const RECORDING_DELAY: Duration = Duration::from_secs(10);
const SEGMENT_INTERVAL: Duration = Duration::from_secs(5);
/// A bucket charges for each object.
const BUCKET_SEGMENT_INTERVAL: Duration = Duration::from_secs(8);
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

/// Creates new clients, so that each watch uses the current certificate.
pub type Connect<'a> = dyn Fn() -> BoxFuture<'a, Result<Vec<Arc<dyn Source>>, Error>> + Sync + 'a;

/// The continuous backup of one cluster into one store.
pub struct Recorder<'a> {
    /// Connects to the members that may be watched.
    pub connect: &'a Connect<'a>,
    /// Where the segments and the backups go.
    pub store: &'a Store,
    /// Whether another recorder is responsible for the same store at the moment.
    pub is_standby: &'a (dyn Fn() -> bool + Sync),
    /// The cluster and the EtcdBackup, as its snapshots name them. Only those are pruned.
    pub request: &'a Request,
    /// How far back every moment stays restorable.
    pub window: Duration,
    /// The current time.
    pub clock: fn() -> Timestamp,
    /// What it has stored, and what it may store.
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
    /// It has removed changes that were still in the window, with their snapshot if that is named.
    Shortened(Option<&'a Name>),
    /// It cannot list, merge or prune, and goes on recording.
    UpkeepFailed(&'a str),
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
                let what =
                    name.map_or_else(|| "the changes since the last snapshot".into(), Name::data);
                write!(f, "removed {what} to stay within its limit, so the window is shorter")
            }
            Self::UpkeepFailed(why) => write!(f, "{why}; retrying"),
            Self::Failed(error) => write!(f, "{error}; retrying"),
        }
    }
}

/// The lineage that is being recorded.
pub(super) struct Recorded {
    pub(super) lineage: ClusterLineage,
    /// The tag of its segments.
    pub(super) tag: String,
}

/// A watch that has just been opened.
struct Resumed {
    etcd: Arc<dyn Source>,
    changes: Changes,
    /// The revision after which it starts.
    after: i64,
    /// The cluster's revision.
    current: i64,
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
        let lineage = ClusterLineage {
            cluster_uid: self.request.cluster_uid.clone(),
            cluster_id: cluster.to_string(),
            lineage: self.request.lineage.max(1),
        };
        let tag = segment::tag(&self.request.backup, &lineage, &self.request.recipients);
        let mut end = self.stored_end(&tag).await?;
        let recorded = &Recorded { lineage, tag };
        let record = async {
            let mut pause = RETRY_INTERVAL;
            loop {
                let before = end.time;
                let error = match self.watch(cluster, recorded, &mut end).await {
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
            never = self.keep_up(recorded) => Ok(never),
        }
    }

    /// A member that is part of a quorum, if possible a follower, with its cluster and revision.
    pub(super) async fn source(
        &self,
        cluster: Option<ClusterId>,
    ) -> Result<(Arc<dyn Source>, ClusterId, i64), Error> {
        let probes = (self.connect)().await?.into_iter().map(|etcd| async move {
            let (status, (id, revision)) =
                tokio::try_join!(etcd.status(PROBE_TIMEOUT), etcd.revision(PROBE_TIMEOUT))?;
            if cluster.is_some_and(|wanted| wanted != id) {
                return Err(Error::Source(format!("{} belongs to cluster {id}", etcd.url())));
            }
            if !status.corrupt_members().is_empty() {
                return Err(Error::Corrupt("etcd has raised the alarm CORRUPT".into()));
            }
            self.state.set_database(status.db_size);
            Ok((status.leader == Some(status.member_id), (etcd, id, revision)))
        });
        let all = join_all(probes).await.into_iter();
        let best = all.min_by_key(|found| found.as_ref().map_or(2, |(leads, _)| u8::from(*leads)));
        Ok(best.ok_or_else(|| Error::Source("there is no member".into()))??.1)
    }

    async fn stored_end(&self, tag: &str) -> Result<End, Error> {
        let snapshots = Catalog::of_snapshots(self.store).await?;
        let mut revisions =
            Vec::from_iter(snapshots.backups_of(tag).map(|it| it.manifest.revision));
        revisions.sort_unstable();
        // The newest snapshot may be ahead of the segments.
        let (last_snapshot, listed_from) =
            (revisions.pop(), offset(tag, revisions.pop().unwrap_or(0)));
        let (mut newest, rank) = (None, |it: &Segment| (it.last, it.last - it.after));
        let visit = |it: Segment| newest = newest.take().into_iter().chain([it]).max_by_key(rank);
        visit_from(self.store, tag, &listed_from, visit).await?;
        let Some(newest) = newest else {
            // The segments before a new snapshot are pruned.
            return Ok(End { revision: last_snapshot.unwrap_or(0), listed_from, ..End::default() });
        };
        let mut end = End {
            revision: newest.last,
            time: newest.until,
            events: None,
            listed_from: newest.name(),
        };
        if !self.state.with_copy(|copy| copy.can_read(&newest)) {
            self.state
                .resumed_unverified(snapshots.backups.into_iter().map(|it| it.name).collect());
            return Ok(end);
        }
        let stored = self.store.get(&newest.name()).await?;
        let read = self.cipher().own.decrypt_bytes(&newest.name(), stored).and_then(|plain| {
            segment::read(&newest, &*plain, |entry| {
                end.events = Some(entry.events);
                Ok(())
            })
        });
        if let Err(error) = read {
            self.tell(Notice::Failed(&error));
            return Ok(End { revision: 0, events: None, ..end });
        }
        Ok(end)
    }

    /// Records from one member until something fails.
    async fn watch(&self, cluster: ClusterId, recorded: &Recorded, end: &mut End) -> Stop {
        let Resumed { etcd, mut changes, after, current } =
            match self.resume(cluster, recorded, end).await {
                Ok(resumed) => resumed,
                Err(stop) => return stop,
            };
        let (etcd, now) = (&*etcd, (self.clock)());
        self.tell(Notice::Watching(etcd.url(), after));
        let from = if is_step(end.time, now) { now } else { now.max(end.time) };
        let (tag, is_encrypted) = (recorded.tag.clone(), !self.request.recipients.is_empty());
        let segment = Segment { tag, after, last: after, from, until: from, is_encrypted };
        let interval =
            if self.state.is_on_disk() { SEGMENT_INTERVAL } else { BUCKET_SEGMENT_INTERVAL };
        let room = self.state.room().map_or(u64::MAX, |it| it.changes_per_snapshot());
        let (queue, queued) = mpsc::channel(QUEUE);
        let receive = async move {
            let pending = Pending::new(segment);
            let mut open = Open { pending, queue, clock: self.clock, opened_at: current, room };
            let Err(error) = tokio::select! {
                ended = open.receive(etcd, &mut changes, interval) => ended,
                ended = self.probe(etcd) => ended,
            };
            // The watch is closed before the queue has been stored.
            drop(changes);
            // This may be the last that is heard of the cluster.
            if !open.pending.entries.is_empty() {
                let _ = open.close();
            }
            error
        };
        match tokio::try_join!(
            async { Ok(receive.await) },
            self.upload(etcd, recorded, queued, end)
        ) {
            Ok((error, ())) | Err(error) => Stop::Failed(error),
        }
    }

    async fn resume(
        &self,
        cluster: ClusterId,
        recorded: &Recorded,
        end: &End,
    ) -> Result<Resumed, Stop> {
        let (etcd, _, current) = self.source(Some(cluster)).await?;
        if current < end.revision {
            return Err(Stop::Diverged(end.revision));
        }
        self.make_room(recorded, 1).await?;
        if end.revision > 0 && current - end.revision <= LONGEST_CATCH_UP {
            // The last stored revision is read again. That shows whether it still exists, and is the same.
            let mut changes = etcd.changes(end.revision).await?;
            // Revision 1 has no event.
            if end.revision == 1 {
                return Ok(Resumed { etcd, changes, after: 1, current });
            }
            match timeout(CALL_TIMEOUT, next(&mut changes)).await {
                Ok(Ok(first)) if first.number == end.revision => {
                    return match end.events.as_ref().is_none_or(|it| *it == first.events) {
                        true => Ok(Resumed { etcd, changes, after: end.revision, current }),
                        false => Err(Stop::Diverged(end.revision)),
                    };
                }
                Ok(Err(Error::Etcd(error))) if error.kind() == ErrorKind::Compacted => {}
                Ok(Err(error)) => return Err(error.into()),
                // A compaction at that very revision may have removed its deletions.
                Ok(Ok(_)) | Err(_) => {}
            }
        }
        if end.revision > 0 && current > end.revision {
            self.tell(Notice::Gap(end.revision, current));
        }
        let changes = etcd.changes(current + 1).await?;
        Ok(Resumed { etcd, changes, after: current, current })
    }

    async fn probe(&self, etcd: &dyn Source) -> Result<Infallible, Error> {
        loop {
            sleep(PROBE_INTERVAL).await;
            self.state.set_database(etcd.status(CALL_TIMEOUT).await?.db_size);
        }
    }

    pub(super) fn cipher(&self) -> &Cipher {
        self.state.cipher.get_or_init(|| Cipher::new(&self.request.recipients))
    }
}
