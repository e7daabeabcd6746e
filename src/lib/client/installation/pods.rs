//! Why a pod of the operator is not created, not scheduled or not started.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use etcd_operator_types::names::{AGENT, CLUSTER_LABEL};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, LogParams};
use kube::{Api, Client, ResourceExt};

use super::events;
use super::image::MissingImage;
use crate::clock;

/// Selects the controllers and the agents.
pub const OPERATOR_PODS: &str =
    "app.kubernetes.io/name=etcd-operator,app.kubernetes.io/component in (controller,agent)";
/// Selects the controllers.
pub const CONTROLLERS: &str =
    "app.kubernetes.io/name=etcd-operator,app.kubernetes.io/component=controller";
/// Selects the agents.
pub const AGENTS: &str = "app.kubernetes.io/name=etcd-operator,app.kubernetes.io/component=agent";
/// Selects the controllers, the agents and the quorum guards.
const ALL_PODS: &str = "app.kubernetes.io/name=etcd-operator,app.kubernetes.io/component in \
    (controller,agent,guard)";
/// Says whether a pod is a controller, an agent or a quorum guard.
pub const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

/// For this long, a pod may be Pending in a normal rollout.
const START_TIME: Duration = Duration::from_secs(120);

/// The problems of the controllers, the agents, and the quorum guards of this EtcdCluster. What
/// cannot be listed is left out, because the commands that ask also work without that permission.
pub async fn problems(client: &Client, namespace: &str, cluster: &str) -> Vec<String> {
    let ours = ListParams::default().labels(ALL_PODS);
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let deployments = Api::<Deployment>::namespaced(client.clone(), namespace);
    let daemon_sets = Api::<DaemonSet>::namespaced(client.clone(), namespace);
    let (pods, deployments, agents) =
        tokio::join!(pods.list(&ours), deployments.list(&ours), daemon_sets.get(AGENT));
    let deployments =
        deployments.iter().flatten().filter(|deployment| serves(*deployment, cluster));
    let mut problems = Vec::from_iter(deployments.filter_map(of_deployment));
    if let Ok(agents) = agents {
        problems.extend(of_daemon_set(client, &agents).await);
    }
    let pods = pods.iter().flatten().filter(|pod| serves(*pod, cluster));
    problems.extend(unreachable_nodes(client, pods.clone()).await);
    let pending_pods = pods.clone().filter(|pod| is_pending(pod));
    problems.extend(pending_pods.filter_map(|pod| pending(pod, clock::now())));
    // After a reboot, a pod whose image was pruned keeps the phase Running.
    for missing in pods.filter_map(MissingImage::of) {
        let node = Api::<Node>::all(client.clone()).get(missing.node).await.ok();
        let advice = missing.advice(node.as_ref());
        if !problems.contains(&advice) {
            problems.push(advice);
        }
    }
    problems
}

/// The [`problems`], or else the state of each controller and agent that is not ready. It is for a
/// command that has timed out, so a pod that is only slow to start counts too.
pub async fn causes_of_delay(client: &Client, namespace: &str, cluster: &str) -> Vec<String> {
    let mut causes = problems(client, namespace, cluster).await;
    if !causes.is_empty() {
        return causes;
    }
    let api = Api::<Pod>::namespaced(client.clone(), namespace);
    let Ok(pods) = api.list(&ListParams::default().labels(OPERATOR_PODS)).await else {
        return vec!["the operator's pods cannot be listed".into()];
    };
    let mut components = pods.iter().filter_map(|pod| pod.labels().get(COMPONENT_LABEL));
    if !components.any(|component| component == "controller") {
        causes.push(format!(
            "no controller has a pod; see `kubectl -n {namespace} describe deployment \
             etcd-operator-controller`, and check that kube-controller-manager runs"
        ));
    }
    for pod in pods.iter().filter(|pod| !is_ready(pod)) {
        let why = why_not_ready(client, namespace, pod).await;
        causes.push(format!("pod {}: {why}", pod.name_any()));
    }
    causes
}

