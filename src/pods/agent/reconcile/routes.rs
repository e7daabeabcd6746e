//! Reports from which address this node connects to each member.
//!
//! etcd closes a peer's connection unless the peer's certificate names the connection's source. The
//! controller signs only the Node's addresses, and on a node with two interfaces those may differ.

use std::collections::BTreeMap;
use std::net::IpAddr;

use etcd_operator_api::member::EtcdMemberSpec;
use etcd_operator_types::url::strict_address;

/// The value of `status.sourceAddresses`. The relay's endpoints name the members before this node
/// has a seat, and a released seat still names them in a cluster without relays.
pub(super) fn source_addresses(
    spec: &EtcdMemberSpec,
    source_for: impl Fn(IpAddr) -> Option<IpAddr>,
) -> BTreeMap<String, String> {
    let of_relay = spec.relay.iter().flat_map(|relay| &relay.endpoints);
    let of_order = spec.seat.iter().flat_map(|seat| &seat.order.peers);
    let members = of_relay.chain(of_order).filter_map(|url| Some(strict_address(url)?.ip()));
    let remote = members.filter(|member| !member.is_loopback());
    remote
        .filter_map(|member| Some((member.to_string(), source_for(member)?.to_string())))
        .collect()
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::relay::RelaySpec;

    use super::*;
    use crate::host::{Host as _, Linux};
    use crate::testing;

    #[test]
    fn the_members_of_the_relay_and_of_the_order_are_reported_unless_they_have_no_route() {
        let mut spec = testing::member().spec;
        let endpoints =
            ["https://127.0.0.1:2379", "https://192.0.2.1:2379", "https://[fd00::1]:2379"];
        let endpoints = endpoints.map(String::from).into();
        spec.relay = Some(RelaySpec { endpoints, ..RelaySpec::default() });
        spec.seat.as_mut().unwrap().order.peers = vec!["https://192.0.2.2:2379".into()];
        let source_for = |member: IpAddr| member.is_ipv4().then_some([192, 0, 2, 9].into());
        let sources = source_addresses(&spec, source_for);
        assert_eq!(Vec::from_iter(sources.keys()), ["192.0.2.1", "192.0.2.2"]);
        assert_eq!(sources["192.0.2.1"], "192.0.2.9");
    }

    #[test]
    fn the_source_is_the_kernels_choice_and_not_the_destination() {
        assert_eq!(Linux.source_for([127, 0, 0, 2].into()), Some([127, 0, 0, 1].into()));
    }
}
