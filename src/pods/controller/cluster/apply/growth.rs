//! Lets `spec.size` grow with the control plane, until a user chooses a size.

use etcd_operator_api::growth::{self, GROWS_FROM, MEMBER_LABEL};
use etcd_operator_plan::membership::growth::{LARGEST_SIZE, larger_size};
use etcd_operator_types::NodeName;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::cluster::observe;
use crate::cluster::status::events::{self, Resource};
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::Result;
use crate::objects::clusters;
use crate::state::ClusterState;

/// Returns whether the EtcdCluster was changed. A refusal by the API blocks no repair of etcd.
pub(crate) async fn run(context: &Context, view: &View, state: &mut ClusterState) -> Result<bool> {
    let Some(change) = change(context, view, state) else { return Ok(false) };
    match clusters::merge(context, &view.cluster, change).await {
        Ok(()) => Ok(true),
        Err(error) if error.is_conflict() => Err(error),
        Err(error) => {
            events::not_applied(context, view, &mut state.reported, Resource::Size, &error).await;
            Ok(false)
        }
    }
}

/// The size and the annotation change in one write. Otherwise a crash in between would make the new
/// size look like a user's choice.
fn change(context: &Context, view: &View, state: &ClusterState) -> Option<Value> {
    view.cluster.annotations().get(GROWS_FROM)?;
    if !growth::is_automatic(&view.cluster) {
        return Some(json!({"metadata": {"annotations": {GROWS_FROM: null}}}));
    }
    if !view.is_boot_removed() || i64::from(view.cluster.spec.size) >= i64::from(LARGEST_SIZE) {
        return None;
    }
    let labeled = view.nodes.iter().filter(|node| node.labels().contains_key(MEMBER_LABEL));
    let labeled = Vec::from_iter(labeled.map(|node| NodeName(node.name_any())));
    let size = larger_size(&observe::observed(context, view, state), &labeled)?;
    tracing::info!(size, "raising spec.size to follow the control plane");
    let metadata = json!({"annotations": {GROWS_FROM: size.to_string()}});
    Some(json!({"metadata": metadata, "spec": {"size": size}}))
}
