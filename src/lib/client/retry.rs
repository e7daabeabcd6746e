//! How often a slow or failing API is asked again.
//!
//! This is the only user of the unmaintained crate `backoff`. deny.toml has the exception and the
//! plan to replace it.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use backoff::ExponentialBackoff;
use backoff::backoff::Backoff as _;

use crate::clock::{self, Instant};
use crate::failover::NoResponse;

/// The longest pause, which bounds the delay after an API server recovers.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Whether a request failed because the API server took too long or shed load.
#[must_use]
pub fn is_slow(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => [429, 504].contains(&status.code),
        kube::Error::Service(source) => {
            matches!(source.downcast_ref(), Some(NoResponse::Timeout { .. }))
        }
        _ => false,
    }
}

/// Whether a request may have been executed although it got no complete response: the server closed
/// the connection, or this client stopped waiting.
#[must_use]
pub fn is_response_lost(error: &(dyn Error + 'static)) -> bool {
    if error.is::<NoResponse>() {
        return true;
    }
    if let Some(http_error) = error.downcast_ref::<hyper::Error>()
        && (http_error.is_incomplete_message()
            || http_error.is_canceled()
            || http_error.is_closed())
    {
        return true;
    }
    let Some(io_error) = error.downcast_ref::<io::Error>() else {
        return error.source().is_some_and(is_response_lost);
    };
    match io_error.kind() {
        ErrorKind::UnexpectedEof
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe => true,
        // The TLS connector wraps the socket's error in another one, which `source` would skip.
        _ => io_error.get_ref().is_some_and(|inner| is_response_lost(inner)),
    }
}

/// Whether a request failed for lack of a permission. Admission, as by a ResourceQuota or a webhook,
/// also refuses with 403, and only the message tells them apart.
#[must_use]
pub fn lacks_permission(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let has = |text: &str| status.message.contains(text);
    status.code == 403
        && (has("User \"") && has("\" cannot ") || has("attempting to grant RBAC permissions"))
}

/// The pauses of a polling loop. Each is as long as the poll before it took, so that a slow API is
/// left alone for half of the time, and they double while polls fail.
pub struct Pace {
    interval: Duration,
    pause: Duration,
    poll_started: Instant,
}

impl Pace {
    /// `interval` is the pause while the API responds promptly. The first poll starts now.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval, pause: interval, poll_started: clock::instant() }
    }

    /// Pauses after a poll that succeeded.
    pub async fn wait(&mut self) {
        self.wait_at_least(self.interval).await;
    }

    /// Pauses after a poll that may have failed.
    pub async fn wait_after<T, E>(&mut self, result: &Result<T, E>) {
        self.wait_at_least(if result.is_ok() { self.interval } else { self.pause * 2 }).await;
    }

    async fn wait_at_least(&mut self, least: Duration) {
        self.pause = self.poll_started.elapsed().max(least).min(MAX_PAUSE);
        clock::sleep(self.pause).await;
        self.poll_started = clock::instant();
    }
}

/// The backoff of watches: it starts at 200 ms and doubles up to 5 s. All watches of a controller
/// share one, so the cap bounds the delay after an API server recovers.
pub struct WatchBackoff(ExponentialBackoff);

impl Default for WatchBackoff {
    fn default() -> Self {
        Self(ExponentialBackoff {
            initial_interval: Duration::from_millis(200),
            current_interval: Duration::from_millis(200),
            multiplier: 2.0,
            max_interval: MAX_PAUSE,
            max_elapsed_time: None,
            ..ExponentialBackoff::default()
        })
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        self.0.next_backoff()
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_a_failover_abandoned_may_have_been_executed() {
        let abandoned = NoResponse::Abandoned { url: "https://192.0.2.1:6443".into() };
        assert!(is_response_lost(&kube::Error::Service(abandoned.into())));
    }

    #[tokio::test(start_paused = true)]
    async fn polls_back_off_while_the_api_is_slow_or_fails_and_no_longer() {
        let mut pace = Pace::new(Duration::from_secs(1));
        let ok = Ok(());
        let failed = Err(());
        for (takes, result, pause) in [
            (0, ok, 1),
            (3, ok, 3),
            (15, ok, 5),
            (0, ok, 1),
            (0, failed, 2),
            (0, failed, 4),
            (0, failed, 5),
            (0, ok, 1),
        ] {
            clock::sleep(Duration::from_secs(takes)).await;
            pace.wait_after(&result).await;
            assert_eq!(pace.pause.as_secs(), pause, "{takes} s, {result:?}");
        }
    }
}
