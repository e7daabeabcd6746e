//! The nodes: their power, the agent, which needs the API, and the keeper, which needs only its
//! disk. The keeper is a simplified `src/pods/keeper/start/table.rs`.

use etcd_operator_plan::{KeeperView, MemberId, Readiness, Snapshot, Tombstone};
use etcd_operator_types::KeeperReason;

use crate::api::{Counted, Restart};
use crate::explored::Alarm;
use crate::pods::{BAD, Pod, PodStatus};
use crate::raft::{ProcessState, QUOTA_MIB, Raft};
use crate::relays::reports;
use crate::world::World;
use crate::{Ms, boot::BootHost};

/// How long an agent's watch takes to bring an order.
pub const AGENT_DELAY_MS: Ms = 100;
/// How long the certificates, the image check and the pod take on a node.
const PREPARE_MS: Ms = 1_500;
/// From the order of other settings until etcd serves again, its drain left out.
const RESTART_MS: Ms = 2_000;
/// From power to the first process of the kubelet's static pods.
pub const KUBELET_START_MS: Ms = 1_000;

/// A control-plane node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Since when it has power; `None` = off.
    pub on_since: Option<Ms>,
    /// `spec.unschedulable`.
    pub cordoned: bool,
    /// Whether its Node was deleted. The kubelet registers again when it starts.
    pub is_deleted: bool,
    /// Its Ready condition.
    pub readiness: Readiness,
    /// Whether its agent runs (when the node does).
    pub agent_alive: bool,
    /// Whether it has got another address.
    pub moved: bool,
    /// The keeper's pod, once the node has a seat.
    pub keeper: Option<Keeper>,
}

/// The keeper's state on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Keeper {
    /// When the agent wrote the manifest.
    pub since: Ms,
    /// The member ID in its order.
    pub order: Option<MemberId>,
    /// Whose data is in the data directory.
    pub data: Option<MemberId>,
    /// Member IDs that ran here.
    pub started_members: Vec<MemberId>,
    /// Member IDs whose removal it learned.
    pub removed: Vec<MemberId>,
    /// The settings in its order.
    pub settings: u8,
    /// An order to restart etcd with them.
    pub restart: Option<Restart>,
    /// The last restart that it has finished.
    pub restarted: Option<u64>,
    /// The settings with which its etcd runs, or ran last.
    pub runs_with: u8,
    /// Whether the CA file has changed since its etcd started.
    pub has_old_ca: bool,
    /// When the restart in progress ends.
    pub restarts_until: Option<Ms>,
    /// The pod in the manifest.
    pub pod: Pod,
    /// The pod whose image was checked.
    pub checked: Option<Pod>,
    /// When the last spec that its agent has read was written.
    pub read: Ms,
    /// The ID with which it bootstrapped a cluster.
    pub founded: Option<MemberId>,
    /// Its order is for an address that its node does not have.
    pub elsewhere: bool,
}

/// A node's name.
pub fn name(index: usize) -> String {
    format!("cp{}", index + 1)
}

impl Node {
    pub(crate) fn new(index: usize) -> Self {
        Self {
            name: name(index),
            on_since: Some(0),
            cordoned: false,
            is_deleted: false,
            readiness: Readiness::NoNetworkYet,
            agent_alive: true,
            moved: false,
            keeper: None,
        }
    }

    /// Whether its agent runs and answers.
    #[must_use]
    pub fn agent_answers(&self) -> bool {
        self.on_since.is_some() && self.agent_alive
    }
}

pub(crate) fn tick(world: &mut World) {
    for index in 0..world.nodes.len() {
        keep(world, index);
    }
    if world.has_real_agents {
        return;
    }
    if world.now % AGENT_DELAY_MS >= crate::world::TICK_MS || !world.api_answers() {
        return;
    }
    for index in 0..world.nodes.len() {
        if world.nodes[index].agent_answers() {
            obey(world, index);
            if world.takes_writes() {
                report(world, index);
            }
        }
    }
}

