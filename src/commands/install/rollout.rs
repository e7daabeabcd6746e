//! Waits until the operator runs, and explains why it does not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_operator_client::clock::{self, Instant};
use etcd_operator_client::installation::image::{self, MissingImage};
use etcd_operator_client::installation::pods::{
    self, COMPONENT_LABEL, is_unreachable, node_of, why_not_ready,
};
use etcd_operator_command::api_error::describe;
use etcd_operator_command::output::{count, errln};
use etcd_operator_command::progress::Follower;
use etcd_operator_types::json::{items, optional_text, text};
use etcd_operator_types::names::LEASE;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};

use super::error::InstallError;
use super::installed::CONTROL_PLANE_LABEL;
use super::manifests;
use super::names::{AGENT, CONTROLLER};
use super::objects::{self, Id};

/// Reading the operator's state normally takes milliseconds.
const SLOW_READ: Duration = Duration::from_secs(2);
/// How long a node may lack an image that is in no registry. The image may just have been loaded,
/// which the kubelet notices at its next attempt, within 15 s.
const LOAD_PATIENCE: Duration = Duration::from_secs(30);
/// How long pulls from a registry may fail. The kubelet makes four attempts in this time.
const PULL_PATIENCE: Duration = Duration::from_secs(120);

/// Waits until the API serves our kinds, so that `pivot` or `kubectl apply` can follow at once.
pub(crate) async fn crds_established(
    client: &Client,
    timeout: Duration,
) -> Result<(), InstallError> {
    let mut follower = Follower::new(timeout);
    for id in manifests::crds()?.iter().map(Id::of) {
        loop {
            let crd = objects::get(client, &id).await?.unwrap_or_default();
            let conditions = items(&crd, "/status/conditions");
            if conditions
                .iter()
                .any(|c| text(c, "/type") == "Established" && text(c, "/status") == "True")
            {
                break;
            }
            if follower.has_timed_out() {
                let messages: Vec<&str> = conditions
                    .iter()
                    .filter_map(|condition| optional_text(condition, "/message"))
                    .collect();
                let problems = vec![format!("{id} is not established: {}", messages.join("; "))];
                return Err(InstallError::NotRunning { seconds: timeout.as_secs(), problems });
            }
            follower.pause().await;
        }
    }
    Ok(())
}

/// Waits until both workloads have rolled out and a controller holds the Lease, which shows that
/// the pods reach the API. Returns a summary.
pub(crate) async fn operator_running(
    client: &Client,
    namespace: &str,
    timeout: Duration,
) -> Result<String, InstallError> {
    let mut follower = Follower::new(timeout).printing(|_, text| errln!("Still waiting: {text}"));
    let mut reported = BTreeSet::new();
    let mut failing_pulls = FailingPulls::default();
    loop {
        let requested = clock::instant();
        let state = State::read(client, namespace).await;
        let took = requested.elapsed();
        match &state {
            Ok(state) if state.is_running() => return Ok(state.summary()),
            Ok(state) => {
                let new = state.obstacles().filter(|obstacle| reported.insert(obstacle.clone()));
                new.for_each(|problem| follower.print(&problem));
            }
            // The API may be restarting.
            Err(_) => follower.back_off(),
        }
        let lacks_image = state.as_ref().is_ok_and(|state| failing_pulls.have_lasted(state));
        let gives_up = lacks_image || follower.has_timed_out();
        // Finding the problems takes further requests, so it is done only when they are printed.
        if gives_up || follower.is_silent() {
            let mut problems = match &state {
                Ok(state) => state.problems(client, namespace).await,
                Err(error) => vec![format!("a request to the API failed: {}", describe(error))],
            };
            if state.is_ok() && took >= SLOW_READ {
                let seconds = took.as_secs();
                problems.insert(0, format!("the API is slow: reading this state took {seconds} s"));
            }
            if gives_up {
                let seconds = follower.elapsed().min(timeout).as_secs();
                return Err(InstallError::NotRunning { seconds, problems });
            }
            problems.iter().for_each(|problem| follower.print(problem));
        }
        follower.pause().await;
    }
}

/// Since when each pod has been waiting for its image, by the pod's name.
#[derive(Default)]
struct FailingPulls(BTreeMap<String, Instant>);

impl FailingPulls {
    /// Records the state. Returns whether a pod has waited for so long that its image will not come.
    fn have_lasted(&mut self, state: &State) -> bool {
        let earlier = std::mem::take(&mut self.0);
        let mut has_lasted = false;
        for pod in &state.pods {
            let Some(missing) = MissingImage::of(pod) else { continue };
            let since = earlier.get(&pod.name_any()).copied().unwrap_or_else(clock::instant);
            let patience =
                if image::is_in_no_registry(missing.image) { LOAD_PATIENCE } else { PULL_PATIENCE };
            has_lasted |= since.elapsed() >= patience;
            self.0.insert(pod.name_any(), since);
        }
        has_lasted
    }
}

struct State {
    /// The control-plane nodes, and the other nodes on which a pod is not ready.
    nodes: Vec<Node>,
    controller: Deployment,
    agent: DaemonSet,
    /// The controllers and agents on reachable nodes.
    pods: Vec<Pod>,
    /// Why the workloads have too few pods.
    missing_pods: Vec<String>,
    /// The nodes whose kubelet does not report. Their agents cannot be waited for.
    unreachable: Vec<String>,
    leader: Option<String>,
}

