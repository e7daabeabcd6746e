//! List requests in which an undecodable object does not affect the others.

use std::fmt::Debug;

use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::core::error_boundary::InvalidObject;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

/// The number of objects in a response. An object has up to 1.5 MiB, so this bounds a response's
/// memory.
pub const PAGE: u32 = 25;

/// Lists page by page, and passes each object through `keep`.
///
/// # Errors
/// When a request fails.
pub async fn paged<K, T>(
    api: &Api<K>,
    params: &ListParams,
    mut keep: impl FnMut(K) -> Option<T>,
) -> kube::Result<Vec<T>>
where
    K: Clone + DeserializeOwned + Debug,
{
    let mut params = params.clone().limit(params.limit.unwrap_or(PAGE));
    let mut kept = Vec::new();
    loop {
        let page = api.list(&params).await?;
        kept.extend(page.items.into_iter().filter_map(&mut keep));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(kept),
        }
    }
}

/// The same API, but each object is decoded separately.
#[must_use]
pub fn guarded<K>(api: &Api<K>) -> Api<DeserializeGuard<K>>
where
    K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope> + Clone,
{
    let client = api.clone().into_client();
    match api.namespace() {
        Some(namespace) => Api::namespaced(client, namespace),
        None => Api::all(client),
    }
}

/// Lists the objects that can be decoded, and passes the others to `skipped`.
///
/// # Errors
/// When a request fails.
pub async fn readable<K>(
    api: &Api<K>,
    params: &ListParams,
    skipped: impl Fn(&InvalidObject),
) -> kube::Result<Vec<K>>
where
    K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
        + Clone
        + DeserializeOwned
        + Debug,
{
    paged(&guarded(api), params, |object| object.0.inspect_err(&skipped).ok()).await
}

/// Logs an object that cannot be read.
pub fn log_skipped(object: &InvalidObject) {
    tracing::warn!(
        name = object.metadata.name,
        error = object.error,
        "skipping an object that cannot be read"
    );
}
