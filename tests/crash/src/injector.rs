//! Applies a scenario's faults to the outgoing calls of a process.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::plan::{Fault, Role, SharedDir, When};

/// How often a paused process checks whether it has been released.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The exit code after a SIGKILL. PID 1 of a container cannot kill itself with a signal.
const KILLED: i32 = 137;
const NONE: usize = usize::MAX;

/// Counts the calls of one process and injects the planned faults.
#[derive(Clone, Debug)]
pub struct FaultInjector(Arc<State>);

#[derive(Debug)]
struct State {
    role: Role,
    shared: SharedDir,
    calls: AtomicU64,
    /// The index of the fault that paused the process, or [`NONE`].
    paused_by: AtomicUsize,
}

impl FaultInjector {
    /// Creates the injector of a process with this role.
    #[must_use]
    pub fn new(role: Role, shared: SharedDir) -> Self {
        let state =
            State { role, shared, calls: AtomicU64::new(0), paused_by: AtomicUsize::new(NONE) };
        Self(Arc::new(state))
    }

    /// Makes a call. A planned fault may fire before or after it.
    pub async fn call<T>(&self, name: &str, call: impl Future<Output = T>) -> T {
        let number = self.0.calls.fetch_add(1, Ordering::Relaxed) + 1;
        self.checkpoint(When::Before, name, number).await;
        let answer = call.await;
        self.checkpoint(When::After, name, number).await;
        answer
    }

    /// Like [`Self::call`], for a synchronous call.
    pub fn call_sync<T>(&self, name: &str, call: impl FnOnce() -> T) -> T {
        let number = self.0.calls.fetch_add(1, Ordering::Relaxed) + 1;
        let checkpoint = |when| {
            self.fault(when, name, number);
            while self.is_paused() {
                std::thread::sleep(POLL_INTERVAL);
            }
        };
        checkpoint(When::Before);
        let answer = call();
        checkpoint(When::After);
        answer
    }

    async fn checkpoint(&self, when: When, name: &str, number: u64) {
        self.fault(when, name, number);
        while self.is_paused() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn fault(&self, when: When, name: &str, number: u64) {
        let role = self.0.role;
        match self.0.shared.take(role, when, name, number) {
            Ok(Some(Fault::Die)) => {
                eprintln!("etcd-operator-crash: {role:?} dies {when:?} its call {number}, {name}");
                std::process::exit(KILLED);
            }
            Ok(Some(Fault::Hold(index))) => {
                eprintln!(
                    "etcd-operator-crash: {role:?} pauses {when:?} its call {number}, {name}"
                );
                self.0.paused_by.store(index, Ordering::SeqCst);
            }
            Ok(None) => {}
            Err(error) => {
                eprintln!("etcd-operator-crash: the scenario's folder cannot be used: {error}")
            }
        }
    }

    /// Whether this process is paused and has not been released.
    fn is_paused(&self) -> bool {
        let index = self.0.paused_by.load(Ordering::SeqCst);
        if index == NONE || self.0.shared.holds(index) {
            return index != NONE;
        }
        self.0.paused_by.store(NONE, Ordering::SeqCst);
        false
    }
}
