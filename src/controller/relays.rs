//! The relays of the cluster's own datastore: what each node's EtcdMember says about its relay, and whether the API servers use them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use etcd_operator_api::member::{ENTRIES, EtcdMember, Role};
use etcd_operator_api::relay::{RelaySpec, RelayStatus};
use etcd_operator_etcd::client::MemberStatus;
use kube::ResourceExt as _;

use super::found::Kind;
use super::observe::{View, ips};
use super::{Context, ControllerError, members};

/// Brings `spec.relay` of the EtcdMembers up to date. Returns how many objects were written.
pub(crate) async fn ensure(context: &Context, view: &View) -> Result<usize, ControllerError> {
    let common = context.args.relay_port.map(|port| common_spec(view, port));
    let own = context.args.binary.as_deref();
    let upgraded = own.and_then(|own| next_upgrade(view, own));
    let mut written = 0;
    for member in on_nodes(view) {
        let is_next = upgraded == Some(member.spec.node_name.as_str());
        let binary = own
            .filter(|_| is_next)
            .map(str::to_owned)
            .or_else(|| member.spec.relay.as_ref()?.binary.clone());
        let wanted = match &common {
            // Without a spec, the agent leaves the node's relay alone.
            None => None,
            Some(Some(common)) if common.image.is_some() || relay(member).is_some() => {
                Some(RelaySpec { binary, ..common.clone() })
            }
            Some(_) => continue,
        };
        let changed =
            members::change(context, member, |spec| spec.relay.clone_from(&wanted)).await?;
        // The API server leaves out what its CRDs do not have yet.
        written += usize::from(changed.spec != member.spec);
    }
    Ok(written)
}

/// `None` unless etcd confirms the cluster ID in the status, which may come from a backup.
fn common_spec(view: &View, port: u16) -> Option<RelaySpec> {
    let reading = view.etcd.as_ref().ok().filter(|_| view.kind == Kind::Datastore)?;
    let cluster_id =
        view.status.cluster_id.clone().filter(|id| *id == reading.cluster_id.to_string())?;
    let listed = reading.members.iter().flat_map(|(member, _)| member.client_urls.iter().cloned());
    let possible = view
        .nodes
        .iter()
        .filter_map(|node| Some(members::url(*ips(node).first()?, view.ports().client)));
    // After a recovery, the node's own member may have an address that nobody has listed.
    let own = members::url(Ipv4Addr::LOCALHOST.into(), view.ports().client);
    let is_valid = |url: &String| {
        url.starts_with("https://") && members::address(url).parse::<SocketAddr>().is_ok()
    };
    let endpoints: BTreeSet<String> =
        listed.chain([own]).chain(possible).filter(is_valid).take(ENTRIES).collect();
    // A pivot that is aborted leaves no relay behind.
    let is_pivoted = view.boot_is_out()
        || view.status.pivot.as_ref().is_some_and(|pivot| pivot.phase == "Complete");
    Some(RelaySpec {
        image: proven_image(view).filter(|_| is_pivoted),
        port,
        cluster_id,
        lineage: view.status.lineage.max(1),
        endpoints: endpoints.into_iter().collect(),
        binary: None,
    })
}

/// An image in which a keeper has run. The one in the specs stays until all members have another, so that they change once.
fn proven_image(view: &View) -> Option<String> {
    let pods =
        || view.seats().into_iter().filter_map(|member| member.status.as_ref()?.pod.as_ref());
    let current = on_nodes(view).find_map(|member| member.spec.relay.as_ref()?.image.clone());
    let running = pods().find(|pod| pod.runs == Some(true)).map(|pod| pod.pod.image.clone());
    current
        .clone()
        .filter(|current| pods().any(|pod| pod.pod.image == *current))
        .or(running)
        .or(current)
}

/// The node whose relay is upgraded next: one at a time, while etcd and all relays are healthy, and none after a failure.
fn next_upgrade<'a>(view: &'a View, own: &str) -> Option<&'a str> {
    let is_healthy =
        |status: &Option<MemberStatus>| status.as_ref().is_some_and(MemberStatus::is_healthy);
    let is_calm = view
        .etcd
        .as_ref()
        .is_ok_and(|reading| reading.members.iter().all(|(_, status)| is_healthy(status)));
    let present = on_nodes(view).filter(|member| !view.is_away(&member.spec.node_name));
    upgrade_among(&present.collect::<Vec<_>>(), own).filter(|_| is_calm)
}

