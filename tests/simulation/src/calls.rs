//! Every outgoing call of a process under test passes through here, and may be a crash point.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;

/// Where in a call something goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum When {
    /// The process dies before the call.
    Before,
    /// The call is carried out, then the process dies.
    After,
    /// The call is carried out, its answer is lost, the process goes on.
    AnswerLost,
    /// The call is carried out, and the process gets SIGTERM. Only the controller handles that.
    Terminated,
}

impl When {
    /// The faults that every process can have. They are tried in each call that writes.
    pub const OF_ANY_PROCESS: [Self; 3] = [Self::Before, Self::After, Self::AnswerLost];
}

/// The calls of one run of a process.
#[derive(Clone)]
pub(crate) struct Calls(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// The number of faults before it last read the member list. It cannot be blamed for later
    /// ones.
    faults_seen: AtomicU64,
    sigterm: Notify,
}

#[derive(Default)]
struct State {
    /// Its calls in order. Reads are marked by a leading `?`.
    log: Vec<String>,
    /// When it made each of them.
    times: Vec<Instant>,
    /// Which call goes wrong, from 0, and how.
    fault: Option<(usize, When)>,
    is_dead: bool,
}

/// The answer of a call did not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lost;

impl Calls {
    /// Starts a run in which at most one call goes wrong.
    pub(crate) fn new(fault: Option<(usize, When)>) -> Self {
        Self(Arc::new(Shared {
            state: Mutex::new(State { fault, ..State::default() }),
            faults_seen: AtomicU64::new(0),
            sigterm: Notify::new(),
        }))
    }

    /// Makes a call. It never returns in a process that has crashed.
    pub(crate) async fn make<T>(
        &self,
        name: impl FnOnce() -> String,
        call: impl Future<Output = T>,
    ) -> Result<T, Lost> {
        let Some(fault) = self.enter(name()) else { return std::future::pending().await };
        let answer = call.await;
        match fault {
            Some(When::AnswerLost) => Err(Lost),
            Some(When::After) => {
                self.kill();
                std::future::pending().await
            }
            Some(When::Terminated) => {
                self.0.sigterm.notify_one();
                Ok(answer)
            }
            Some(When::Before) | None => Ok(answer),
        }
    }

    /// Makes a synchronous call. Returns `None` if the process crashed before it.
    pub(crate) fn at_once<T>(&self, name: String, call: impl FnOnce() -> T) -> Option<T> {
        let fault = self.enter(name)?;
        let answer = call();
        if fault == Some(When::After) {
            self.kill();
        }
        Some(answer)
    }

    /// Logs a call and returns its fault, or `None` if the process has crashed.
    fn enter(&self, name: String) -> Option<Option<When>> {
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.is_dead {
            return None;
        }
        let number = state.log.len();
        state.log.push(name);
        state.times.push(Instant::now());
        let fault = state.fault.filter(|(at, _)| *at == number).map(|(_, when)| when);
        drop(state);
        if fault == Some(When::Before) {
            self.kill();
            return None;
        }
        Some(fault)
    }

    /// Waits until the process gets SIGTERM.
    pub(crate) async fn until_terminated(&self) {
        self.0.sigterm.notified().await;
    }

    /// The process dies, whatever it was doing.
    pub(crate) fn kill(&self) {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).is_dead = true;
    }

    /// Cancels the fault, if it has not occurred yet.
    pub(crate) fn stop_faults(&self) {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).fault = None;
    }

    /// Whether it died.
    pub(crate) fn is_dead(&self) -> bool {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).is_dead
    }

    /// Notes that the process has read the member list.
    pub(crate) fn observed(&self, faults: u64) {
        self.0.faults_seen.store(faults, Ordering::Relaxed);
    }

    /// The number of faults before it last read the member list.
    pub(crate) fn faults_seen(&self) -> u64 {
        self.0.faults_seen.load(Ordering::Relaxed)
    }

    /// When it made each of its calls.
    pub(crate) fn times(&self) -> Vec<Instant> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).times.clone()
    }

    /// What it called.
    pub(crate) fn log(&self) -> Vec<String> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).log.clone()
    }
}
