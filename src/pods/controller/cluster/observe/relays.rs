//! The relays, as the input of their rules.

use etcd_operator_api::member::EtcdMember;
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_plan::rollout::relay::{self, Relay, RelayBinary, RelayNode};
use etcd_operator_types::NodeName;

use super::seats;
use crate::cluster::view::View;
use crate::objects::MemberExt as _;
use crate::state::Listed;

/// The status of the node's relay, if one is installed.
pub(crate) fn installed(member: &EtcdMember) -> Option<&RelayStatus> {
    member.status.as_ref()?.relay.as_ref().filter(|relay| !relay.endpoint.is_empty())
}

/// The node whose relay is upgraded to `own`, the controller's binary. While a keeper is too old,
/// any relay may be of that keeper's release.
pub(crate) fn next_upgrade(view: &View, own: Option<&str>) -> Option<NodeName> {
    let is_too_old = |member| seats::too_old_release(view, member).is_some();
    if view.seats().into_iter().any(is_too_old) || !view.listed().iter().all(Listed::is_healthy) {
        return None;
    }
    relay::next_upgrade(&nodes(view, own)).cloned()
}

/// `own` is the controller's binary.
fn nodes(view: &View, own: Option<&str>) -> Vec<RelayNode> {
    let node = |member: &EtcdMember| {
        let relay = installed(member);
        let servers = member.status.iter().flat_map(|status| &status.api_servers);
        RelayNode {
            name: member.node(),
            is_away: view.is_away(&member.spec.node_name),
            relay: relay.map(|relay| Relay {
                is_healthy: relay.healthy,
                is_upgrading: relay.upgrading,
                binary: binary(member, relay, own),
            }),
            api_servers_use_relay: servers
                .map(|server| relay.is_some_and(|relay| relay.is_used_by(&server.etcd_servers)))
                .collect(),
            has_direct_clients: direct_clients(member).is_some_and(|clients| !clients.is_empty()),
        }
    };
    view.node_members().map(node).collect()
}

fn binary(member: &EtcdMember, relay: &RelayStatus, own: Option<&str>) -> RelayBinary {
    let requested = member.spec.relay.as_ref().and_then(|spec| spec.binary.as_deref());
    match relay.binary.as_deref().zip(own) {
        None => RelayBinary::Unknown,
        Some((running, own)) if running == own => RelayBinary::Current,
        Some(_) if requested == own => RelayBinary::Requested,
        Some(_) if member.agent_binary() == own => RelayBinary::Outdated,
        Some(_) => RelayBinary::NotOffered,
    }
}

fn direct_clients(member: &EtcdMember) -> Option<&Vec<String>> {
    member.status.as_ref()?.direct_clients.as_ref()
}

/// The relays' endpoint, if every API server uses a healthy relay. Boot etcd's clients must be
/// known.
pub(crate) fn serving_all(view: &View) -> Option<&str> {
    let is_boot_unused = !view.is_boot_listed()
        || view.boot_member().and_then(direct_clients).is_some_and(Vec::is_empty);
    let nodes = nodes(view, None);
    let first = relay::serve_all(&nodes).filter(|_| is_boot_unused)?;
    Some(&installed(view.member_of(first.as_str())?)?.endpoint)
}
