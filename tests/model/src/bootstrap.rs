//! The bootstrap of a cluster without boot etcd. Its API runs on another etcd.

use etcd_operator_plan::lifecycle::standalone::{Bootstrap, BootstrapNode, FirstMember, Report};
use etcd_operator_plan::mode::{Mode, Standalones};
use etcd_operator_plan::{Founding, MemberId, NodeName, Readiness};

use crate::api::Api;
use crate::checks::Trace;
use crate::execute::Failure;
use crate::observe::Controller;
use crate::raft::Raft;
use crate::world::{Setup, World};

/// What the status records about the bootstrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct BootstrapState {
    /// The node of the first member, once that is recorded.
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
        // The API servers are not clients of this cluster.
        world.servers.clear();
        world.relays.clear();
        world.api.relays.clear();
        world.api.bootstrap = Some(BootstrapState::default());
        world
    }
}

/// Whether the seat has to move.
pub(crate) fn founding(world: &World, api: &Api) -> Founding {
    let Some(bootstrap) = api.bootstrap.filter(|bootstrap| !bootstrap.is_seen) else {
        return Founding::Over;
    };
    let name = |node: usize| NodeName(world.nodes[node].name.clone());
    let seat = |node: usize| api.seats.iter().find(|seat| seat.node == node);
    let node = |index: usize| {
        let has_reported = world.nodes[index].agent_answers();
        BootstrapNode {
            name: name(index),
            report: if has_reported { Report::Current } else { Report::Requested },
            has_reported,
            seat_lineage: seat(index).map(|_| 1),
            moved_to: None,
        }
    };
    let nodes: Vec<BootstrapNode> = (0..world.nodes.len()).map(node).collect();
    let first_member = |node: usize| FirstMember {
        node: name(node),
        is_permitted: seat(node).is_some_and(|seat| seat.is_permitted),
    };
    let bootstrap = Bootstrap {
        mode: &Mode::STANDALONE,
        standalones: Standalones::Allowed,
        name: "c",
        lacks_self_hosted: false,
        is_deleted: false,
        has_finalizer: true,
        forbidden: None,
        ca_error: None,
        is_ca_named: false,
        wanted_port: None,
        // The ports are chosen once all agents have reported, and before the seats.
        has_first_port: !api.seats.is_empty() || nodes.iter().all(|node| node.has_reported),
        has_cluster_id: false,
        has_ordered_cluster_id: false,
        has_ordered_bootstrap: api.seats.iter().any(|seat| seat.is_permitted),
        first_member: bootstrap.chosen.map(first_member),
        lineage: 1,
        known_lineage: None,
        nodes,
    };
    bootstrap.founding()
}

/// Records the first member, or permits it once it is recorded. It is the planner's job to permit
/// only the recorded one.
pub(crate) fn found(
    world: &mut World,
    controller: &Controller,
    node: usize,
    seen: &Founding,
) -> Result<(), Failure> {
    let Some(bootstrap) = world.api.bootstrap.as_mut() else { return Err(Failure::NoSuchThing) };
    if *seen == Founding::Open {
        // This is a compare-and-swap, so one of two controllers fails.
        return match bootstrap.chosen {
            Some(_) => Err(Failure::Conflict),
            None => {
                bootstrap.chosen = Some(node);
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
    // An order that has changed since it was read is not written.
    if known != Some(seat.changed_at) {
        return Err(Failure::Conflict);
    }
    (seat.is_permitted, seat.changed_at) = (true, now);
    Ok(())
}

/// A permitted keeper bootstraps a cluster on an empty disk, once.
pub(crate) fn start(world: &mut World, node: usize) {
    let (now, url) = (world.now, crate::world::url(world.address(node)));
    let Some(keeper) = world.nodes[node].keeper.as_mut() else { return };
    if keeper.founded.is_some() || keeper.data.is_some() || keeper.order.is_some() {
        return;
    }
    let id = MemberId(node as u64 + 2);
    (keeper.founded, keeper.data, keeper.order) = (Some(id), Some(id), Some(id));
    keeper.started_members.push(id);
    world.raft.found(now, id, &url);
    // It elects itself first.
    world.raft.leaderless_since = now;
    world.raft.next_id = world.nodes.len() as u64 + 2;
    crate::checks::at_bootstrap(world);
}
