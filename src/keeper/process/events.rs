//! The signals that the keeper waits for.

use std::io;
use std::time::Instant;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The keeper's signal handlers.
pub struct Events {
    terminate: Signal,
    interrupt: Signal,
    child: Signal,
    /// It is never read, and only keeps the handler installed.
    pipe: Option<Signal>,
}

/// What ended a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// SIGTERM or SIGINT.
    Terminate,
    /// SIGCHLD.
    ChildExited,
    Timeout,
}

impl Events {
    /// Installs the handlers. This must happen before any child is started.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            child: signal(SignalKind::child())?,
            pipe: None,
        })
    }

    /// Ignores SIGPIPE again. A failed `CommandExt::exec` leaves it at its default action, so a log
    /// without a reader would kill the keeper.
    pub fn after_failed_exec(&mut self) -> io::Result<()> {
        self.pipe = Some(signal(SignalKind::pipe())?);
        Ok(())
    }

    /// Waits for the next signal, but not beyond `deadline`.
    pub async fn next(&mut self, deadline: Instant) -> Event {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Event::Terminate,
            _ = self.interrupt.recv() => Event::Terminate,
            _ = self.child.recv() => Event::ChildExited,
            () = tokio::time::sleep_until(deadline.into()) => Event::Timeout,
        }
    }
}
