//! Background work that outlasts a reconcile, such as a snapshot or a drain. A job starts once per
//! request ID, and later reconciles read its outcome.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::agent::Agent;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs at most one task at a time, for the ID that was requested last.
pub(crate) struct Job<T, E>(Arc<Mutex<State<T, E>>>);

struct State<T, E> {
    id: Option<String>,
    running: bool,
    outcome: Option<Result<T, Arc<E>>>,
    retry_at: Option<Instant>,
    task: Option<AbortHandle>,
}

impl<T, E> State<T, E> {
    fn new(id: Option<String>) -> Self {
        Self { id, running: false, outcome: None, retry_at: None, task: None }
    }
}

impl<T, E> Default for Job<T, E> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State::new(None))))
    }
}

impl<T: Clone + Send + 'static, E: Send + Sync + 'static> Job<T, E> {
    /// Ensures that the work for `id` has succeeded, is running, or will be retried. Work for an
    /// earlier ID finishes first. `changed` is notified of each outcome.
    pub(crate) fn ensure<F>(
        &self,
        agent: &Agent,
        id: &str,
        changed: &Arc<Notify>,
        work: impl FnOnce() -> F,
    ) where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut state = lock(&self.0);
        if state.running {
            return;
        }
        if state.id.as_deref() == Some(id) {
            let succeeded = matches!(state.outcome, Some(Ok(_)));
            if succeeded || state.retry_at.is_some_and(|time| clock::instant() < time) {
                return;
            }
        } else {
            *state = State::new(Some(id.to_owned()));
        }
        state.running = true;
        let (shared, changed, work, id) =
            (Arc::clone(&self.0), Arc::clone(changed), work(), id.to_owned());
        state.task = Some(agent.spawn(async move {
            let outcome = work.await;
            let mut state = lock(&shared);
            // The job was cancelled just as it finished.
            if state.id.as_ref() != Some(&id) {
                return;
            }
            state.running = false;
            state.retry_at = outcome.is_err().then(|| clock::instant() + RETRY_DELAY);
            state.outcome = Some(outcome.map_err(Arc::new));
            drop(state);
            changed.notify_one();
        }));
    }

    /// Runs the work for `id` without retries, and cancels work for any other ID. Returns the error
    /// once the work has failed.
    pub(crate) fn run_once<F>(
        &self,
        agent: &Agent,
        id: &str,
        changed: &Arc<Notify>,
        work: impl FnOnce() -> F,
    ) -> Option<Arc<E>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let is_requested = lock(&self.0).id.as_deref() == Some(id);
        if !is_requested {
            self.cancel();
            self.ensure(agent, id, changed, work);
        }
        self.outcome(id)?.err()
    }

    /// The last outcome of the work for `id`.
    pub(crate) fn outcome(&self, id: &str) -> Option<Result<T, Arc<E>>> {
        let state = lock(&self.0);
        if state.id.as_deref() == Some(id) { state.outcome.clone() } else { None }
    }

    /// Aborts the work and forgets its ID, so that the same ID can run again.
    pub(crate) fn cancel(&self) {
        let mut state = lock(&self.0);
        if let Some(task) = state.task.take() {
            task.abort();
        }
        *state = State::new(None);
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.0).running
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic cannot leave the state half updated.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
