//! Repeats the calls that an election has failed, within each call's timeout.
//!
//! Every call is sent by one of four methods, which says what is safe for it:
//!
//! | Method | Sends the request again | For |
//! |---|---|---|
//! | `once` | Never | Changes of the membership, the leader or the version, and what needs no leader |
//! | `read` | After "leader changed" | Linearizable reads |
//! | `write` | After "proposal dropped", which proves that nothing was applied | Writes that must not be applied twice |
//! | `idempotent_write` | After either, and if a new term begins before the response | Writes that may |
//!
//! "No leader", a timeout and a broken connection end any call. They are how a caller observes a
//! dead member or a lost quorum, and a repetition would only delay that.

use std::time::Duration;

use tokio::time::sleep;

use super::{CallError, EtcdClient};
use crate::error::{ErrorKind, EtcdError};
use crate::pauses::Pauses;

/// A transfer of the leadership takes a few milliseconds.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Two of etcd's default heartbeats, which leaves a short timeout several attempts.
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

impl EtcdClient {
    /// Sends a request once, applies the timeout, and classifies the error.
    pub(super) async fn once<T, E: Into<CallError>>(
        &self,
        call: &'static str,
        timeout: Duration,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, EtcdError> {
        let CallError { kind, message } = match tokio::time::timeout(timeout, request).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error.into(),
            Err(_) => CallError {
                kind: ErrorKind::Timeout,
                message: format!("no response within {} ms", timeout.as_millis()),
            },
        };
        Err(EtcdError::Call { endpoint: self.endpoint.clone(), call, kind, message })
    }

    /// Sends a request that changes nothing.
    pub(super) async fn read<T, E: Into<CallError>, F: Future<Output = Result<T, E>>>(
        &self,
        call: &'static str,
        timeout: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, EtcdError> {
        self.repeat_after(&[ErrorKind::LeaderChanged], call, timeout, request).await
    }

    /// Sends a write that is applied at most once.
    pub(super) async fn write<T, E: Into<CallError>, F: Future<Output = Result<T, E>>>(
        &self,
        call: &'static str,
        timeout: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, EtcdError> {
        self.repeat_after(&[ErrorKind::ProposalDropped], call, timeout, request).await
    }

    /// Sends a write that does no harm if it is applied twice, whatever others write in between.
    ///
    /// A follower is not told if the old leader has lost its proposal. It reports a timeout after
    /// 7 s, as it does without a quorum. A new term shows the difference, and shows it sooner.
    pub(super) async fn idempotent_write<
        T,
        E: Into<CallError>,
        F: Future<Output = Result<T, E>>,
    >(
        &self,
        call: &'static str,
        timeout: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, EtcdError> {
        let attempt = || async {
            let Ok(before) = self.status(timeout).await else {
                // etcd may deny the status, as before a login. If the member is down, the request
                // fails too.
                return request().await.map_err(Into::into);
            };
            tokio::select! {
                biased;
                response = request() => response.map_err(Into::into),
                () = self.until_term_after(before.raft_term, timeout) => Err(CallError {
                    kind: ErrorKind::LeaderChanged,
                    message: "a new term has begun".into(),
                }),
            }
        };
        self.repeat_after(&ErrorKind::OF_ELECTIONS, call, timeout, attempt).await
    }

    /// Sends a request until it succeeds, fails with an error that is not of these kinds, or times out.
    pub(super) async fn repeat_after<T, E: Into<CallError>, F: Future<Output = Result<T, E>>>(
        &self,
        kinds: &[ErrorKind],
        call: &'static str,
        timeout: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, EtcdError> {
        let mut pauses = Pauses::doubling(FIRST_PAUSE, LONGEST_PAUSE);
        let mut last_response = None;
        let attempts = async {
            loop {
                // A gRPC call's future has several kilobytes, which would add up in the callers' futures.
                match Box::pin(request()).await.map_err(Into::<CallError>::into) {
                    Err(error) if kinds.contains(&error.kind) => {
                        last_response = Some(error.message)
                    }
                    result => return result,
                }
                sleep(pauses.next_pause()).await;
            }
        };
        let mut result = self.once(call, timeout, attempts).await;
        if let Err(EtcdError::Call { kind: ErrorKind::Timeout, message, .. }) = &mut result
            && let Some(response) = last_response
        {
            *message = format!("{message}, after an attempt that failed with: {response}");
        }
        result
    }

    /// Returns once this member follows a leader of a later term, or is one.
    async fn until_term_after(&self, term: u64, timeout: Duration) {
        loop {
            sleep(LONGEST_PAUSE).await;
            let status = self.status(timeout).await;
            if status.is_ok_and(|status| status.leader.is_some() && status.raft_term > term) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
