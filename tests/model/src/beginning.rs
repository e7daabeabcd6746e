//! The beginning of a cluster that was not seeded from a boot member. As `controller/found.rs` has it; its API is another cluster's.

use etcd_operator_plan::{Founding, MemberId, NodeName, Readiness};

use crate::api::Api;
use crate::checks::Trace;
use crate::execute::Failure;
use crate::observe::Controller;
use crate::raft::Raft;
use crate::world::{Setup, World};

/// What `status` says of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Beginning {
    /// On which node it begins, once that is written down.
    pub chosen: Option<usize>,
    /// Whether etcd was seen.
    pub is_seen: bool,
}

impl World {
    /// Nodes without an etcd, in a cluster that has an API.
    #[must_use]
    pub fn without_etcd(setup: &Setup) -> Self {
        let mut world = Self::new(setup);
        (world.raft, world.api_elsewhere) = (Raft::nothing(), true);
        world.nodes.iter_mut().for_each(|node| node.readiness = Readiness::Ready);
        world.trace = Trace::default();
        // None of them is a client of this one.
        world.servers.clear();
        world.api.beginning = Some(Beginning::default());
        world
    }
}

/// As the planner takes it.
pub(crate) fn founding(world: &World, api: &Api) -> Founding {
    let Some(beginning) = api.beginning.filter(|beginning| !beginning.is_seen) else {
        return Founding::Over;
    };
    match beginning.chosen {
        Some(node) => Founding::Chosen {
            node: NodeName(world.nodes[node].name.clone()),
            is_permitted: api.seats.iter().any(|seat| seat.node == node && seat.is_permitted),
        },
        // Each agent has to say what is on its node, and again once there are seats.
        None if world.nodes.iter().all(crate::nodes::Node::agent_answers) => Founding::Open,
        None => Founding::Unheard,
    }
}

/// Writes down who begins; once that is written, permits it. That it is another one than the one that was written down is for the planner to avoid.
pub(crate) fn found(
    world: &mut World,
    controller: &Controller,
    node: usize,
    seen: &Founding,
) -> Result<(), Failure> {
    let Some(beginning) = world.api.beginning.as_mut() else { return Err(Failure::NoSuchThing) };
    if *seen == Founding::Open {
        // By compare-and-swap: of two controllers one fails.
        return match beginning.chosen {
            Some(_) => Err(Failure::Conflict),
            None => {
                beginning.chosen = Some(node);
                Ok(())
            }
        };
    }
    let now = world.now;
    let known = controller
        .cache
        .iter()
        .flat_map(|api| &api.seats)
        .find(|seat| seat.node == node)
        .map(|seat| seat.changed_at);
    let seat =
        world.api.seats.iter_mut().find(|seat| seat.node == node).ok_or(Failure::NoSuchThing)?;
    // As `members::change`: an order that was changed since it was read is not written.
    if known != Some(seat.changed_at) {
        return Err(Failure::Conflict);
    }
    (seat.is_permitted, seat.changed_at) = (true, now);
    Ok(())
}

/// The keeper's part: one that is permitted to begins a cluster on an empty disk, once.
pub(crate) fn begin(world: &mut World, node: usize) {
    let (now, url) = (world.now, crate::world::url(world.address(node)));
    let Some(keeper) = world.nodes[node].keeper.as_mut() else { return };
    if keeper.founded.is_some() || keeper.data.is_some() || keeper.order.is_some() {
        return;
    }
    let id = MemberId(node as u64 + 2);
    (keeper.founded, keeper.data, keeper.order) = (Some(id), Some(id), Some(id));
    keeper.ran_here.push(id);
    world.raft.found(now, id, &url);
    // It elects itself first.
    world.raft.leaderless_since = now;
    world.raft.next_id = world.nodes.len() as u64 + 2;
    crate::checks::at_beginning(world);
}
