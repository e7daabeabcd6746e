//! The node that an administrator wants to lead.
//!
//! `kubectl etcd move-leader` removes its annotation once the node leads. The controller remembers
//! that node, or it would take the leadership from a worker again at once.

use etcd_operator_types::{NodeName, names};
use kube::ResourceExt as _;

use crate::cluster::view::View;
use crate::state::Listed;

/// The node in the annotation, or else the one that was `chosen` earlier.
pub(super) fn wanted(view: &View, chosen: Option<&NodeName>) -> Option<NodeName> {
    view.cluster.annotations().get(names::LEADER).map(NodeName::from).or_else(|| chosen.cloned())
}

/// The wanted node, if its member leads. A reading without a leader changes nothing.
pub(crate) fn chosen(view: &View, before: Option<NodeName>) -> Option<NodeName> {
    if !view.listed().iter().any(Listed::is_leader) {
        return before;
    }
    wanted(view, before.as_ref()).filter(|node| {
        let member = view.member_of(node.as_str());
        member.and_then(|member| view.listed_member(member)).is_some_and(Listed::is_leader)
    })
}
