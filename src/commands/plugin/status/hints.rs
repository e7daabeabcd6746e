//! The hints of `status`: what an administrator may want to do next, although nothing is wrong.

use std::time::Duration;

use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::{growth, workers};
use etcd_operator_client::installation::pods::{self, COMPONENT_LABEL};
use etcd_operator_command::links::SHUT_DOWN;
use etcd_operator_command::mode::Mode;
use etcd_operator_plan::membership::growth::LARGEST_SIZE;
use etcd_operator_types::names::CLUSTER_LABEL;
use etcd_operator_types::{PivotPhase, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use kube::api::ListParams;

use super::nodes::{Nodes, is_cordoned};
use super::observed::Observed;
use crate::recorders::Agent;
use crate::session::Session;
use crate::verdict::Verdict;

/// A node that has joined gets its member within this time, unless something is in the way.
const JOIN_TIME: Duration = Duration::from_secs(120);

/// The cordoned nodes whose quorum guard has not been evicted.
pub(super) async fn undrained_nodes(
    session: &Session,
    cluster: &str,
    nodes: &Nodes,
) -> Vec<String> {
    if !nodes.iter().any(is_cordoned) {
        return Vec::new();
    }
    let selector = format!("{COMPONENT_LABEL}=guard,{CLUSTER_LABEL}={cluster}");
    let guards = session.api::<Pod>().list(&ListParams::default().labels(&selector)).await;
    let staying = guards.iter().flatten().filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let guarded = staying.filter_map(pods::node_of);
    guarded.filter(|name| nodes.get(name).is_some_and(is_cordoned)).map(str::to_owned).collect()
}

impl Observed {
    pub(super) fn hints(&self, verdict: Verdict) -> Vec<String> {
        let of_size = || if self.is_growing() { Some(self.growth()) } else { self.scale_out() };
        let of_size = (verdict == Verdict::Healthy).then(of_size).flatten();
        of_size.into_iter().chain(self.shutdown()).collect()
    }

    /// A node that has just joined, and for which the controller is about to raise the size.
    pub(super) fn joining_node(&self) -> Option<String> {
        let is_new = |node: &&Node| {
            let member =
                self.members.iter().find(|member| member.spec.node_name == node.name_any());
            let created =
                node.creation_timestamp().max(member.and_then(EtcdMember::creation_timestamp));
            let created = created.and_then(|time| Timestamp::from_jiff(time.0));
            created.is_some_and(|created| self.now.since(created) < JOIN_TIME)
        };
        self.free_nodes().find(is_new).filter(|_| self.is_growing()).map(Node::name_any)
    }

    fn is_growing(&self) -> bool {
        self.has_pivoted()
            && growth::is_automatic(&self.cluster)
            && i64::from(self.cluster.spec.size) < i64::from(LARGEST_SIZE)
    }

    fn growth(&self) -> String {
        let rule = "The size follows the control plane, up to three members.";
        match self.free_nodes().next() {
            None => format!("{rule} Each control-plane node that joins gets one."),
            Some(node) => format!(
                "{rule} {} gets one once that node is up, with its agent and its API server.",
                node.name_any()
            ),
        }
    }

    /// The command that scales a cluster of one member to three, if two nodes are free.
    fn scale_out(&self) -> Option<String> {
        let has_agent = |name: &String| self.agents.on(name, self.now) == Agent::Running;
        let free = Vec::from_iter(self.free_nodes().map(Node::name_any).filter(has_agent));
        let (last, others) = free.split_last()?;
        (self.has_pivoted() && self.cluster.spec.size == 1 && !others.is_empty()).then(|| {
            format!(
                "{} and {last} are free to run a member. With three members, etcd tolerates the \
                 loss of one node:\n  kubectl -n {} scale etcd/{} --replicas=3",
                others.join(", "),
                self.cluster.namespace().unwrap_or_default(),
                self.cluster.name_any()
            )
        })
    }

    /// A drain that the guards refuse looks like a hang, and its own output cannot name the way out.
    fn shutdown(&self) -> Option<String> {
        let node = self.undrained_nodes.iter().min()?;
        Some(format!(
            "{node} is cordoned, and still has its quorum guard. A drain waits until etcd can spare \
             that member. Only to shut down all nodes, use `kubectl drain --disable-eviction`; see \
             {SHUT_DOWN}"
        ))
    }

    /// The uncordoned Nodes that the cluster selects, and that have no member.
    fn free_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| {
            let is_on_node = |member: &EtcdMember| {
                member.spec.role == Role::Member && member.spec.node_name == node.name_any()
            };
            workers::selects(&self.cluster, node.labels())
                && !is_cordoned(node)
                && !self.members.iter().any(is_on_node)
        })
    }

    fn has_pivoted(&self) -> bool {
        let phase = self.cluster.status.as_ref().and_then(|status| status.pivot.as_ref()?.phase());
        Mode::of_spec(&self.cluster.spec).needs_pivot && phase == Some(PivotPhase::Complete)
    }
}
