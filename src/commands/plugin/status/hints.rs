//! The hints of `status`: what an administrator may want to do next, although nothing is wrong.

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_command::mode::Mode;
use etcd_operator_types::{PivotPhase, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt as _};

use crate::recorders::{Agent, Agents};

/// The Nodes without a member, if the cluster could get the hint to scale out. A Node that cannot be
/// read is left out.
pub(super) async fn nodes_without_member(
    client: &Client,
    cluster: &EtcdCluster,
    members: &[EtcdMember],
) -> Vec<Node> {
    if !has_pivoted_to_one_member(cluster) {
        return Vec::new();
    }
    let api = Api::<Node>::all(client.clone());
    let candidates = members.iter().filter(|member| member.spec.role == Role::Candidate);
    let reads = candidates.map(|member| api.get(&member.spec.node_name));
    futures::future::join_all(reads).await.into_iter().flatten().collect()
}

/// The command that scales a cluster of one member to three, if two of these Nodes are free.
pub(super) fn scale_out(
    cluster: &EtcdCluster,
    nodes_without_member: &[Node],
    agents: &Agents,
    now: Timestamp,
) -> Option<String> {
    let is_free = |node: &&Node| {
        let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        cluster.spec.selects(node.labels())
            && !is_cordoned
            && agents.on(&node.name_any(), now) == Agent::Running
    };
    let free = Vec::from_iter(nodes_without_member.iter().filter(is_free).map(Node::name_any));
    let (last, others) = free.split_last()?;
    (has_pivoted_to_one_member(cluster) && !others.is_empty()).then(|| {
        format!(
            "{} and {last} are free to run a member. With three members, etcd tolerates the loss of \
             one node:\n  kubectl -n {} scale etcd/{} --replicas=3",
            others.join(", "),
            cluster.namespace().unwrap_or_default(),
            cluster.name_any()
        )
    })
}

fn has_pivoted_to_one_member(cluster: &EtcdCluster) -> bool {
    let phase = cluster.status.as_ref().and_then(|status| status.pivot.as_ref()?.phase());
    Mode::of_spec(&cluster.spec).needs_pivot
        && phase == Some(PivotPhase::Complete)
        && cluster.spec.size == 1
}
