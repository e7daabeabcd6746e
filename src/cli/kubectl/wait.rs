//! Waits for an operation that the operator carries out.

use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_client::retry::Pace;

use super::error::KubectlError;
use crate::output::errln;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Shown until an object has a status.
pub(super) const WAITING_FOR_CONTROLLER: &str =
    "waiting for the controller (`kubectl etcd status` shows whether one is running)";

/// The state of an operation that a command waits for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress<T> {
    /// With a description for the user.
    Pending(String),
    Done(T),
}

/// Polls for up to `timeout` and prints each change. Returns `None` on timeout.
pub(super) async fn follow<T>(
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Result<Progress<T>, KubectlError>,
) -> Result<Option<T>, KubectlError> {
    let started = clock::instant();
    let mut printed = String::new();
    let mut pace = Pace::new(POLL_INTERVAL);
    loop {
        match poll().await? {
            Progress::Done(outcome) => return Ok(Some(outcome)),
            Progress::Pending(text) if text == printed => {}
            Progress::Pending(text) => {
                errln!("{text}");
                printed = text;
            }
        }
        if started.elapsed() >= timeout {
            return Ok(None);
        }
        pace.wait().await;
    }
}
