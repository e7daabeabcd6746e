//! The async runtime in which a command runs, and the exit code of a failure.

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

use crate::output::errln;

/// Without optimization, as in the demo, a reconcile needs more than tokio's 2 MiB. Only pages that
/// are used take memory.
const WORKER_STACK_BYTES: usize = 8 << 20;

/// The threads that run a command's tasks.
#[derive(Clone, Copy)]
pub(crate) enum Threads {
    /// Only the calling thread.
    Current,
    /// Two worker threads besides the calling one.
    Workers,
}

pub(crate) fn build(threads: Threads) -> io::Result<Runtime> {
    match threads {
        Threads::Current => Builder::new_current_thread().enable_all().build(),
        Threads::Workers => Builder::new_multi_thread()
            .worker_threads(2)
            .thread_stack_size(WORKER_STACK_BYTES)
            .enable_all()
            .build(),
    }
}

/// Runs a command that reports its own errors.
pub(crate) fn run(threads: Threads, command: impl Future<Output = ExitCode>) -> ExitCode {
    match build(threads) {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => fail(&format!("cannot start: {error}")),
    }
}

/// Runs an async command with worker threads, and reports its error.
pub fn block_on<E: Display>(command: impl Future<Output = Result<(), E>>) -> ExitCode {
    run(Threads::Workers, async { exit_code(command.await) })
}

/// Prints the error, if there is one, and returns exit code 0 or 1.
pub(crate) fn exit_code<E: Display>(result: Result<(), E>) -> ExitCode {
    result.map_or_else(|error| fail(&error.to_string()), |()| ExitCode::SUCCESS)
}

/// Prints an error and returns exit code 1.
#[must_use]
pub fn fail(message: &str) -> ExitCode {
    errln!("etcd-operator: {message}");
    ExitCode::FAILURE
}
