//! Backups into object stores. The controller takes them itself, because agents read no Secrets.
//!
//! An upload is a task of this process. The next leader restarts an unfinished one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_api::backup::Copy;
use etcd_operator_backup::{
    self as backup, Address, Job, Progress, Request, Retention, Sharing, SpaceCheck, SpaceError,
    Stage, Store,
};
use etcd_operator_client::clock;
use etcd_operator_etcd::dial::Dial;
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::access::Access;
use crate::lease::Claim;
use crate::stores::StoreError;

pub(crate) type UploadResult = Result<Box<Copy>, Arc<StoreError>>;

#[derive(Clone)]
pub(crate) enum UploadState {
    /// It is running, or queued behind another.
    InProgress,
    Finished(UploadResult),
}

/// The uploads of this process, by the ID of their run. Dropping this cancels them.
#[derive(Default)]
pub(crate) struct Uploads {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
    /// Since when each run has been unable to start.
    waiting_since: Mutex<HashMap<String, clock::Instant>>,
}

/// What the tasks use, too.
#[derive(Default)]
struct Shared {
    states: Mutex<HashMap<String, UploadState>>,
    transfers: Mutex<HashMap<String, Arc<Transfer>>>,
    /// Uploads run one at a time, because each holds about 30 MiB.
    queue: tokio::sync::Mutex<()>,
}

/// An upload that is running.
struct Transfer {
    cluster: String,
    lease: Claim,
    is_interrupted: AtomicBool,
    progress: Progress,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No update under these locks can be left half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Uploads {
    /// Returns `None` for a run that this process has not started.
    pub(crate) fn state(&self, id: &str) -> Option<UploadState> {
        lock(&self.shared.states).get(id).cloned()
    }

    /// Forgets a run whose outcome the status has recorded.
    pub(crate) fn forget(&self, id: &str) {
        lock(&self.shared.states).remove(id);
        lock(&self.waiting_since).remove(id);
    }

    /// How long a run has been unable to start, counted from the first call.
    pub(crate) fn waited(&self, id: &str) -> Duration {
        lock(&self.waiting_since).entry(id.to_owned()).or_insert_with(clock::instant).elapsed()
    }

    /// Whether an upload is running or queued.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.shared.states).values().any(|state| matches!(state, UploadState::InProgress))
    }

    /// Makes the uploads that read from a cluster fail and delete what they have written. Returns
    /// whether there is one. etcd cannot defragment while a snapshot is read, and serves no
    /// request while it waits to do so.
    pub(crate) fn interrupt(&self, cluster: &str) -> bool {
        let mut is_reading = false;
        for transfer in lock(&self.shared.transfers).values() {
            // The verification reads from the object store.
            if transfer.cluster == cluster && transfer.progress.current().stage != Stage::Verifying
            {
                transfer.is_interrupted.store(true, Ordering::Relaxed);
                is_reading = true;
            }
        }
        is_reading
    }

    pub(crate) fn start(&self, upload: Upload) {
        let id = upload.request.id.clone();
        lock(&self.shared.states).insert(id.clone(), UploadState::InProgress);
        let shared = Arc::clone(&self.shared);
        let task = async move {
            let result = upload.run(&shared).await;
            let mut states = lock(&shared.states);
            match result {
                Some(result) => states.insert(id, UploadState::Finished(result)),
                None => states.remove(&id),
            };
        };
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task.in_current_span());
    }
}

/// One backup into an object store.
pub(crate) struct Upload {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) access: Access,
    /// The client URL of the member that is backed up.
    pub(crate) endpoint: String,
    pub(crate) store: Store,
    /// The store's URL as the status shows it.
    pub(crate) store_url: String,
    /// The same with the store's settings, for the commands.
    pub(crate) address: Address,
    pub(crate) request: Request,
    pub(crate) retention: Retention,
    pub(crate) lease: Claim,
}

impl Upload {
    /// Returns `None` if this replica has lost the Lease. The next leader then restarts the run.
    async fn run(self, shared: &Shared) -> Option<UploadResult> {
        let _turn = shared.queue.lock().await;
        if !self.lease.is_held() {
            return None;
        }
        let transfer = Arc::new(Transfer {
            cluster: self.request.cluster.clone(),
            lease: self.lease.clone(),
            is_interrupted: AtomicBool::new(false),
            progress: Progress::default(),
        });
        lock(&shared.transfers).insert(self.request.id.clone(), Arc::clone(&transfer));
        let result = self.take(&transfer).await;
        lock(&shared.transfers).remove(&self.request.id);
        self.lease.is_held().then(|| result.map(Box::new).map_err(|error| Arc::new(error.into())))
    }

    async fn take(&self, transfer: &Transfer) -> Result<Copy, backup::Error> {
        let etcd = self.access.endpoint(self.dial.as_ref(), &self.endpoint).await?;
        let job = Job {
            etcd: etcd.as_ref(),
            store: &self.store,
            location: &self.store_url,
            sharing: Sharing::Shared,
            space: transfer,
            request: &self.request,
            retention: self.retention,
            progress: &transfer.progress,
            clock: clock::now,
        };
        Ok(Copy { node: String::new(), address: self.address.to_string(), taken: job.run().await? })
    }
}

/// Why an upload is cancelled.
#[derive(Debug, thiserror::Error)]
enum Cancelled {
    #[error("etcd's database is full and must be defragmented first")]
    Interrupted,
    #[error("this replica is no longer the leader")]
    NotLeader,
}

/// The writer calls this check while it writes. After an error it deletes what it has written.
impl SpaceCheck for Transfer {
    fn check(&self, _: u64) -> Result<(), SpaceError> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            Err(SpaceError::other(Cancelled::Interrupted))
        } else if self.lease.is_held() {
            Ok(())
        } else {
            Err(SpaceError::other(Cancelled::NotLeader))
        }
    }
}
