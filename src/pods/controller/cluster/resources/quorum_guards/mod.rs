//! Quorum guards keep `kubectl drain`, which ignores static pods, from breaking the quorum.
//!
//! Each voter has an ordinary pod beside it, which is ready while the member is. A
//! PodDisruptionBudget allows only as many evictions as the quorum tolerates. An evicted guard can
//! run nowhere else, and returns when its node is uncordoned. No guard is replaced while a voter's
//! node is cordoned, because that node would lose its guard. Voters that join meanwhile get a
//! second Deployment.

mod manifests;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use self::manifests::{Group, Placement};
use crate::cluster::observe::kubeadm;
use crate::cluster::status::events::{self, Resource};
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::{Result, api_error};
use crate::objects::apply_params;
use crate::state::{Applied, GuardImage, Guards, Published, Reported};

const READING: &str = "reading the quorum guards";

/// There are no guards until boot etcd is removed, because it is part of the quorum.
pub(super) async fn apply(
    context: &Context,
    view: &View,
    published: &mut Published,
    reported: &mut Reported,
) {
    if view.is_pivoting() || view.cluster.spec.paused || kubeadm::is_check_only(view) {
        return;
    }
    // Cluster API drains a node at two members, which a guard would block for ever.
    if kubeadm::is_cluster_api(view) {
        return remove(context, view, published, reported).await;
    }
    let voters = view.seats().into_iter().filter(|member| view.is_voter(member));
    let nodes: Placement = voters
        .filter_map(|member| {
            Some((member.spec.node_name.clone(), member.spec.seat.as_ref()?.probe_port.into()))
        })
        .collect();
    place(context, view, published, reported, nodes).await;
}

pub(crate) async fn remove(
    context: &Context,
    view: &View,
    published: &mut Published,
    reported: &mut Reported,
) {
    place(context, view, published, reported, Placement::new()).await;
}

async fn place(
    context: &Context,
    view: &View,
    published: &mut Published,
    reported: &mut Reported,
    nodes: Placement,
) {
    if let Err(error) = sync(context, view, published, nodes).await {
        events::not_applied(context, view, reported, Resource::Guards, &error).await;
    }
}

async fn sync(
    context: &Context,
    view: &View,
    published: &mut Published,
    nodes: Placement,
) -> Result<()> {
    let Some(image) = own_image(context, published).await? else { return Ok(()) };
    // A new set of nodes replaces every guard, so a smaller one waits for the end of the change.
    let held = published.guards.as_ref().map(|last| &last.value.nodes);
    let held = held.filter(|last| has_only_shrunk(last, &nodes));
    let held = held.filter(|_| view.status.is_changing(view.now)).cloned();
    let (is_held, nodes) = (held.is_some(), held.unwrap_or(nodes));
    let wanted = Guards {
        is_held,
        size: view.cluster.spec.size,
        cluster: view.name(),
        taints: custom_taints(view, &nodes),
        is_frozen: nodes.keys().any(|node| view.is_cordoned(node)),
        nodes,
        image,
        owners: view.owners(),
    };
    let last = published.guards.as_ref();
    if last.is_some_and(|last| last.is_current(&wanted, view.now)) {
        return Ok(());
    }
    if last.is_none_or(|last| last.value != wanted) || !is_intact(context, &wanted).await? {
        // The guard of a removed member must not count towards the smaller quorum.
        if last.is_some_and(|last| last.value.nodes.len() > wanted.nodes.len()) {
            apply_deployments(context, &wanted).await?;
            apply_budget(context, &wanted).await?;
        } else {
            apply_budget(context, &wanted).await?;
            apply_deployments(context, &wanted).await?;
        }
    }
    published.guards = Some(Applied { value: wanted, at: view.now });
    Ok(())
}

/// Whether voters have left and none has joined. A new voter needs its guard at once, and no nodes
/// mean that the guards are to be removed.
fn has_only_shrunk(last: &Placement, nodes: &Placement) -> bool {
    nodes.len() < last.len() && !nodes.is_empty() && nodes.keys().all(|it| last.contains_key(it))
}

