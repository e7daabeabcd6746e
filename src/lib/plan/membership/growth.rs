//! Raises the size of a cluster with its control plane, unless a user has chosen a size.
//!
//! kubeadm has one member on each control-plane node. Without growth, the first node would have the
//! only copy of the data, and `kubeadm reset` on that node would erase it.

use crate::base::quorum::is_healthy;
use crate::base::seated;
use crate::{Etcd, Node, NodeName, Observed, Readiness};

/// The smallest size that tolerates the loss of a node. Whether more members are worth their slower
/// writes is the user's decision.
pub const LARGEST_SIZE: u32 = 3;

/// The size to raise `spec.size` to, if there are nodes for more members. `labeled` are the nodes
/// that an administrator has labeled for a member.
#[must_use]
pub fn larger_size(o: &Observed, labeled: &[NodeName]) -> Option<u32> {
    let Etcd::Known { members, .. } = &o.etcd else { return None };
    // A pivot and a restore each work towards a size of their own.
    if o.boot.listed(members).is_some() || o.spec.keeps.is_some() {
        return None;
    }
    let has_member = |node: &Node| {
        seated(o, members).any(|(seat, member)| seat.node == node.name && is_healthy(member))
    };
    // A report that has come back with a backup names the members of another cluster.
    let serves_api = |node: &Node| {
        let mut servers = o.api_servers.iter().filter(|server| server.node == node.name);
        servers.any(|server| members.iter().any(|member| server.lists.contains(&member.id)))
    };
    // The size never falls, so a node that is down or leaving does not count. A node with a wrong
    // address does, so that the status names that cause instead of calling one member healthy.
    let has_joined = |node: &Node| {
        (serves_api(node) || labeled.contains(&node.name))
            && node.readiness != Readiness::NotReady
            && !node.cordoned
    };
    let nodes = o.nodes.iter().filter(|node| has_member(node) || has_joined(node)).count();
    let size = u32::try_from(nodes).map_or(LARGEST_SIZE, |nodes| nodes.min(LARGEST_SIZE));
    (size > o.spec.size).then_some(size)
}
