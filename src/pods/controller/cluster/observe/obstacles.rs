//! What keeps a new member off a node, as the planner's input.

use std::net::IpAddr;

use etcd_operator_api::member::EtcdMember;
use etcd_operator_api::workers;
use etcd_operator_plan::Obstacle;
use etcd_operator_plan::membership::numbering::generation_in;
use etcd_operator_types::{NodeName, url};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

use super::{kubeadm, preflight};
use crate::cluster::view::View;
use crate::nodes;
use crate::objects::MemberExt as _;
use crate::state::Listed;

/// The obstacle of an eligible node.
pub(super) fn of(view: &View, node: &Node) -> Option<Obstacle> {
    let name = node.name_any();
    // Without an EtcdMember, the agent could not learn of a seat.
    let Some(member) = view.member_of(&name) else { return Some(Obstacle::Unreported) };
    // A replacement has the name of the removed member, so the keeper must know of the removal.
    let is_read =
        member.order().is_some_and(|order| order.sequence <= member.known_order().sequence);
    let may_get_seat = view.mode.places_members || kubeadm::is_replaced(view, member) && is_read;
    if !may_get_seat {
        return Some(Obstacle::NotPlacedByOperator);
    }
    if !view.mode.serves_api && !member.has_reported() {
        return Some(Obstacle::Unreported);
    }
    if view.has_foreign_etcd(member) {
        return Some(Obstacle::OtherEtcd);
    }
    if view.mode.serves_api && view.etcd.is_err() {
        return None;
    }
    let Some(address) = view.member_ip(&name) else {
        return Some(shared_address(view, node).unwrap_or(Obstacle::NoAddress));
    };
    if view.etcd.is_ok() && is_in_use(view, &name, address) {
        return Some(Obstacle::AddressInUse(address));
    }
    // An installer's boot etcd need not compare a peer's address with its certificate.
    other_source(view, member).filter(|_| !view.is_boot_listed())
}

/// The Nodes that were read and are not eligible. The control-plane nodes that a standalone cluster
/// does not select are left out, because that cluster is not meant to run there.
pub(super) fn ineligible_nodes(view: &View) -> Vec<(NodeName, Obstacle)> {
    let obstacle = |node: &Node| {
        if preflight::is_selected(&view.cluster, node) {
            nodes::ips(node).is_empty().then_some(Obstacle::NoAddress)
        } else if workers::applies_to(&view.cluster) && workers::is_labeled(node.labels()) {
            Some(Obstacle::LabelNotUsed)
        } else {
            view.mode.serves_api.then_some(Obstacle::NotSelected)
        }
    };
    let named = |node: &Node| Some((NodeName(node.name_any()), obstacle(node)?));
    view.all_nodes.iter().filter_map(named).collect()
}

fn shared_address(view: &View, node: &Node) -> Option<Obstacle> {
    let address = *nodes::ips(node).first().filter(|_| view.mode.uses_node_addresses)?;
    let mut others = view.nodes.iter().filter(|other| other.metadata.name != node.metadata.name);
    let other = others.find(|other| nodes::ips(other).contains(&address))?;
    Some(Obstacle::SharedAddress { address, with: NodeName(other.name_any()) })
}

/// Whether another node's seat or a foreign member has the peer URL at this address.
fn is_in_use(view: &View, node: &str, address: IpAddr) -> bool {
    let peer_url = url::https(address, view.ports().peer);
    let is_of_other_seat = |other: &&EtcdMember| {
        other.spec.node_name != node
            && other.order().is_some_and(|order| order.peer_url == peer_url)
    };
    let is_foreign = |listed: &Listed| {
        let is_own = listed.name.is_empty() || generation_in(&listed.name, node).is_some();
        listed.peer_urls.contains(&peer_url) && !is_own
    };
    view.seats().iter().any(is_of_other_seat) || view.listed().iter().any(is_foreign)
}

/// A healthy voter that the node reaches from an address for which it gets no certificate. The
/// route to a voter that is down says nothing, because that voter's address may be gone.
pub(crate) fn other_source(view: &View, member: &EtcdMember) -> Option<Obstacle> {
    if !view.mode.uses_node_addresses || view.is_boot_behind_service() {
        return None;
    }
    let sources = &member.status.as_ref()?.source_addresses;
    let own = view.own_ips(view.node(&member.spec.node_name)?);
    let voters = view.listed().iter().filter(|listed| !listed.is_learner && listed.is_healthy());
    let peer_urls = voters.flat_map(|voter| &voter.peer_urls);
    peer_urls.filter_map(|peer_url| url::address(peer_url)).find_map(|peer| {
        let peer = peer.ip();
        let address = *own.first()?;
        let source: IpAddr = sources.get(&peer.to_string())?.parse().ok()?;
        let is_on_this_node = source == peer;
        let is_rejected = !is_on_this_node && !own.contains(&source);
        is_rejected.then_some(Obstacle::OtherSource { address, peer, source })
    })
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::Role;
    use serde_json::json;

    use super::*;
    use crate::cluster::testing::{answer, listed, member, node, reading, view};

    /// The obstacle of cp1, which reaches the voter at 10.0.0.7 from `source`.
    fn obstacle(nodes: Vec<Node>, source: &str) -> Option<Obstacle> {
        let mut view = view(nodes.clone());
        let peer_urls = vec!["https://10.0.0.7:2380".into()];
        view.etcd = reading(vec![Listed { peer_urls, ..listed(7, Some(answer())) }]);
        let sources = json!({"10.0.0.7": source, "203.0.113.9": "203.0.113.1"});
        view.members.push(member(Role::Candidate, json!({"sourceAddresses": sources})));
        of(&view, &nodes[0])
    }

    #[test]
    fn a_node_without_an_etcd_member_gets_no_seat() {
        let cp1 = node("cp1", &["10.0.0.9"]);
        let mut view = view(vec![cp1.clone()]);
        assert_eq!(of(&view, &cp1), Some(Obstacle::Unreported));
        view.members.push(member(Role::Candidate, json!({})));
        assert_eq!(of(&view, &cp1), None);
    }

    #[test]
    fn a_node_must_reach_the_voters_from_one_of_its_internal_ips() {
        let public = obstacle(vec![node("cp1", &["203.0.113.1"])], "10.0.0.1");
        assert!(public.unwrap().to_string().contains("--node-ip=10.0.0.1"));
        assert_eq!(obstacle(vec![node("cp1", &["10.0.0.1"])], "10.0.0.1"), None);
        assert_eq!(obstacle(vec![node("cp1", &["203.0.113.1", "10.0.0.1"])], "10.0.0.1"), None);
    }

    #[test]
    fn a_shared_address_names_the_other_node() {
        let behind_nat = vec![node("cp1", &["10.0.2.15"]), node("cp2", &["10.0.2.15"])];
        let shared = Obstacle::SharedAddress { address: [10, 0, 2, 15].into(), with: "cp2".into() };
        assert_eq!(obstacle(behind_nat, "10.0.0.1"), Some(shared));
    }
}
