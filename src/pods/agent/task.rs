//! Background work that outlasts a reconcile, such as a backup or a drain. Each reconcile asks for
//! the task under the ID of its request. The first one starts it, and later ones get its outcome.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use tokio::task::AbortHandle;

use crate::context::MemberContext;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The result of a task or the message of its failure. `None` means that it has not finished yet.
pub(crate) type Outcome<T> = Option<Result<T, String>>;

/// Runs the work for one request at a time, and remembers the outcome of the last request.
#[derive(Clone)]
pub(crate) struct Task<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    id: Option<String>,
    running: Option<AbortHandle>,
    outcome: Outcome<T>,
    /// When the work may start again. It never does after a success.
    retry_at: Option<Instant>,
}

impl<T> State<T> {
    fn new(id: Option<&str>) -> Self {
        Self { id: id.map(str::to_owned), running: None, outcome: None, retry_at: None }
    }

    fn is_for(&self, id: &str) -> bool {
        self.id.as_deref() == Some(id)
    }
}

impl<T> Default for Task<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State::new(None))))
    }
}

impl<T: Clone + Send + 'static> Task<T> {
    /// Starts `work`, unless it is running or has succeeded for `id`, and returns its last outcome.
    /// A failure is retried after a delay. Work for an earlier ID finishes first.
    pub(crate) fn run<E: Display>(
        &self,
        context: &MemberContext,
        id: &str,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Outcome<T> {
        let mut state = self.state();
        let is_retry_due = state.retry_at.is_some_and(|time| time <= clock::instant());
        if state.running.is_none() && (!state.is_for(id) || is_retry_due) {
            if !state.is_for(id) {
                *state = State::new(Some(id));
            }
            let task = self.clone();
            let changed = Arc::clone(&context.changed);
            let id = id.to_owned();
            state.running = Some(context.agent.spawn(async move {
                task.finish(&id, work.await.map_err(|error| error.to_string()));
                changed.notify_one();
            }));
        }
        drop(state);
        self.outcome(id)
    }

    /// Like [`Self::run`], but does not retry, and cancels the work for any other ID.
    pub(crate) fn run_once<E: Display>(
        &self,
        context: &MemberContext,
        id: &str,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Outcome<T> {
        if self.state().is_for(id) {
            return self.outcome(id);
        }
        self.cancel();
        self.run(context, id, work)
    }

    /// The last outcome of the work for `id`.
    pub(crate) fn outcome(&self, id: &str) -> Outcome<T> {
        let state = self.state();
        if state.is_for(id) { state.outcome.clone() } else { None }
    }

    /// The result of the last request, whatever its ID, if it has succeeded.
    pub(crate) fn last_result(&self) -> Option<T> {
        self.state().outcome.clone()?.ok()
    }

    /// Aborts the work and forgets its ID, so that the same ID can run again.
    pub(crate) fn cancel(&self) {
        let cancelled = std::mem::replace(&mut *self.state(), State::new(None));
        if let Some(work) = cancelled.running {
            work.abort();
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state().running.is_some()
    }

    fn finish(&self, id: &str, result: Result<T, String>) {
        let mut state = self.state();
        // The task may have been cancelled just as it finished.
        if state.is_for(id) {
            state.running = None;
            state.retry_at = result.is_err().then(|| clock::instant() + RETRY_DELAY);
            state.outcome = Some(result);
        }
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        // A panic cannot leave the state half updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::testing;

    fn context() -> MemberContext {
        testing::context(testing::args("/root".as_ref()), testing::member())
    }

    fn returns(result: Result<u8, &'static str>) -> impl Future<Output = Result<u8, &'static str>> {
        ready(result)
    }

    #[tokio::test]
    async fn a_failure_is_retried_after_a_delay_and_a_success_is_kept() {
        let context = context();
        let task = Task::default();
        let failed = Some(Err("failed".to_owned()));
        assert_eq!(task.run(&context, "a", returns(Err("failed"))), None);
        context.changed.notified().await;
        assert_eq!(task.run(&context, "a", returns(Ok(1))), failed);
        assert!(!task.is_running());

        task.state().retry_at = Some(clock::instant());
        assert_eq!(task.run_once(&context, "a", returns(Ok(1))), failed);
        assert!(!task.is_running());
        assert_eq!(task.run(&context, "a", returns(Ok(2))), failed);
        context.changed.notified().await;
        assert_eq!(task.run(&context, "a", returns(Ok(3))), Some(Ok(2)));
        assert!(!task.is_running());
    }

    #[tokio::test]
    async fn a_new_request_waits_for_the_running_one_unless_it_cancels_that() {
        let context = context();
        let task = Task::default();
        task.run(&context, "a", pending::<Result<u8, &str>>());
        task.run(&context, "b", returns(Ok(1)));
        assert!(task.state().is_for("a"));
        task.run_once(&context, "b", returns(Ok(2)));
        context.changed.notified().await;
        assert_eq!((task.outcome("a"), task.outcome("b")), (None, Some(Ok(2))));
    }
}