/// One iteration of a node's keeper.
fn keep(world: &mut World, index: usize) {
    let now = world.now;
    if world.nodes[index].on_since.is_none_or(|on| now < on + KUBELET_START_MS) {
        return;
    }
    let address = world.address(index);
    let (looks, reachable, raft) =
        (world.keepers_check_quorum, world.raft.leader.is_some(), &mut world.raft);
    let Some(keeper) = world.nodes[index].keeper.as_mut() else { return };
    if let Some(data) = keeper.data
        && reachable
        && raft.listed(data).is_none()
        && !keeper.removed.contains(&data)
    {
        keeper.removed.push(data);
        raft.stop(data);
    }
    let Some(order) = keeper.order.filter(|id| !keeper.removed.contains(id)) else { return };
    // A member is unreachable if its order or etcd's list has another address.
    if keeper.elsewhere
        || raft.listed(order).is_some_and(|m| crate::world::host(&m.peer_url) != address)
    {
        if raft.runs(order) {
            raft.stop(order);
        }
        return;
    }
    let ordered = keeper.restart.filter(|restart| keeper.restarted != Some(restart.id));
    if let Some(restart) = ordered.filter(|_| {
        keeper.data == Some(order) && raft.runs(order) && keeper.restarts_until.is_none()
    }) {
        if keeper.runs_with == keeper.settings && !keeper.has_old_ca {
            keeper.restarted = Some(restart.id);
            return;
        }
        // The keeper checks by itself that the others form a quorum.
        let voters: Vec<MemberId> = raft.voters().collect();
        let healthy =
            voters.iter().filter(|id| **id != order && reachable && raft.runs(**id)).count();
        if looks && voters.contains(&order) && healthy < etcd_operator_plan::quorum_of(voters.len())
        {
            return;
        }
        keeper.restarts_until = Some(now + RESTART_MS);
        crate::checks::restarts(world, order, restart.faults_seen);
        return;
    }
    start_etcd(keeper, raft, order, now);
}

/// Starts etcd on its data, or joins on an empty disk.
fn start_etcd(keeper: &mut Keeper, raft: &mut Raft, order: MemberId, now: Ms) {
    if keeper.restarts_until.take_if(|until| now >= *until).is_none()
        && keeper.restarts_until.is_some()
    {
        return;
    }
    if keeper.pod == BAD {
        return;
    }
    if keeper.data == Some(order) {
        if !raft.runs(order) {
            started(keeper);
        }
        raft.start(now, order);
    } else if raft.leader.is_some()
        && raft.listed(order).is_some()
        && !keeper.started_members.contains(&order)
    {
        // Its version is not the one above the cluster's (etcd: `allowedVersionRange`).
        if raft.downgrade.is_some() {
            return;
        }
        // The data of a removed member is archived first. That of a listed one is left alone.
        if keeper.data.is_some_and(|d| !keeper.removed.contains(&d)) {
            return;
        }
        keeper.started_members.push(order);
        keeper.data = Some(order);
        started(keeper);
        raft.start(now, order);
    }
}

/// Notes that etcd was started with the order's settings.
fn started(keeper: &mut Keeper) {
    keeper.runs_with = keeper.settings;
    keeper.restarted = keeper.restart.map(|restart| restart.id);
}

/// What a node's keeper reports.
pub(crate) fn view(world: &World, index: usize) -> KeeperView {
    let node = &world.nodes[index];
    let Some(keeper) = &node.keeper else {
        return KeeperView::NotPrepared { why: "no pod yet".into() };
    };
    if world.now < keeper.since + PREPARE_MS {
        return KeeperView::NotPrepared { why: "checking the image".into() };
    }
    match keeper.data {
        Some(data) if keeper.removed.contains(&data) => KeeperView::Stopped,
        Some(data) if world.raft.runs(data) => KeeperView::Running,
        Some(data) if is_refused(world, data) => KeeperView::Refused {
            reason: KeeperReason::DataCorrupt.to_string(),
            message: "its data differs from its peers'".into(),
        },
        None if is_lost(world, index) => KeeperView::Refused {
            reason: KeeperReason::DataLost.to_string(),
            message: "no data".into(),
        },
        Some(_) | None => KeeperView::Waiting { reason: "WaitToBeAdded".into() },
    }
}

/// Whether etcd keeps exiting because its data differs from its peers'.
pub fn is_refused(world: &World, data: MemberId) -> bool {
    world.raft.refuses(data) && world.raft.listed(data).is_some() && !world.raft.runs(data)
}

