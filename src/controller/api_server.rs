//! What the preflight checks need to know about the API server's etcd client.

use kube::Client;

use super::{ControllerError, api_error};
use crate::clock;

/// In this minor version the tracing interceptor replaces the one with which the etcd client retries.
const TRACING_BREAKS_RETRIES: u32 = 33;
const TRACING_GATE: &str = r#"kubernetes_feature_enabled{name="APIServerTracing""#;
/// How long the gate counts as off once it was seen so. An API server may be restarted with other flags.
const GATE_VALID_MS: u64 = 120_000;

/// The etcd client of the API server that the controller is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EtcdClient {
    /// Minor version of Kubernetes.
    pub(crate) minor: u32,
    /// Whether a request that a learner rejects is tried again on another member.
    pub(crate) retries: bool,
}

/// `None` if the server does not report a version; the checks are skipped then.
///
/// `off_ms` remembers when the gate was seen to be off, because before the pivot the metrics can take 20 s.
pub(crate) async fn etcd_client(
    client: &Client,
    off_ms: &mut Option<u64>,
) -> Result<Option<EtcdClient>, ControllerError> {
    let version = match client.apiserver_version().await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok(None),
        other => other.map_err(api_error("reading the API server's version"))?,
    };
    // Some distributions write "33+".
    let Ok(minor) = version.minor.trim_end_matches(|c: char| !c.is_ascii_digit()).parse() else {
        return Ok(None);
    };
    if minor == TRACING_BREAKS_RETRIES
        && off_ms.is_none_or(|seen| clock::now_ms().saturating_sub(seen) > GATE_VALID_MS)
    {
        *off_ms = (!has_tracing(&metrics(client).await?)).then(clock::now_ms);
    }
    Ok(Some(EtcdClient { minor, retries: minor != TRACING_BREAKS_RETRIES || off_ms.is_some() }))
}

async fn metrics(client: &Client) -> Result<String, ControllerError> {
    let request = http::Request::get("/metrics")
        .body(Vec::new())
        .map_err(|error| ControllerError::Object(error.to_string()))?;
    match client.request_text(request).await {
        // Without the permission the gate is taken to have its default, so that the check cannot pass unseen.
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(String::new()),
        other => other.map_err(api_error("reading the API server's metrics")),
    }
}

/// The gate is on by default.
fn has_tracing(metrics: &str) -> bool {
    metrics
        .lines()
        .find(|line| line.starts_with(TRACING_GATE))
        .is_none_or(|line| !line.ends_with(" 0"))
}