/// Names each Node whose kubelet no longer reports, and on which one of these pods is not ready.
pub async fn unreachable_nodes(client: &Client, pods: impl Iterator<Item = &Pod>) -> Vec<String> {
    let names = BTreeSet::from_iter(pods.filter(|pod| !is_ready(pod)).filter_map(node_of));
    let nodes = Api::<Node>::all(client.clone());
    let mut messages = Vec::new();
    for name in names {
        if nodes.get(name).await.is_ok_and(|node| is_unreachable(&node)) {
            messages.push(unreachable(name));
        }
    }
    messages
}

/// The message for a Node that [`is_unreachable`].
pub fn unreachable(name: &str) -> String {
    format!(
        "Node {name} is NotReady, because its kubelet does not report; if that machine is up, run \
         `etcd-operator doctor` on it"
    )
}

/// Whether a node's kubelet no longer reports. Ready=False does not count: a node without CNI
/// reports it, and runs pods on the host's network all the same.
pub fn is_unreachable(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
}

/// The most specific evidence there is: a crashed container's last log line, the kubelet's message,
/// or the last warning Event.
pub async fn why_not_ready(client: &Client, namespace: &str, pod: &Pod) -> String {
    if pod.metadata.deletion_timestamp.is_some() {
        return "terminating".into();
    }
    // This comes first, because after a reboot the container has also exited.
    if let Some(missing) = MissingImage::of(pod) {
        let node = Api::<Node>::all(client.clone()).get(missing.node).await.ok();
        return missing.advice(node.as_ref());
    }
    let container =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten()).next();
    let exit = container.and_then(|container| {
        [&container.state, &container.last_state]
            .into_iter()
            .find_map(|state| state.as_ref()?.terminated.as_ref())
    });
    if let Some(exit) = exit {
        let params = LogParams { tail_lines: Some(1), ..LogParams::default() };
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let log = pods.logs(&pod.name_any(), &params).await.ok();
        let log = log.filter(|line| !line.trim().is_empty());
        let detail = log.or(exit.message.clone()).or(exit.reason.clone()).unwrap_or_default();
        return format!("exited with code {}: {}", exit.exit_code, detail.trim());
    }
    if let Some(obstacle) = obstacle(pod) {
        return obstacle;
    }
    let waiting = container
        .and_then(|container| container.state.as_ref()?.waiting.clone())
        .unwrap_or_default();
    let message = events::last_warning(client, pod, None).await;
    let fallback = if node_of(pod).is_some() { "not ready" } else { "not scheduled yet" };
    message.or(waiting.reason).unwrap_or_else(|| fallback.into())
}

fn is_pending(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"))
}

fn serves(object: &impl ResourceExt, cluster: &str) -> bool {
    object.labels().get(CLUSTER_LABEL).is_none_or(|name| name == cluster)
}

/// Why the API refuses the pods of a Deployment.
pub fn of_deployment(deployment: &Deployment) -> Option<String> {
    let mut conditions = deployment.status.as_ref()?.conditions.iter().flatten();
    let failure = conditions
        .find(|condition| condition.type_ == "ReplicaFailure" && condition.status == "True")?;
    Some(refused(&format!("Deployment {}", deployment.name_any()), failure.message.as_ref()?))
}

/// Why a DaemonSet lacks pods. It has no condition for that, and there is no pod to ask.
pub async fn of_daemon_set(client: &Client, daemon_set: &DaemonSet) -> Option<String> {
    let status = daemon_set.status.as_ref()?;
    let name = daemon_set.name_any();
    if status.observed_generation == daemon_set.metadata.generation
        && status.desired_number_scheduled == 0
    {
        return Some(format!(
            "DaemonSet {name} matches no node; check its nodeSelector, affinity and tolerations"
        ));
    }
    // An Event outlasts its cause, so Events count only while a pod is missing.
    if status.current_number_scheduled >= status.desired_number_scheduled {
        return None;
    }
    let message = events::last_warning(client, daemon_set, Some("FailedCreate")).await?;
    Some(refused(&format!("DaemonSet {name}"), &message))
}