/// Whether the keeper of a node refuses an empty directory: only a linearizable answer that lists
/// the member makes it a loss.
pub fn is_lost(world: &World, index: usize) -> bool {
    let Some(keeper) = world.nodes.get(index).and_then(|n| n.keeper.as_ref()) else { return false };
    let is_listed = |id: MemberId| world.raft.leader.is_some() && world.raft.listed(id).is_some();
    keeper.data.is_none()
        && keeper.order.is_some_and(|id| keeper.started_members.contains(&id) && is_listed(id))
}

/// The agent carries out what its watch has brought.
fn obey(world: &mut World, index: usize) {
    reports::obey(world, index);
    let seen = world.now.saturating_sub(AGENT_DELAY_MS);
    let address = world.address(index);
    match world.api.seats.iter().find(|s| s.node == index).filter(|s| s.changed_at <= seen) {
        Some(seat) => {
            let fresh = Keeper { since: world.now, pod: seat.pod.pod, ..Keeper::default() };
            let keeper = world.nodes[index].keeper.get_or_insert(fresh);
            (keeper.order, keeper.settings, keeper.restart) =
                (seat.ordered, seat.settings, seat.restart);
            keeper.read = seat.changed_at;
            keeper.elsewhere = crate::world::host(&seat.peer_url) != address;
            // A keeper that has bootstrapped runs as that member until its order has the ID.
            keeper.order = keeper.order.or(keeper.founded);
            let is_permitted = seat.is_permitted;
            let (pod, check) = (seat.pod.clone(), seat.requests.check);
            crate::pods::obey(world, index, &pod, check);
            if is_permitted {
                crate::bootstrap::start(world, index);
            }
        }
        None if world.api.seats.iter().all(|s| s.node != index) => {
            if let Some(data) = world.nodes[index].keeper.take().and_then(|k| k.data) {
                world.raft.stop(data);
            }
        }
        None => {}
    }
    if world.api.preflight_at.is_some_and(|at| at <= seen)
        && !world.api.preflight_answers.contains(&index)
    {
        world.api.preflight_answers.push(index);
    }
    if world.boot.host == BootHost::Node(index) && world.api.boot.changed_at <= seen {
        crate::boot::obey(world);
    }
}

/// The agent writes its status.
fn report(world: &mut World, index: usize) {
    reports::report(world, index);
    let view = view(world, index);
    let seen = world.now.saturating_sub(AGENT_DELAY_MS);
    let running = world.nodes[index]
        .keeper
        .as_ref()
        .filter(|k| k.data.is_some_and(|data| world.raft.runs(data)));
    let runs_with = running.map(|k| k.runs_with);
    let restarted = world.nodes[index].keeper.as_ref().and_then(|k| k.restarted);
    let pod = world.nodes[index].keeper.as_ref().map(|k| PodStatus {
        manifest: k.pod,
        runs: k.restarts_until.is_none_or(|until| world.now >= until),
        checked: k.checked,
        read: k.read,
    });
    if let Some(seat) = world.api.seats.iter_mut().find(|s| s.node == index) {
        (seat.keeper, seat.runs_with, seat.restarted, seat.pod_status) =
            (view, runs_with, restarted, pod);
    }
    world.api.counts[index] = if world.api.count_at.is_some_and(|at| at <= seen) {
        Some(count(world, index))
    } else {
        None
    };
    if world.boot.host == BootHost::Node(index) {
        world.api.boot.found = world.raft.runs(crate::world::BOOT);
        world.api.boot.drain_report = world.boot.reported();
        if world.api.boot.snapshot == Snapshot::Pending && world.raft.runs(crate::world::BOOT) {
            world.api.boot.snapshot = Snapshot::Taken;
        }
        if world.api.boot.tombstone == Tombstone::Pending && world.boot.tombstone {
            world.api.boot.tombstone = Tombstone::Set;
        }
    }
}

