//! Repeats a request to the Kubernetes API after a failure that says nothing about the request.
//!
//! A load balancer closes its connections when `/readyz` fails for a moment, which is common on a
//! control plane that has just started. The request may have been executed by then. A command that
//! gave up would report a failure while the controller carries out the pivot or the adoption.

use std::fmt::Debug;
use std::time::Duration;

use etcd_operator_client::retry::is_response_lost;
use etcd_operator_command::progress::Follower;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A failure is final once this time has passed since the first attempt.
const RETRY_LIMIT: Duration = Duration::from_secs(30);
/// The pauses between the attempts grow from this length.
const BASE_PAUSE: Duration = Duration::from_millis(100);

/// Sends a request that does no harm if it is executed twice. A repeated creation fails with 409,
/// which the caller must expect.
///
/// If the first attempt's connection is refused, nothing was executed, and that error is returned
/// at once.
pub(crate) async fn retried<T, F: Future<Output = kube::Result<T>>>(
    request: impl Fn() -> F,
) -> kube::Result<T> {
    let mut follower = Follower::new(RETRY_LIMIT).every(BASE_PAUSE);
    let mut was_interrupted = false;
    loop {
        let error = match request().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        was_interrupted |= is_response_lost(&error);
        let is_transient = match &error {
            // An API server responds with 429 while it fills the cache of a kind, after its own
            // start or after a CRD has changed.
            kube::Error::Api(status) if status.code == 429 => true,
            kube::Error::Api(status) if status.code < 500 => false,
            // The server that closed the connection may be restarting.
            _ => was_interrupted,
        };
        if !is_transient || follower.has_timed_out() {
            return Err(error);
        }
        follower.back_off();
        follower.pause().await;
    }
}

/// Sends a patch, which must have the same result if it is applied twice.
pub(crate) async fn patch<K: Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
    params: &PatchParams,
    patch: &Patch<&Value>,
) -> kube::Result<K> {
    retried(|| api.patch(name, params, patch)).await
}

/// Sends a JSON merge patch.
pub(crate) async fn merge<K: Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
    fields: &Value,
) -> kube::Result<K> {
    patch(api, name, &PatchParams::default(), &Patch::Merge(fields)).await
}

/// Deletes an object if it exists.
pub(crate) async fn delete<K: Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
) -> kube::Result<()> {
    let params = DeleteParams::background();
    match retried(|| api.delete(name, &params)).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::io::{self, ErrorKind};

    use super::*;

    /// Whether a request succeeds whose first attempts fail with these errors.
    async fn succeeds_after(errors: Vec<kube::Error>) -> bool {
        let errors = RefCell::new(errors.into_iter());
        retried(|| ready(errors.borrow_mut().next().map_or(Ok(()), Err))).await.is_ok()
    }

    /// A socket's error, as the TLS connector reports it.
    fn socket(kind: ErrorKind) -> kube::Error {
        kube::Error::Service(io::Error::other(io::Error::from(kind)).into())
    }

    fn response(code: u16) -> kube::Error {
        kube::Error::Api(Box::new(kube::core::Status { code, ..Default::default() }))
    }

    #[tokio::test]
    async fn a_server_is_waited_for_only_after_it_has_closed_a_connection() {
        let closed = || socket(ErrorKind::UnexpectedEof);
        let refused = || socket(ErrorKind::ConnectionRefused);
        assert!(succeeds_after(vec![closed(), refused(), response(503)]).await);
        assert!(!succeeds_after(vec![refused()]).await);
        assert!(!succeeds_after(vec![response(500)]).await);
        assert!(!succeeds_after(vec![closed(), response(403)]).await);
    }
}
