//! Nodes that get another address, or their previous one back. No two nodes claim the same address.

use etcd_operator_plan::membership::address::{AddressFacts, Listing};
use etcd_operator_plan::{Address, MemberId, quorum_of};
use etcd_operator_types::url;

use crate::api::{Restart, SeatObject};
use crate::execute::Failure;
use crate::observe::Observation;
use crate::raft::Refusal;
use crate::world::{World, host};

/// The peer URL that etcd lists for the member in a seat's order.
pub(crate) fn listed<'a>(world: &'a World, seat: &SeatObject) -> Option<&'a String> {
    world.raft.listed(seat.ordered?).map(|member| &member.peer_url)
}

/// Whether the seat has to move.
pub(crate) fn address(world: &World, seat: &SeatObject) -> Address {
    let own = world.address(seat.node);
    let listed = listed(world, seat);
    let elsewhere = listed.filter(|url| **url != seat.peer_url);
    // This is asked in every observation, and parsing the addresses would dominate its cost.
    if host(&seat.peer_url) == own && elsewhere.is_none() {
        return Address::Right;
    }
    let (Some(ordered), Ok(own)) = (url::address(&seat.peer_url), own.parse()) else {
        return Address::Right;
    };
    let listing = match (listed, elsewhere) {
        (None, _) => Listing::Unlisted,
        (Some(_), None) => Listing::AsOrdered,
        (Some(_), Some(other)) => Listing::Elsewhere(host(other).parse().ok()),
    };
    let is_gone = world.nodes[seat.node].agent_answers().then_some(true);
    AddressFacts { ordered, listing, of_node: &[own], is_gone }.judge()
}

/// Calls MemberUpdate, and changes the order in the next reconcile. The controller may crash in
/// between.
pub(crate) fn readdress(
    world: &mut World,
    node: usize,
    member: Option<MemberId>,
    seen: &Observation,
) -> Result<(), Failure> {
    let (now, id) = (world.now, world.api.version);
    let seat = world.api.seats.iter().find(|seat| seat.node == node).ok_or(Failure::NoSuchThing)?;
    let (to, moves) = match address(world, seat) {
        Address::Right => return Ok(()),
        Address::Moved { to } => (to, true),
        Address::Mislisted => (seat.peer_url.clone(), false),
    };
    if let Some(member) = member.filter(|_| listed(world, seat) != Some(&to)) {
        if world.raft.listed(member).is_some_and(|m| m.learner) {
            return Err(Failure::Etcd(Refusal::NotFound));
        }
        return world.raft.update(member, &to).map_err(Failure::Etcd);
    }
    if let Some(seat) = world.api.seats.iter_mut().find(|seat| seat.node == node && moves) {
        let restart = member.map(|_| Restart { id, faults_seen: seen.faults_seen });
        (seat.peer_url, seat.restart, seat.changed_at) = (to, restart, now);
    }
    Ok(())
}

/// Switches a node to its other address, but only if all other voters are running at their nodes'
/// addresses and form a quorum.
pub(crate) fn change_address(world: &mut World, node: usize) {
    let own = world.member_on(node);
    let is_healthy = |id: &MemberId| {
        let at = world.raft.listed(*id).map(|m| host(&m.peer_url));
        world.raft.runs(*id) && (0..world.nodes.len()).any(|n| Some(world.address(n)) == at)
    };
    let others = || world.raft.voters().filter(|id| Some(*id) != own);
    let is_spare = others().all(|id| is_healthy(&id))
        && others().count() >= quorum_of(world.raft.voters().count());
    if own.is_some() && !is_spare {
        return;
    }
    let moved = world.nodes[node].moved;
    let was_elsewhere = world.nodes[node].keeper.as_ref().is_some_and(|k| k.elsewhere);
    crate::nodes::moves(world, node);
    world.nodes[node].moved = !moved;
    if let Some(keeper) = &mut world.nodes[node].keeper {
        keeper.elsewhere = !was_elsewhere;
    }
}
