//! Backups into object stores: the controller's own work, as agents read no Secret. A run is one task of this process; the next controller
//! begins it anew.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_api::member::BackupTaken;
use etcd_operator_backup::{self as backup, Keep, Order, Progress, Room, Store, Whose};
use etcd_operator_etcd::client::Tls;
use etcd_operator_etcd::dial::Dial;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::stores::of_store;
use crate::clock;
use crate::lease::Claim;

/// Why a run ended without a backup: reason and message.
pub(crate) type Failure = (String, String);

/// A run of this process.
#[derive(Clone)]
pub(crate) enum Run {
    UnderWay,
    Over(Result<BackupTaken, Failure>),
}

/// All of them, by their ID. They end with the process.
#[derive(Default)]
pub(crate) struct Runs {
    runs: Arc<Mutex<HashMap<String, Run>>>,
    /// What is being read from etcd.
    reads: Arc<Mutex<HashMap<String, Read>>>,
    tasks: Mutex<JoinSet<()>>,
    /// Runs that could not be begun, and since when they are known.
    seen: Mutex<HashMap<String, clock::Instant>>,
    /// One at a time: each holds some 30 MiB.
    turn: Turn,
}

struct Read {
    cluster: String,
    is_broken_off: Arc<AtomicBool>,
    progress: Arc<Progress>,
}

struct Turn(Arc<Semaphore>);

impl Default for Turn {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing is left half-changed under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Runs {
    /// What is known of a run; `None` = it was not begun here.
    pub(crate) fn look(&self, id: &str) -> Option<Run> {
        lock(&self.runs).get(id).cloned()
    }

    /// Its end is written down elsewhere.
    pub(crate) fn forget(&self, id: &str) {
        lock(&self.runs).remove(id);
        lock(&self.seen).remove(id);
    }

    /// For how long this process has known of a run that it could not begin yet.
    pub(crate) fn waited(&self, id: &str) -> Duration {
        lock(&self.seen).entry(id.to_owned()).or_insert_with(clock::instant).elapsed()
    }

    /// Whether one is under way, or waits for its turn.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.runs).values().any(|run| matches!(run, Run::UnderWay))
    }

    /// Has those of a cluster end, with what they have written taken back: while a snapshot is read etcd cannot defragment, and answers nobody if it is told to.
    /// Returns whether one is under way.
    pub(crate) fn break_off(&self, cluster: &str) -> bool {
        let reads = lock(&self.reads);
        // The second time it is read from the store.
        let its =
            || reads.values().filter(|read| read.cluster == cluster && read.progress.now().0 < 2);
        its().for_each(|read| read.is_broken_off.store(true, Ordering::Relaxed));
        its().next().is_some()
    }

    /// Begins one.
    pub(crate) fn begin(&self, work: Work) {
        let id = work.order.id.clone();
        lock(&self.runs).insert(id.clone(), Run::UnderWay);
        let (runs, reads, turn) =
            (Arc::clone(&self.runs), Arc::clone(&self.reads), Arc::clone(&self.turn.0));
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            let outcome = work.run(&id, &reads, turn).await;
            lock(&reads).remove(&id);
            let mut runs = lock(&runs);
            match outcome {
                Some(outcome) => drop(runs.insert(id, Run::Over(outcome))),
                // Whoever leads begins it anew.
                None => drop(runs.remove(&id)),
            }
        });
    }
}

/// One run.
pub(crate) struct Work {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) tls: Tls,
    /// Of the member that is asked.
    pub(crate) endpoint: String,
    pub(crate) store: Store,
    /// What a human calls it.
    pub(crate) shown: String,
    pub(crate) order: Order,
    pub(crate) keep: Keep,
    /// Whoever leads no more ends it: the next leader begins it anew.
    pub(crate) lease: Claim,
}

impl Work {
    /// `None` where this replica does not lead any more.
    async fn run(
        self,
        id: &str,
        reads: &Mutex<HashMap<String, Read>>,
        turn: Arc<Semaphore>,
    ) -> Option<Result<BackupTaken, Failure>> {
        let _turn = turn.acquire().await;
        if !self.lease.is_held() {
            return None;
        }
        let (is_broken_off, progress) =
            (Arc::new(AtomicBool::new(false)), Arc::new(Progress::default()));
        let cluster = self.order.cluster.clone();
        let read = Read {
            cluster,
            is_broken_off: Arc::clone(&is_broken_off),
            progress: Arc::clone(&progress),
        };
        lock(reads).insert(id.to_owned(), read);
        let taken = self.take(&is_broken_off, &progress).await;
        self.lease.is_held().then_some(taken)
    }

    async fn take(
        &self,
        is_broken_off: &AtomicBool,
        progress: &Progress,
    ) -> Result<BackupTaken, Failure> {
        let now = || backup::timestamp(clock::now_ms());
        let etcd = self
            .dial
            .etcd(&self.endpoint, &self.tls)
            .await
            .map_err(|error| of_store(error.into()))?;
        let leads = Leads { lease: &self.lease, is_broken_off };
        let taken = backup::take(etcd.as_ref(), &self.store, &leads, &self.order, now(), progress);
        let taken = taken.await.map_err(of_store)?;
        let life = taken.manifest.life();
        let whose = Whose { backup: &self.order.backup, life: Some(&life) };
        let kept = backup::clear(&self.store, whose, self.keep, Some(&taken.name), now()).await;
        Ok(etcd_operator_backup::report(
            format!("{}/{}", self.shown, taken.name.data()),
            &taken,
            kept,
        ))
    }
}

/// Nothing more is written by whoever does not lead any more: the writer then takes back what it has begun.
struct Leads<'a> {
    lease: &'a Claim,
    is_broken_off: &'a AtomicBool,
}

impl Room for Leads<'_> {
    fn check(&self, _: u64) -> Result<(), String> {
        if self.is_broken_off.load(Ordering::Relaxed) {
            return Err("etcd's database is full and must be defragmented first".into());
        }
        if self.lease.is_held() {
            Ok(())
        } else {
            Err("this replica is no longer the leader".into())
        }
    }
}
