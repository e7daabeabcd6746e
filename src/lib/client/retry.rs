//! Which failures of the API may pass, and how soon it is asked again.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;

use etcd_operator_etcd::error as etcd;
use etcd_operator_etcd::pauses::Pauses;

use crate::clock::{self, Instant};

/// The longest pause, which bounds the delay after an API server recovers.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// What a failed request says about another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiFailure {
    /// The API server has refused the request itself, and stored nothing.
    Refused,
    /// The API server has not executed the request. It sheds load, or fills the cache of a kind
    /// after its own start or after a CRD has changed.
    Throttled,
    /// The response was lost, or etcd elected a leader meanwhile.
    Interrupted,
    /// The API server, its etcd or a webhook has failed or is unreachable.
    Unavailable,
}

impl ApiFailure {
    /// Classifies the error of a request.
    #[must_use]
    pub fn of(error: &kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::of_response(status.code, &status.message),
            _ if is_response_lost(error) => Self::Interrupted,
            _ => Self::Unavailable,
        }
    }

    pub(crate) fn of_response(code: u16, message: &str) -> Self {
        match code {
            429 => Self::Throttled,
            500.. if etcd::is_of_election(message) => Self::Interrupted,
            // The API server closes its connections to the kubelets when it loads a renewed certificate.
            500.. if message.contains("use of closed network connection") => Self::Interrupted,
            500.. => Self::Unavailable,
            _ => Self::Refused,
        }
    }

    /// Whether the failure may pass by itself.
    #[must_use]
    pub fn is_transient(self) -> bool {
        self != Self::Refused
    }

    /// Whether a write may have been stored all the same.
    #[must_use]
    pub fn may_have_taken_effect(self) -> bool {
        match self {
            Self::Refused | Self::Throttled => false,
            Self::Interrupted | Self::Unavailable => true,
        }
    }
}

/// Why a request got no response. The text appears in logs and conditions.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoResponse {
    #[error("API server {url} is slow: no response within {} s", limit.as_secs())]
    Timeout { url: String, limit: Duration },
    #[error(
        "failed over from API server {url} while the request was waiting; the next request goes to \
         another server"
    )]
    Abandoned { url: String },
    #[error("API server {url} stopped responding while the request was waiting; reconnecting")]
    Reconnecting { url: String },
}

/// The pauses between the attempts of a request. The caller decides when to give up.
#[must_use]
pub fn pauses() -> Pauses {
    Pauses::doubling(Duration::from_millis(250), MAX_PAUSE)
}

/// A failure is final once this time has passed since the first attempt.
const RETRY_LIMIT: Duration = Duration::from_secs(30);
/// An API server that has just started denies all permissions until it has read its RBAC objects,
/// which takes about half a second.
const AUTHORIZER_START: Duration = Duration::from_secs(5);

/// Sends a request that does no harm if it is executed twice.
///
/// If the first attempt's connection is refused, nothing was executed, and that error is returned
/// at once.
///
/// # Errors
/// That of the last attempt.
pub async fn retried<T, F: Future<Output = kube::Result<T>>>(
    request: impl Fn() -> F,
) -> kube::Result<T> {
    let started = clock::instant();
    let mut pauses = pauses();
    let mut was_interrupted = false;
    let mut first_denial = None;
    loop {
        let error = match request().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let failure = ApiFailure::of(&error);
        was_interrupted |= failure == ApiFailure::Interrupted;
        // A server that has closed a connection may be restarting. If it is unavailable from the
        // start, the user should hear that at once.
        let is_down = failure == ApiFailure::Unavailable && !was_interrupted;
        let may_be_starting = was_interrupted
            && lacks_permission(&error)
            && first_denial.get_or_insert_with(clock::instant).elapsed() < AUTHORIZER_START;
        let may_pass = failure.is_transient() && !is_down && started.elapsed() < RETRY_LIMIT;
        if !may_pass && !may_be_starting {
            return Err(error);
        }
        clock::sleep(pauses.next_pause()).await;
    }
}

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
fn is_response_lost(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    is_connection_closed(error) || causes.any(|cause| cause.is::<NoResponse>())
}

