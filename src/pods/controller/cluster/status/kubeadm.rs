//! What the status says about the adoption of a kubeadm cluster's etcd.

use etcd_operator_api::cluster::{AdoptedNode, AdoptionStatus};
use etcd_operator_api::condition::{ConditionReason, ConditionType};
use etcd_operator_plan::{AdoptionState, KubeadmNode, Observed, Plan, kubeadm};
use etcd_operator_types::{AdoptionPhase, NodeName};

use super::conditions::Conditions;
use crate::cluster::observe;
use crate::cluster::view::View;
use crate::state::Listed;

pub(super) fn status(view: &View, observed: &Observed, plan: &Plan) -> Option<AdoptionStatus> {
    let (phase, previous) = (kubeadm::phase(observed, plan)?, view.status.kubeadm.clone());
    let previous = previous.unwrap_or_default();
    let is_known = view.etcd.is_ok();
    let size = view.listed().len().max(observe::kubeadm::size(view));
    let pause = i64::try_from(kubeadm::pause(observed).as_secs()).unwrap_or(i64::MAX);
    let is_early =
        matches!(phase, AdoptionPhase::Checking | AdoptionPhase::Checked | AdoptionPhase::Adopting);
    let backup = observe::kubeadm::recent_backup(view).filter(|_| is_early);
    // Keep the previous estimate after a check, because the pods that measured it are removed.
    let has_estimate = is_known && !observe::kubeadm::was_checked(view);
    let node = |node: &KubeadmNode| AdoptedNode {
        name: node.name.to_string(),
        state: state(&node.state).to_owned(),
        image: node.image.clone(),
    };
    Some(AdoptionStatus {
        phase: phase.to_string(),
        size: if is_known { i32::try_from(size).unwrap_or(i32::MAX) } else { previous.size },
        pause_seconds: if has_estimate { pause } else { previous.pause_seconds },
        backup: backup.or(previous.backup),
        nodes: observed.kubeadm.as_ref()?.nodes.iter().map(node).collect(),
    })
}

fn state(state: &AdoptionState) -> &'static str {
    match state {
        AdoptionState::Unknown => "Unknown",
        AdoptionState::Unsupported { .. } => "Unsupported",
        AdoptionState::Kubeadm { .. } => "Kubeadm",
        AdoptionState::Adopting => "Adopting",
        AdoptionState::Adopted => "Adopted",
        AdoptionState::Outdated => "Outdated",
        AdoptionState::Releasing => "Releasing",
    }
}

/// The node of a member of a cluster that is not adopted, as after a check or a release. No member
/// has a seat then, and that makes none of them foreign.
pub(super) fn unadopted_node<'a>(observed: &'a Observed, member: &Listed) -> Option<&'a String> {
    let kubeadm = observed.kubeadm.as_ref().filter(|_| observed.seats.is_empty())?;
    let node = kubeadm.nodes.iter().find(|node| member.peer_urls.contains(&node.peer_url))?;
    matches!(node.state, AdoptionState::Kubeadm { .. }).then_some(&node.name.0)
}

/// Describes the nodes for which `describe` has a text.
pub(super) fn nodes(
    observed: &Observed,
    describe: fn(&KubeadmNode) -> Option<String>,
) -> Vec<String> {
    let nodes = observed.kubeadm.iter().flat_map(|kubeadm| &kubeadm.nodes);
    nodes.filter_map(|node| Some(format!("{}: {}", node.name, describe(node)?))).collect()
}

/// kubeadm reports an upgrade as soon as it has written the manifest, so this condition tells when
/// the members run it.
pub(super) fn record_condition(observed: &Observed, conditions: &mut Conditions<'_>) {
    if observed.kubeadm.is_some() {
        let pending = nodes(observed, pending_rollout);
        conditions.unless(
            ConditionType::ManifestsApplied,
            &pending,
            ConditionReason::RolloutPending,
        );
    }
}

fn pending_rollout(node: &KubeadmNode) -> Option<String> {
    (node.state == AdoptionState::Outdated)
        .then(|| format!("the member does not run its changed manifest ({}) yet", node.image))
}

pub(super) fn silent(node: &KubeadmNode) -> Option<String> {
    (node.state == AdoptionState::Unknown).then(|| "it has not reported on etcd.yaml".into())
}

pub(super) fn unprepared(node: &KubeadmNode) -> Option<String> {
    if let AdoptionState::Kubeadm { missing } = &node.state { missing.clone() } else { None }
}

pub(super) fn in_transition(node: &KubeadmNode) -> Option<String> {
    match node.state {
        AdoptionState::Adopting => Some("taking over from kubeadm's pod".into()),
        AdoptionState::Releasing => Some("starting kubeadm's pod".into()),
        _ => None,
    }
}

/// Whether a node's member is being taken over from kubeadm's pod, or given back to it.
pub(super) fn is_changing_hands(observed: &Observed, name: &NodeName) -> bool {
    let mut nodes = observed.kubeadm.iter().flat_map(|kubeadm| &kubeadm.nodes);
    nodes.any(|node| node.name == *name && in_transition(node).is_some())
}