impl State {
    async fn read(client: &Client, namespace: &str) -> Result<Self, kube::Error> {
        let control_plane = ListParams::default().labels(CONTROL_PLANE_LABEL);
        let all_nodes = Api::<Node>::all(client.clone());
        let mut nodes = all_nodes.list(&control_plane).await?.items;
        let controller = Api::namespaced(client.clone(), namespace).get(CONTROLLER).await?;
        let agent = Api::namespaced(client.clone(), namespace).get(AGENT).await?;
        let ours = ListParams::default().labels(pods::OPERATOR_PODS);
        let mut pods = Api::<Pod>::namespaced(client.clone(), namespace).list(&ours).await?.items;
        // A wider affinity puts agents on workers too.
        for name in pods.iter().filter(|pod| !is_ready(pod)).filter_map(node_of) {
            if nodes.iter().all(|node| node.name_any() != name) {
                nodes.extend(all_nodes.get_opt(name).await?);
            }
        }
        let unreachable: Vec<String> =
            nodes.iter().filter(|node| is_unreachable(node)).map(Node::name_any).collect();
        pods.retain(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            !matches!(phase, Some("Failed" | "Succeeded"))
                && !node_of(pod).is_some_and(|node| unreachable.iter().any(|name| name == node))
        });
        let lease = Api::<Lease>::namespaced(client.clone(), namespace).get_opt(LEASE).await?;
        let of_agent = pods::of_daemon_set(client, &agent).await;
        Ok(Self {
            missing_pods: pods::of_deployment(&controller).into_iter().chain(of_agent).collect(),
            nodes,
            controller,
            agent,
            pods,
            unreachable,
            leader: lease.and_then(|lease| lease.spec?.holder_identity),
        })
    }

    fn is_running(&self) -> bool {
        self.pending_rollouts().is_empty() && self.pods.iter().all(is_ready) && self.has_leader()
    }

    /// What will not resolve by waiting.
    fn obstacles(&self) -> impl Iterator<Item = String> {
        let unschedulable = self.pods.iter().filter_map(pods::unschedulable);
        unschedulable.chain(self.missing_pods.iter().cloned()).chain(self.missing_images())
    }

    /// The advice for each node that lacks the image.
    fn missing_images(&self) -> BTreeSet<String> {
        let advice = |missing: MissingImage<'_>| {
            missing.advice(self.nodes.iter().find(|node| node.name_any() == missing.node))
        };
        self.pods.iter().filter_map(MissingImage::of).map(advice).collect()
    }

    fn has_leader(&self) -> bool {
        self.pods.iter().any(|pod| pod.metadata.name == self.leader)
    }

    fn pending_rollouts(&self) -> Vec<String> {
        let unobserved =
            |name: &str| format!("kube-controller-manager has not processed {name} yet");
        let mut pending = Vec::new();

        let status = self.controller.status.clone().unwrap_or_default();
        let wanted = self.controller.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
        let done = status.updated_replicas.min(status.available_replicas).unwrap_or(0);
        if status.observed_generation < self.controller.metadata.generation {
            pending.push(unobserved(&format!("Deployment {CONTROLLER}")));
        } else if done < wanted {
            pending.push(format!("{done} of {wanted} controllers are up to date and available"));
        }

        let status = self.agent.status.clone().unwrap_or_default();
        let wanted = (status.desired_number_scheduled
            - i32::try_from(self.unreachable.len()).unwrap_or(0))
        .max(1);
        let done = status.updated_number_scheduled.min(status.number_available).unwrap_or(0);
        if status.observed_generation < self.agent.metadata.generation {
            pending.push(unobserved(&format!("DaemonSet {AGENT}")));
        } else if done < wanted {
            pending.push(format!("{done} of {wanted} agents are up to date and available"));
        }
        pending
    }

    fn summary(&self) -> String {
        let of = |component: &str| {
            let labels = self.pods.iter().filter_map(|pod| pod.labels().get(COMPONENT_LABEL));
            count(labels.filter(|label| *label == component).count(), component)
        };
        let skipped = if self.unreachable.is_empty() {
            String::new()
        } else {
            format!(" (unreachable: {})", self.unreachable.join(", "))
        };
        format!("{}, {}{skipped}", of("controller"), of("agent"))
    }

    async fn problems(&self, client: &Client, namespace: &str) -> Vec<String> {
        let mut problems = self.pending_rollouts();
        problems.extend(self.obstacles());
        for pod in
            self.pods.iter().filter(|pod| !is_ready(pod) && pods::unschedulable(pod).is_none())
        {
            let place = node_of(pod).map(|node| format!(" on {node}")).unwrap_or_default();
            let why = why_not_ready(client, namespace, pod).await;
            problems.push(format!("pod {}{place}: {why}", pod.name_any()));
        }
        if problems.is_empty() {
            problems.push(format!(
                "no controller holds Lease {LEASE} yet; see kubectl -n {namespace} logs deployment/{CONTROLLER}"
            ));
        }
        problems
    }
}

fn is_ready(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && pods::is_ready(pod)
}
