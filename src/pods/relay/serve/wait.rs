//! How long a call waits for its result, and between its attempts.

use std::time::Duration;

use etcd_operator_etcd::pauses::Pauses;
use tokio::time::sleep;
use tonic::Status;

use super::stream::Responder;

/// Awaits a result for as long as the client does.
pub(super) async fn wait<T>(
    responder: &mut Responder,
    limit: Option<Duration>,
    result: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        result = result => result,
        () = responder.gone() => Err(Status::cancelled("the client is gone")),
        () = sleep(limit.unwrap_or_default()), if limit.is_some() => Err(outcome_unknown()),
    }
}

/// etcd's client repeats a write after some texts, so this one is the relay's own. It also repeats
/// one that ends with Canceled or DeadlineExceeded.
pub(super) fn outcome_unknown() -> Status {
    Status::unavailable("relay: etcd has not confirmed the write, which may or may not be applied")
}

/// The pauses between the tries of one call.
pub(super) struct Backoff(Pauses);

impl Backoff {
    const FIRST: Duration = Duration::from_millis(5);
    const LONGEST: Duration = Duration::from_millis(500);

    pub(super) fn new() -> Self {
        Self(Pauses::doubling(Self::FIRST, Self::LONGEST))
    }

    pub(super) async fn pause(&mut self) {
        sleep(self.0.next_pause()).await;
    }
}
