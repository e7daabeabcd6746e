//! Lets `spec.size` grow with the control plane, until a user chooses a size, and lets the cluster
//! use labeled workers.

use etcd_operator_api::growth::{self, GROWS_FROM, MEMBER_LABEL};
use etcd_operator_api::workers::{self, USES_LABEL};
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
    let change = use_label(view).or_else(|| change(context, view, state));
    let Some(change) = change else { return Ok(false) };
    match clusters::merge(context, &view.cluster, change).await {
        Ok(()) => Ok(true),
        Err(error) if error.is_conflict() => Err(error),
        Err(error) => {
            events::not_applied(context, view, &mut state.reported, Resource::Size, &error).await;
            Ok(false)
        }
    }
}

/// Gives the label its meaning while that gives keys to no further node.
fn use_label(view: &View) -> Option<Value> {
    let is_undecided = !view.cluster.annotations().contains_key(USES_LABEL);
    let has_seat = |name: String| view.seats().iter().any(|seat| seat.spec.node_name == name);
    let mut labeled = view.all_nodes.iter().filter(|node| workers::is_labeled(node.labels()));
    let is_harmless = labeled.all(|node| has_seat(node.name_any()));
    (is_undecided && is_harmless && workers::applies_to(&view.cluster) && view.is_boot_removed())
        .then(|| json!({"metadata": {"annotations": {USES_LABEL: "true"}}}))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::{node, seated, view};

    #[test]
    fn the_label_is_not_used_while_a_worker_without_a_member_has_it() {
        let mut view = view(Vec::new());
        let pivot = json!({"phase": "Complete", "bootRemoved": "2026-01-01T00:00:00Z"});
        view.status.pivot = serde_json::from_value(pivot).unwrap();
        assert!(use_label(&view).is_some());

        let mut worker = node("cp1", &["10.0.0.7"]);
        worker.labels_mut().insert(MEMBER_LABEL.into(), String::new());
        view.all_nodes.push(worker);
        assert_eq!(use_label(&view), None);
        view.members.push(seated("etcd:v3.6.16", json!({})));
        assert!(use_label(&view).is_some());

        view.cluster.annotations_mut().insert(USES_LABEL.into(), "false".into());
        assert_eq!(use_label(&view), None, "an administrator has decided");
    }
}