/// Whether the other side closed the connection, during the TLS handshake or later.
pub(crate) fn is_connection_closed(error: &(dyn Error + 'static)) -> bool {
    if let Some(http_error) = error.downcast_ref::<hyper::Error>()
        && (http_error.is_incomplete_message()
            || http_error.is_canceled()
            || http_error.is_closed())
    {
        return true;
    }
    let Some(io_error) = error.downcast_ref::<io::Error>() else {
        return error.source().is_some_and(is_connection_closed);
    };
    match io_error.kind() {
        ErrorKind::UnexpectedEof
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe => true,
        // The TLS connector wraps the socket's error in another one, which `source` would skip.
        _ => io_error.get_ref().is_some_and(|inner| is_connection_closed(inner)),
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
    after_failures: Pauses,
    poll_started: Instant,
}

impl Pace {
    /// `interval` is the pause while the API responds promptly. The first poll starts now.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        let after_failures = Pauses::doubling(interval * 2, MAX_PAUSE);
        Self { interval, after_failures, poll_started: clock::instant() }
    }

    /// Pauses after a poll that succeeded.
    pub async fn wait(&mut self) {
        self.after_failures.reset();
        self.wait_at_least(self.interval).await;
    }

    /// Pauses after a poll that may have failed.
    pub async fn wait_after<T, E>(&mut self, result: &Result<T, E>) {
        if result.is_ok() {
            return self.wait().await;
        }
        let pause = self.after_failures.next_pause();
        self.wait_at_least(pause).await;
    }

    async fn wait_at_least(&mut self, least: Duration) {
        let pause = self.poll_started.elapsed().max(least).min(MAX_PAUSE);
        clock::sleep(pause).await;
        self.poll_started = clock::instant();
    }
}

/// The backoff of watches: it starts at 200 ms and doubles up to 5 s. All watches of a controller
/// share one, so the cap bounds the delay after an API server recovers.
pub struct WatchBackoff(Pauses);

impl Default for WatchBackoff {
    fn default() -> Self {
        Self(Pauses::doubling(Duration::from_millis(200), MAX_PAUSE).with_jitter())
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.next_pause())
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::iter::{once, repeat_with};

    use kube::core::Status;

    use super::*;

    #[test]
    fn a_request_that_a_failover_abandoned_may_have_been_executed() {
        let abandoned = NoResponse::Abandoned { url: "https://192.0.2.1:6443".into() };
        assert!(is_response_lost(&kube::Error::Service(abandoned.into())));
    }

    #[test]
    fn responses_are_classified() {
        for (code, message, expected) in [
            (403, "forbidden", ApiFailure::Refused),
            (400, "denied: etcdserver: leader changed", ApiFailure::Refused),
            (429, "storage is (re)initializing", ApiFailure::Throttled),
            (500, "etcdserver: leader changed", ApiFailure::Interrupted),
            (500, "code = Unknown desc = raft proposal dropped", ApiFailure::Interrupted),
            (500, "etcdserver: no leader", ApiFailure::Interrupted),
            (500, "write tcp: use of closed network connection", ApiFailure::Interrupted),
            (
                500,
                "etcdserver: request timed out, possibly due to previous leader failure",
                ApiFailure::Interrupted,
            ),
            (500, "etcdserver: request timed out", ApiFailure::Unavailable),
            (500, "failed calling webhook", ApiFailure::Unavailable),
        ] {
            assert_eq!(ApiFailure::of_response(code, message), expected, "{message}");
        }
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
            let polled = clock::instant();
            pace.wait_after(&result).await;
            assert_eq!(polled.elapsed().as_secs(), pause, "{takes} s, {result:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_denied_permission_is_repeated_only_after_an_interruption_and_not_for_ever() {
        let interrupted = || kube::Error::Service(io::Error::from(ErrorKind::UnexpectedEof).into());
        let denied = || {
            let message = r#"nodes is forbidden: User "admin" cannot list resource "nodes""#.into();
            kube::Error::Api(Box::new(Status { code: 403, message, ..Status::default() }))
        };
        let result_after = async |errors: Vec<kube::Error>| {
            let errors = RefCell::new(errors.into_iter());
            retried(|| ready(errors.borrow_mut().next().map_or(Ok(()), Err))).await
        };
        assert!(result_after(vec![interrupted(), denied(), denied()]).await.is_ok());
        assert!(result_after(vec![denied()]).await.is_err());
        let lasting = once(interrupted()).chain(repeat_with(denied).take(10));
        assert!(lacks_permission(&result_after(lasting.collect()).await.unwrap_err()));
    }
}