/// Drops the pod's name, which differs in each attempt, so that a repeated refusal is printed once.
fn refused(workload: &str, message: &str) -> String {
    let why = message.split_once(" is forbidden: ").map_or(message, |(_, why)| why);
    format!("{workload} cannot create a pod: {why}")
}

/// The scheduler's reason, if it has found no node for the pod.
pub fn unschedulable(pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let failed = conditions
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")?;
    let why = failed.message.as_ref().or(failed.reason.as_ref())?;
    Some(format!("pod {} cannot be scheduled: {why}", pod.name_any()))
}

/// Why a pod is Pending, unless that is normal.
fn pending(pod: &Pod, now: Timestamp) -> Option<String> {
    // In a rollout, a guard waits for its predecessor to leave the node.
    let is_guard = pod.labels().get(COMPONENT_LABEL).is_some_and(|component| component == "guard");
    if pod.metadata.deletion_timestamp.is_some() || is_guard && is_new(pod, now) {
        return None;
    }
    let name = pod.name_any();
    let overdue = || {
        let hint = "see `kubectl describe pod`";
        (!is_new(pod, now)).then(|| format!("pod {name} is still Pending; {hint}"))
    };
    unschedulable(pod)
        .or_else(|| Some(format!("pod {name} cannot start: {}", obstacle(pod)?)))
        .or_else(overdue)
}

/// The kubelet's reason not to start the container. A normal start has no message.
pub fn obstacle(pod: &Pod) -> Option<String> {
    let container = pod.status.as_ref()?.container_statuses.as_ref()?.first()?;
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    Some(format!("{}: {}", waiting.reason.as_ref()?, waiting.message.as_ref()?))
}

fn is_new(pod: &Pod, now: Timestamp) -> bool {
    let created = pod.creation_timestamp().and_then(|time| Timestamp::from_jiff(time.0));
    created.is_some_and(|created| now.since(created) < START_TIME)
}

/// Whether the pod does not run yet, and nothing is wrong with that.
pub fn is_starting(pod: &Pod, now: Timestamp) -> bool {
    is_pending(pod) && pod.metadata.deletion_timestamp.is_none() && pending(pod, now).is_none()
}

/// Whether the pod has the condition Ready. It loses that also when its node stops reporting.
pub fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The node on which a pod is scheduled.
pub fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_pending_pod_is_reported_unless_that_is_part_of_a_rollout() {
        let no_node =
            json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "full"}]});
        let waiting = |state: Value| json!({"containerStatuses": [{"state": {"waiting": state}}]});
        let no_image = waiting(json!({"reason": "ErrImagePull", "message": "not found"}));
        let creating = waiting(json!({"reason": "ContainerCreating"}));
        for (component, status, age, expected) in [
            ("controller", &no_node, Duration::ZERO, Some("pod p cannot be scheduled: full")),
            ("guard", &no_node, Duration::ZERO, None),
            ("guard", &no_node, START_TIME, Some("pod p cannot be scheduled: full")),
            (
                "agent",
                &no_image,
                Duration::ZERO,
                Some("pod p cannot start: ErrImagePull: not found"),
            ),
            ("agent", &creating, Duration::ZERO, None),
            (
                "agent",
                &creating,
                START_TIME,
                Some("pod p is still Pending; see `kubectl describe pod`"),
            ),
        ] {
            let metadata = json!({
                "name": "p",
                "labels": {COMPONENT_LABEL: component},
                "creationTimestamp": "1970-01-01T00:00:00Z",
            });
            let pod = serde_json::from_value(json!({"metadata": metadata, "status": status}));
            let found = pending(&pod.unwrap(), Timestamp::EPOCH + age);
            assert_eq!(found.as_deref(), expected, "{component} {status} {age:?}");
        }
    }
}