/// Returns `None` if the controller runs in no pod.
async fn own_image(context: &Context, published: &Published) -> Result<Option<GuardImage>> {
    if let Some(known) = published.guard_image.get() {
        return Ok(known.clone());
    }
    let pod = context
        .api::<Pod>()
        .get_opt(&context.args.holder)
        .await
        .map_err(api_error("reading the controller's own pod"))?;
    let image = pod.and_then(|pod| pod.spec).and_then(|spec| {
        let image = spec.containers.first()?.image.clone()?;
        let secrets = spec.image_pull_secrets.into_iter().flatten();
        Some(GuardImage { image, pull_secrets: secrets.map(|secret| secret.name).collect() })
    });
    Ok(published.guard_image.get_or_init(|| image).clone())
}

fn custom_taints(view: &View, nodes: &BTreeMap<String, i32>) -> BTreeSet<String> {
    let taints =
        nodes.keys().filter_map(|node| view.node(node)?.spec.as_ref()?.taints.as_ref()).flatten();
    taints
        .map(|taint| taint.key.clone())
        .filter(|key| !key.starts_with("node.kubernetes.io/"))
        .collect()
}

async fn is_intact(context: &Context, guards: &Guards) -> Result<bool> {
    let name = Group::Main.name(&guards.cluster);
    let budget =
        context.api::<PodDisruptionBudget>().get_opt(&name).await.map_err(api_error(READING))?;
    let deployment =
        context.api::<Deployment>().get_opt(&name).await.map_err(api_error(READING))?;
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let has_budget = budget.and_then(|budget| budget.spec?.min_available)
        == Some(IntOrString::Int(count(manifests::min_available(guards))));
    let has_replicas = deployment.and_then(|deployment| deployment.spec?.replicas)
        == Some(count(manifests::replicas(guards)));
    Ok(guards.is_frozen || has_budget && has_replicas)
}

async fn apply_budget(context: &Context, guards: &Guards) -> Result<()> {
    let (name, patch) =
        (Group::Main.name(&guards.cluster), Patch::Apply(manifests::budget(guards)));
    let applied = context.api::<PodDisruptionBudget>().patch(&name, &apply_params(), &patch).await;
    applied.map(drop).map_err(api_error("applying the PodDisruptionBudget of the quorum guards"))
}

async fn apply_deployments(context: &Context, guards: &Guards) -> Result<()> {
    let name = Group::Main.name(&guards.cluster);
    let frozen = if guards.is_frozen {
        context.api::<Deployment>().get_opt(&name).await.map_err(api_error(READING))?
    } else {
        None
    };
    let covered = frozen.as_ref().and_then(manifests::covered_nodes);
    let (main, late): (Placement, Placement) = guards
        .nodes
        .clone()
        .into_iter()
        .partition(|(node, _)| covered.as_ref().is_none_or(|covered| covered.contains(node)));
    let replicas = manifests::replicas(guards);
    // Without a node, the pods would have no port to probe.
    if frozen.is_some() || main.is_empty() {
        scale(context, &name, replicas.min(main.len())).await?;
    } else {
        apply_group(context, guards, Group::Main, &main).await?;
    }
    if late.is_empty() || replicas == 0 {
        return scale(context, &Group::Late.name(&guards.cluster), 0).await;
    }
    apply_group(context, guards, Group::Late, &late).await
}

async fn apply_group(
    context: &Context,
    guards: &Guards,
    group: Group,
    nodes: &Placement,
) -> Result<()> {
    let patch = Patch::Apply(manifests::deployment(guards, group, nodes));
    let applied = context
        .api::<Deployment>()
        .patch(&group.name(&guards.cluster), &apply_params(), &patch)
        .await;
    applied.map(drop).map_err(api_error("applying the quorum guards"))
}

/// Changes only the number of replicas, so that no guard is replaced.
async fn scale(context: &Context, name: &str, replicas: usize) -> Result<()> {
    let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
    match context.api::<Deployment>().patch(name, &PatchParams::default(), &patch).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        scaled => scaled.map(drop).map_err(api_error("scaling the quorum guards")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_are_held_only_while_no_voter_lacks_one() {
        let on = |nodes: &str| nodes.chars().map(|node| (node.to_string(), 2381)).collect();
        for (nodes, is_held) in
            [("ab", true), ("c", true), ("abc", false), ("ad", false), ("abcd", false), ("", false)]
        {
            assert_eq!(has_only_shrunk(&on("abc"), &on(nodes)), is_held, "{nodes}");
        }
    }
}