fn upgrade_among<'a>(members: &[&'a EtcdMember], own: &str) -> Option<&'a str> {
    let relays = || members.iter().filter_map(|member| Some((*member, relay(member)?)));
    let is_outdated =
        |relay: &RelayStatus| relay.binary.as_deref().is_some_and(|binary| binary != own);
    let is_ordered = |member: &EtcdMember| {
        member.spec.relay.as_ref().is_some_and(|spec| spec.binary.as_deref() == Some(own))
    };
    // An agent of another version is being replaced, or this controller is.
    let offers = |member: &EtcdMember| {
        member.status.as_ref().is_some_and(|status| status.offers.as_deref() == Some(own))
    };
    let is_busy = |(member, relay): (&EtcdMember, &RelayStatus)| {
        !relay.healthy
            || relay.binary.is_none()
            || relay.upgrading
            || is_ordered(member) && is_outdated(relay)
    };
    let outdated = relays().filter(|(member, relay)| is_outdated(relay) && offers(member));
    outdated
        .map(|(member, _)| member.spec.node_name.as_str())
        .min()
        .filter(|_| !relays().any(is_busy))
}

/// The EtcdMembers of nodes that exist.
fn on_nodes(view: &View) -> impl Iterator<Item = &EtcdMember> {
    let exists = |member: &&EtcdMember| {
        view.all_nodes.iter().any(|node| node.name_any() == member.spec.node_name)
    };
    view.members.iter().filter(|member| member.spec.role != Role::Boot).filter(exists)
}

/// The status of the node's relay, if one is installed.
fn relay(member: &EtcdMember) -> Option<&RelayStatus> {
    member.status.as_ref()?.relay.as_ref().filter(|relay| !relay.endpoint.is_empty())
}

/// The healthy relay through which an API server with this `--etcd-servers` reaches etcd.
pub(crate) fn used_by<'a>(
    member: &'a EtcdMember,
    etcd_servers: &[String],
) -> Option<&'a RelayStatus> {
    relay(member).filter(|relay| relay.healthy && relay.is_used_by(etcd_servers))
}

/// The endpoint of the relays, if every API server uses a healthy one. An API server on a node without an agent shows only by its
/// connections, so the members must have no such clients, and boot etcd's must be known.
pub(crate) fn serving_all(view: &View) -> Option<&str> {
    let direct = |member: &'_ EtcdMember| {
        member.status.as_ref().and_then(|status| Some(!status.direct_clients.as_ref()?.is_empty()))
    };
    let boot_is_listed = view
        .boot_id()
        .is_some_and(|id| view.etcd.iter().flat_map(|r| &r.members).any(|(m, _)| m.id == id));
    let is_boot_unused = !boot_is_listed || view.boot_member().and_then(direct) == Some(false);
    let present = || on_nodes(view).filter(|member| !view.is_away(&member.spec.node_name));
    if !is_boot_unused || present().any(|member| direct(member) == Some(true)) {
        return None;
    }
    // One on a node that is down counts by its flags, because it may come back at any moment.
    let relays = on_nodes(view).flat_map(|member| {
        let servers = member.status.iter().flat_map(|status| &status.api_servers);
        let counts =
            move |relay: &&RelayStatus| relay.healthy || view.is_away(&member.spec.node_name);
        servers.map(move |server| {
            relay(member).filter(|relay| relay.is_used_by(&server.etcd_servers)).filter(counts)
        })
    });
    relays.collect::<Option<Vec<_>>>()?.first().map(|relay| relay.endpoint.as_str())
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::member::EtcdMemberStatus;

    use super::*;

    fn node(name: &str, binary: &str) -> EtcdMember {
        let mut member = EtcdMember::new(name, members::blank("c", name, Role::Member, 1));
        let relay = RelayStatus {
            endpoint: "e".into(),
            healthy: true,
            binary: Some(binary.into()),
            ..RelayStatus::default()
        };
        member.status = Some(EtcdMemberStatus {
            offers: Some("new".into()),
            relay: Some(relay),
            ..EtcdMemberStatus::default()
        });
        member
    }

    #[test]
    fn relays_are_upgraded_one_at_a_time_and_none_after_a_failure() {
        let next = |first: &EtcdMember| {
            upgrade_among(&[first, &node("b", "old")], "new").map(str::to_owned)
        };
        assert_eq!(next(&node("a", "old")).as_deref(), Some("a"));
        assert_eq!(next(&node("a", "new")).as_deref(), Some("b"));

        let mut ordered = node("a", "old");
        ordered.spec.relay = Some(RelaySpec { binary: Some("new".into()), ..RelaySpec::default() });
        assert_eq!(next(&ordered), None, "it has not begun, or it has failed");

        let changes: [fn(&mut RelayStatus); 2] =
            [|relay| relay.upgrading = true, |relay| relay.healthy = false];
        for change in changes {
            let mut busy = node("a", "new");
            change(busy.status.as_mut().unwrap().relay.as_mut().unwrap());
            assert_eq!(next(&busy), None);
        }
    }
}
