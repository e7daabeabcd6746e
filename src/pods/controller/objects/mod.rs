//! Reads and writes of API objects that several reconcilers need.

pub(crate) mod backups;
pub(crate) mod clusters;
pub(crate) mod events;
mod member_ext;
pub(crate) mod members;
mod request;

use etcd_operator_client::list;
use etcd_operator_types::names::CLUSTER_LABEL;
use kube::api::{Api, ListParams, PatchParams};
pub(crate) use member_ext::MemberExt;
pub(crate) use request::Request;

use crate::error::{Result, api_error};

/// Lists all objects of a kind in the namespace. One that cannot be decoded is logged and left out.
pub(crate) async fn list_readable<K>(api: &Api<K>, what: &'static str) -> Result<Vec<K>>
where
    K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    K: Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    list::readable(api, &ListParams::default(), list::log_skipped).await.map_err(api_error(what))
}

/// Reads the object that a spec names. No object has a name such as `kube-system/nightly`, for
/// which the client builds no request. A retry would fail again, and the user would see no status.
pub(crate) async fn find_named<K>(api: &Api<K>, name: &str) -> kube::Result<Option<K>>
where
    K: Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    match api.get_opt(name).await {
        Err(kube::Error::BuildRequest(_)) => Ok(None),
        found => found,
    }
}

/// Whether an object was created for this cluster, and does not merely have the expected name.
pub(crate) fn belongs_to(object: &impl kube::Resource, cluster: &str) -> bool {
    let labels = object.meta().labels.as_ref();
    labels.and_then(|labels| labels.get(CLUSTER_LABEL)).is_some_and(|label| label == cluster)
}

/// The parameters of the controller's server-side applies.
pub(crate) fn apply_params() -> PatchParams {
    PatchParams::apply("etcd-operator").force()
}
