//! Repeats a request to the Kubernetes API after a failure that says nothing about the request.
//!
//! A load balancer closes its connections when `/readyz` fails for a moment, which is common on a
//! control plane that has just started. The request may have been executed by then. A command that
//! gave up would report a failure while the controller carries out the pivot or the adoption.

use std::fmt::Debug;

use etcd_operator_api::cluster::{EtcdCluster, EtcdClusterSpec};
pub(crate) use etcd_operator_client::retry::retried;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::Status;
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The result of [`create`].
pub(crate) enum Creation {
    Created(EtcdCluster),
    /// An earlier attempt lost its response, or the same command is running on another node.
    Found(EtcdCluster),
}

/// Creates an EtcdCluster that did not exist a moment ago. Fails with a conflict if it exists now,
/// and someone has already asked to stop its pivot or adoption.
pub(crate) async fn create(
    api: &Api<EtcdCluster>,
    cluster: &EtcdCluster,
    asks_to_stop: fn(&EtcdClusterSpec) -> bool,
) -> kube::Result<Creation> {
    let params = PostParams::default();
    match retried(|| api.create(&params, cluster)).await {
        Err(kube::Error::Api(status)) if status.code == 409 => {}
        created => return created.map(Creation::Created),
    }
    let name = cluster.name_any();
    let found = retried(|| api.get(&name)).await?;
    if asks_to_stop(&found.spec) {
        return Err(stopped_meanwhile(&name));
    }
    Ok(Creation::Found(found))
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

/// Sends a JSON merge patch, whatever others write meanwhile. That suits a request to stop a pivot
/// or an adoption.
pub(crate) async fn merge(
    api: &Api<EtcdCluster>,
    name: &str,
    fields: &Value,
) -> kube::Result<EtcdCluster> {
    patch(api, name, &PatchParams::default(), &Patch::Merge(fields)).await
}

/// Sends a JSON merge patch that resumes the pivot or the adoption of `original`.
///
/// Each attempt first reads the object, and fails with a conflict if it has a request to stop that
/// may be newer than `original`.
pub(crate) async fn resume(
    api: &Api<EtcdCluster>,
    original: &EtcdCluster,
    fields: &Value,
    asks_to_stop: fn(&EtcdClusterSpec) -> bool,
) -> kube::Result<EtcdCluster> {
    let name = original.name_any();
    retried(|| async {
        let current = api.get(&name).await?;
        let is_unchanged = current.uid() == original.uid()
            && current.metadata.generation == original.metadata.generation;
        if !is_unchanged && asks_to_stop(&current.spec) {
            return Err(stopped_meanwhile(&name));
        }
        api.patch(&name, &PatchParams::default(), &Patch::Merge(fields)).await
    })
    .await
}

/// The conflict with which a command ends instead of overwriting a newer request.
fn stopped_meanwhile(name: &str) -> kube::Error {
    let message = format!(
        "someone else changed {name} while this command was writing it, and its spec now has \
         holdBootRemoval, abort or release set; to override that, run the command again"
    );
    kube::Error::Api(Box::new(Status { code: 409, message, ..Status::default() }))
}

/// Deletes this object if it still exists. A newer object with the same name stays.
pub(crate) async fn delete<K: Resource + Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    object: &K,
) -> kube::Result<()> {
    let name = object.name_any();
    let same_object = Preconditions { uid: object.uid(), resource_version: None };
    let params = DeleteParams::background().preconditions(same_object);
    let conflict = match retried(|| api.delete(&name, &params)).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
        Err(kube::Error::Api(status)) if status.code == 409 => kube::Error::Api(status),
        result => return result.map(drop),
    };
    // 409 is the response to a different UID, but an admission webhook may send it too.
    let current = retried(|| api.get_opt(&name)).await?;
    let still_exists = current.is_some_and(|current| current.uid() == object.uid());
    if still_exists { Err(conflict) } else { Ok(()) }
}

/// Deletes the object that has this name now, if there is one.
pub(crate) async fn delete_by_name<K: Resource + Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    name: &str,
) -> kube::Result<()> {
    match retried(|| api.get(name)).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        found => delete(api, &found?).await,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::io::{self, ErrorKind};

    use axum::http::StatusCode;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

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
        kube::Error::Api(Box::new(Status { code, ..Status::default() }))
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

    #[tokio::test]
    async fn a_conflict_fails_a_deletion_only_if_the_object_still_exists() {
        let with_uid = |uid: &str| json!({"metadata": {"name": "map", "uid": uid}});
        let stored = with_uid("stored").to_string();
        let responses = axum::routing::get(stored).delete(StatusCode::CONFLICT);
        let client = kube::Client::new(axum::Router::<()>::new().fallback(responses), "default");
        let api = Api::<ConfigMap>::default_namespaced(client);
        for (uid, is_gone) in [("stored", false), ("replaced", true)] {
            let object = serde_json::from_value(with_uid(uid)).unwrap();
            assert_eq!(delete(&api, &object).await.is_ok(), is_gone, "{uid}");
        }
    }
}
