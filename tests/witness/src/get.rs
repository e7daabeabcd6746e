//! A single read from the API server, for tests that poll.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde_json::Value;

use crate::http::{Api, Pool};
use crate::kubeconfig::Access;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the object at this path. Each call opens a connection of its own, so none is left over
/// from an API server that has died.
///
/// # Errors
/// If the kubeconfig is unusable, or the API server does not answer or returns an error.
pub async fn get(kubeconfig: &Path, path: &str) -> Result<Value, String> {
    let access = Access::read(kubeconfig).map_err(|error| error.to_string())?;
    let pool = Pool::new(Arc::new(Api::new(&access)?), 1);
    let response = pool.call_within(TIMEOUT, Method::GET, path, None).await;
    let body = response.map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