/// Sockets on this node, per API server.
fn count(world: &World, index: usize) -> Counted {
    let here = |id: MemberId| world.sockets_to(id).collect::<Vec<u32>>();
    let to_boot = if world.boot.host == BootHost::Node(index) {
        here(crate::world::BOOT)
    } else {
        Vec::new()
    };
    let running = world.member_on(index).and_then(|id| {
        match world.raft.processes.get(&id).map(|p| p.state) {
            Some(ProcessState::Up { since }) => Some((id, since)),
            Some(ProcessState::Down | ProcessState::Draining { .. }) | None => None,
        }
    });
    Counted {
        to_boot,
        to_member: running.map(|(id, _)| here(id)).unwrap_or_default(),
        listening_since: running.map(|(_, since)| since),
    }
}

/// The node loses power: everything on it is gone in the same instant, its disk stays.
pub fn power_cut(world: &mut World, index: usize) {
    let Some(node) = world.nodes.get_mut(index) else { return };
    node.on_since = None;
    if let Some(keeper) = &mut node.keeper {
        keeper.restarts_until = None;
    }
    if let Some(data) = node.keeper.as_ref().and_then(|k| k.data) {
        world.raft.stop(data);
        crate::clients::lost_power(world, data);
    }
    crate::boot::power_cut(world, index);
    if let Some(relay) = world.relay_mut(index) {
        relay.stop();
    }
    for server in world.servers.iter_mut().filter(|s| s.node == index) {
        server.power_cut();
    }
}

/// Empties the data directory of a node's member. A voter's is emptied only if at least two others
/// exist, all of them are running, and boot etcd is not being removed.
pub fn wipe(world: &mut World, index: usize) {
    if world.boot_listed() && (world.boot.journal.is_some() || world.api.boot.drain_order.is_some())
    {
        return;
    }
    let Some(data) = world.nodes.get(index).and_then(|n| n.keeper.as_ref()?.data) else { return };
    let others = || world.raft.voters().filter(|id| *id != data);
    let is_voter = world.raft.listed(data).is_some_and(|m| !m.learner);
    if is_voter && !(others().count() >= 2 && others().all(|id| world.raft.runs(id))) {
        return;
    }
    if let Some(keeper) = &mut world.nodes[index].keeper {
        keeper.data = None;
    }
    world.raft.wipe(data);
}

/// The node gets another address. Its etcd is cut off.
pub fn moves(world: &mut World, index: usize) {
    world.nodes[index].moved = true;
    if let Some(keeper) = &mut world.nodes[index].keeper {
        keeper.elsewhere = true;
    }
    if let Some(data) = world.nodes[index].keeper.as_ref().and_then(|k| k.data) {
        world.raft.stop(data);
        crate::clients::lost_power(world, data);
    }
}

/// Flips bits in the database of a node's member, and lets etcd detect it. Does nothing if no
/// quorum of good members would remain.
pub fn flip_bits(world: &mut World, index: usize, alarm: Alarm) {
    let Some(id) = world.member_on(index) else { return };
    let good = world.raft.voters().filter(|other| *other != id && world.raft.runs(*other)).count();
    if good < etcd_operator_plan::quorum_of(world.raft.voters().count()) {
        return;
    }
    world.raft.alarms_name = alarm == Alarm::Named;
    world.raft.flip_bits(id);
    world.raft.compare(world.now);
    if world.raft.alarms.is_empty() {
        world.raft.corrupt.remove(&id);
    }
}

/// All databases have reached their quota with old revisions, and the first write that did not fit
/// has raised the alarm.
pub fn fill(world: &mut World) {
    let voters: Vec<_> = world.raft.voters().collect();
    world.raft.databases.full.extend(voters.first());
    world.raft.databases.sizes =
        voters.into_iter().map(|id| (id, (QUOTA_MIB, QUOTA_MIB))).collect();
}

/// Restores a node's power. The kubelet starts the static pods, and the agent returns with the API.
pub fn power_on(world: &mut World, index: usize) {
    let now = world.now;
    let Some(node) = world.nodes.get_mut(index).filter(|n| n.on_since.is_none()) else { return };
    node.on_since = Some(now);
    if std::mem::take(&mut node.is_deleted) {
        node.agent_alive = true;
    }
    for server in world.servers.iter_mut().filter(|s| s.node == index) {
        server.power_on(now + KUBELET_START_MS);
    }
}
