//! Which members have no agent, and why. Without one, nothing renews a member's certificates, backs
//! it up or repairs it.

use std::collections::BTreeMap;

use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_api::growth::MEMBER_LABEL;
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_client::installation::pods;
use etcd_operator_command::mode::Mode;
use etcd_operator_types::names::AGENT;
use kube::ResourceExt as _;

use super::observed::Observed;
use crate::recorders::{Agent, Agents};
use crate::session::Session;

/// A member's node that runs no agent.
pub(super) struct Silent<'a> {
    pub(super) node: &'a str,
    /// The cause, with the next step.
    pub(super) cause: String,
}

/// Why each agent's pod that is not ready is so, by node.
pub(super) async fn pod_causes(session: &Session, agents: &Agents) -> BTreeMap<String, String> {
    let mut causes = BTreeMap::new();
    for pod in agents.0.iter().flatten().filter(|pod| !pods::is_ready(pod)) {
        let Some(node) = pods::node_of(pod) else { continue };
        let why = pods::why_not_ready(&session.client(), &session.namespace, pod).await;
        causes.insert(node.to_owned(), format!("pod {}: {why}", pod.name_any()));
    }
    causes
}

impl Observed {
    pub(super) fn silent_agents(&self) -> impl Iterator<Item = Silent<'_>> {
        let members = self.members.iter().filter(|member| member.spec.role == Role::Member);
        members.filter_map(|member| {
            Some(Silent { node: &member.spec.node_name, cause: self.why_silent(member)? })
        })
    }

    /// The Node comes first, because a pod stays ready for a while after its node has gone.
    fn why_silent(&self, member: &EtcdMember) -> Option<String> {
        let name = &member.spec.node_name;
        let node = self.nodes.get(name);
        if self.nodes.is_deleted(member) {
            return Some("its Node was deleted; if that machine stays, restart its kubelet".into());
        }
        if node.is_some_and(pods::is_unreachable) {
            return Some(pods::unreachable(name));
        }
        if self.agents.on(name, self.now) != Agent::Down {
            return None;
        }
        if let Some(cause) = self.agent_pod_causes.get(name) {
            return Some(cause.clone());
        }
        // With a selector of its own, the agent need not run by either label. Such a node may be a
        // worker, to which the label would give the datastore's keys.
        let spec = &self.cluster.spec;
        let needs_label = Mode::of_spec(spec).is_datastore
            && spec.pod.iter().all(|pod| pod.node_selector.is_empty());
        let has_label = |label| node.is_none_or(|node| node.labels().contains_key(label));
        if needs_label && !has_label(CONTROL_PLANE_LABEL) && !has_label(MEMBER_LABEL) {
            let label = self.label_for(member);
            return Some(format!(
                "its Node lacks the label {label}; run `kubectl label node {name} {label}=`, and \
                 check that the Node still has its taints"
            ));
        }
        let namespace = self.cluster.namespace().unwrap_or_default();
        Some(format!("it has no pod; see `kubectl -n {namespace} describe daemonset {AGENT}`"))
    }

    /// A worker must not be made a control-plane node.
    fn label_for(&self, member: &EtcdMember) -> &'static str {
        let is_worker = Mode::of_spec(&self.cluster.spec).needs_pivot
            && member.status.as_ref().is_some_and(|status| status.api_servers.is_empty());
        if is_worker { MEMBER_LABEL } else { CONTROL_PLANE_LABEL }
    }
}
