//! A *recorder* watches etcd, and stores every revision in files called *segments*. This module has
//! its settings, and what its steps share.
//!
//! `record.rs` runs the steps: `resume.rs` opens a watch, `receive.rs` groups its revisions into
//! segments, and `upload.rs` stores those. `upkeep.rs` prunes and merges beside them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use etcd_operator_types::{ClusterId, Timestamp};
use futures::future::{BoxFuture, join_all};

use super::backlog::Backlog;
use super::listing::offset;
use super::notice::Notice;
use super::segment::Segment;
use super::source::Source;
use super::stall::StallTimeout;
use super::state::{Role, State};
use super::tag::{SeriesId, family, history_in, tag};
use super::tail::{Detail, Tail};
use crate::encryption::Cipher;
use crate::error::Error;
use crate::manifest::ClusterLineage;
use crate::request::Request;
use crate::store::Store;

/// A revision is stored within this time, which includes the lookups and the upload.
pub const RECORDING_DELAY: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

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

/// A member that is part of a quorum.
pub(super) struct Member {
    pub(super) etcd: Arc<dyn Source>,
    pub(super) cluster_id: ClusterId,
    is_leader: bool,
}

impl Recorder<'_> {
    pub(super) fn tell(&self, notice: Notice<'_>) {
        if self.state.note(&notice) {
            (self.notify)(notice);
        }
    }

    /// Chooses a member of this cluster, if possible a follower.
    pub(super) async fn member(&self, wanted: Option<ClusterId>) -> Result<Member, Error> {
        let probes = (self.connect)().await?.into_iter().map(|etcd| async move {
            let (status, (cluster_id, _)) =
                tokio::try_join!(etcd.status(PROBE_TIMEOUT), etcd.revision(PROBE_TIMEOUT))?;
            if wanted.is_some_and(|wanted| wanted != cluster_id) {
                return Err(Error::Source(format!(
                    "{} belongs to cluster {cluster_id}",
                    etcd.url()
                )));
            }
            if !status.corrupt_members().is_empty() {
                return Err(Error::Corrupt("etcd has raised the alarm CORRUPT".into()));
            }
            self.state.set_database(status.db_size);
            Ok(Member { etcd, cluster_id, is_leader: status.leader == Some(status.member_id) })
        });
        let best = join_all(probes).await.into_iter().min_by_key(|probed| match probed {
            Ok(Member { is_leader: false, .. }) => 0,
            Ok(Member { is_leader: true, .. }) => 1,
            Err(_) => 2,
        });
        best.ok_or_else(|| Error::Source("there is no member".into()))?
    }

    pub(super) fn cipher(&self) -> &Cipher {
        self.state.cipher.get_or_init(|| Cipher::new(&self.request.recipients))
    }

    /// Stores a segment, and adds it to the catalog in memory.
    pub(super) async fn put(&self, segment: &Segment, bytes: Vec<u8>) -> Result<(), Error> {
        let size = bytes.len() as u64;
        self.store.put(&segment.name(), bytes).await?;
        let role = if (self.is_standby)() { Role::Standby } else { Role::Active };
        self.state.wrote(segment, size, role);
        Ok(())
    }
}

/// The history that is being recorded.
pub(super) struct Recorded {
    pub(super) cluster_id: ClusterId,
    pub(super) lineage: ClusterLineage,
    pub(super) family: String,
    pub(super) backlog: Backlog,
    pub(super) stall_timeout: StallTimeout,
    history: AtomicU32,
    /// The highest number that a history of the lineage is known to have.
    highest: AtomicU32,
}

impl Recorded {
    pub(super) fn new(request: &Request, cluster_id: ClusterId, history: u32) -> Self {
        let lineage = request.cluster_lineage(cluster_id);
        let family = family(&request.backup, &lineage, &request.recipients);
        Self {
            cluster_id,
            lineage,
            family,
            backlog: Backlog::default(),
            stall_timeout: StallTimeout::default(),
            history: history.into(),
            highest: history.into(),
        }
    }

    pub(super) fn history(&self) -> u32 {
        self.history.load(Relaxed)
    }

    pub(super) fn highest(&self) -> u32 {
        self.highest.load(Relaxed)
    }

    /// Notes that this history has begun. If that is news, the watch ends, and the next one decides
    /// whether etcd continues that history.
    pub(super) fn notice(&self, history: u32) {
        self.highest.fetch_max(history, Relaxed);
    }

    /// Makes this the history that is being recorded.
    pub(super) fn switch_to(&self, history: u32) {
        self.notice(history);
        self.history.store(history, Relaxed);
    }

    pub(super) fn series(&self) -> SeriesId {
        SeriesId { cluster: self.lineage.clone(), number: self.history() }
    }

    pub(super) fn tag(&self) -> String {
        tag(&self.family, self.history())
    }
}

/// Where the stored segments of a tag end.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) tag: String,
    /// The last stored revision, or 0 if there is no segment.
    pub(super) revision: i64,
    pub(super) time: Timestamp,
    /// The last revisions, as far as they are known.
    pub(super) tail: Tail,
    pub(super) detail: Detail,
    /// The name after which a listing finds the segments that may continue this position.
    pub(super) listed_from: String,
}

impl Position {
    pub(super) fn start_of(tag: String) -> Self {
        Self {
            listed_from: offset(&tag, 0),
            tag,
            revision: 0,
            time: Timestamp::EPOCH,
            tail: Tail::default(),
            detail: Detail::Content,
        }
    }

    pub(super) fn history(&self) -> u32 {
        history_in(&self.tag)
    }
}
