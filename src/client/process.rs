//! Logs: one line each, to stderr; JSON when stderr is not a terminal. The signals that stop a process.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

/// Starts logging. The level comes from `RUST_LOG`, default `info`.
pub fn start_logging() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_target(false);
    // It would be said on stderr, which panics where nobody reads that any more.
    let builder = builder.log_internal_errors(false);
    // Fails only if a test has set a subscriber already.
    let _ = if std::io::stderr().is_terminal() {
        builder.try_init()
    } else {
        builder.json().flatten_event(true).try_init()
    };
}

/// Resolves at SIGTERM or SIGINT.
pub async fn told_to_stop() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut term), Ok(mut int)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        // No signal handler can be installed: run until killed.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
}
