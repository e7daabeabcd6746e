//! Builds the planner's [`Observed`] from the world and the controller's cache of the API. What
//! faults hide is `Unknown`.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_operator_plan::rollout::settings::RestartRequest;
use etcd_operator_plan::{
    Absences, AgentView, Boot, ClientCounts, ClusterId, Etcd, EtcdHealth, Gate, KeeperBinary,
    KeeperView, ListedMember, MemberId, Node, NodeName, Observed, Preflight, Readiness,
    RemoteClient, Sample, Seat, SeatSeen, StallTimer, Stores, Unreachable,
};

use crate::api::{Api, SeatObject};
use crate::boot::BootHost;
use crate::execute::BootRemoval;
use crate::pods::{self, Pod};
use crate::raft::{Listed, ProcessState};
use crate::relays::reports;
use crate::stores::{self, Compared};
use crate::world::{BOOT, LEARNER_TIMEOUT, REPLACE_AFTER_MS, World};
use crate::{addresses, time};

const REPLACE_AFTER: Duration = Duration::from_millis(REPLACE_AFTER_MS);

/// A controller's state, which is lost when it crashes.
#[derive(Clone, Debug, PartialEq)]
pub struct Controller {
    /// Its name in the log.
    pub name: &'static str,
    /// The gate as it last checked it, and the members listed then.
    pub(crate) gate: (Gate, Vec<MemberId>),
    /// A removal that it is carrying out.
    pub(crate) removal: Option<BootRemoval>,
    pub(crate) lags: BTreeMap<MemberId, u64>,
    pub(crate) progress: BTreeMap<MemberId, StallTimer>,
    /// Voters that are down, and nodes of seats that are away.
    pub(crate) absences: Absences<usize>,
    pub(crate) cache: Option<Api>,
    /// The last comparison of the members' hashes.
    pub(crate) compared: Option<Compared>,
    /// When it last removed a corrupt member.
    pub(crate) removed_corrupt: Option<crate::Ms>,
}

impl Controller {
    /// A controller that has just started.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            gate: (Gate::NotChecked, Vec::new()),
            removal: None,
            lags: BTreeMap::new(),
            progress: BTreeMap::new(),
            absences: Absences::default(),
            cache: None,
            compared: None,
            removed_corrupt: None,
        }
    }

    /// Restarts it, which closes its stream on boot etcd.
    pub fn crash(&mut self, world: &mut World) {
        if self.removal.is_some() {
            world.boot.stream = false;
        }
        let now = world.now;
        world.trace.record(now, format!("{} crashes", self.name));
        *self = Self::new(self.name);
    }
}

/// What is hidden from a controller in one reconcile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Visibility {
    /// etcd gives no linearizable response.
    pub no_etcd: bool,
    /// The members whose Status call fails, as bits by position in the list.
    pub mute: u8,
    /// The watch lags, so the API appears as in the previous reconcile.
    pub stale_api: bool,
}

/// The result of one observation.
#[derive(Clone, Debug, PartialEq)]
pub struct Observation {
    /// The planner's input.
    pub observed: Observed,
    /// The version that an intent has to be swapped against.
    pub version: u64,
    /// The number of faults so far.
    pub faults_seen: u64,
}

/// Observes the world. Returns `None` if the API does not respond and has never been read.
pub fn observe(
    world: &World,
    controller: &mut Controller,
    visibility: &Visibility,
) -> Option<Observation> {
    if world.api_answers() && !(visibility.stale_api && controller.cache.is_some()) {
        controller.cache = Some(world.api.clone());
    }
    let api = controller.cache.clone()?;
    let etcd = etcd(world, controller, visibility);
    let is_seen = matches!(etcd, Etcd::Known { .. });
    note_progress(world, controller, &etcd);
    note_down(world, controller, &etcd);
    let seats: Vec<&SeatObject> = sorted(&api.seats);
    let ids: Vec<MemberId> = world.raft.config.iter().map(|m| m.id).collect();
    let gate = if controller.gate.1 == ids { controller.gate.0.clone() } else { Gate::NotChecked };
    let observed = Observed {
        now: time(world.now),
        spec: api.spec.clone(),
        step_rules: etcd_operator_plan::Mode::PIVOTED.step_rules,
        kubeadm: None,
        nodes: world
            .nodes
            .iter()
            .zip(&api.evicted)
            .zip(&api.evictions)
            .filter(|((n, _), _)| !n.is_deleted)
            .map(|((n, evicted), count)| node(n, *evicted, *count))
            .collect(),
        seats: seats.iter().map(|s| seat(world, controller, s, (api.settings, api.pod))).collect(),
        boot: boot(world, &api),
        founding: crate::bootstrap::founding(world, &api),
        etcd,
        clients: clients(world, &api, &seats),
        gate,
        preflight: preflight(world, &api),
        learner_timeout: LEARNER_TIMEOUT,
        replace_after: REPLACE_AFTER,
        roll_out_timeout: etcd_operator_plan::RollOutTimers::default().timeout,
        adds_while_voter_down: true,
        roll_out_refused: None,
        rolled_back: pods::rolled_back(&api),
        roll_out: pods::preparation(world, &api),
        downgrade: etcd_operator_plan::Downgrade::None,
        api_servers: reports::api_servers(world, &api),
        all_relayed: reports::serve_all(world, &api),
        learners_at_once: world.raft.max_learners,
        alarmed: if is_seen { world.raft.alarms.iter().copied().collect() } else { Vec::new() },
        stores: if is_seen { stores::known(world, controller) } else { Stores::NotCompared },
        leader_moved_at: None,
        leader_returned_at: None,
        ineligible_nodes: Vec::new(),
        space: etcd_operator_plan::Space::default(),
    };
    Some(Observation { observed, version: api.version, faults_seen: world.trace.faults })
}

fn sorted(seats: &[SeatObject]) -> Vec<&SeatObject> {
    let mut seats: Vec<&SeatObject> = seats.iter().collect();
    seats.sort_by_key(|s| s.node);
    seats
}

fn node(node: &crate::nodes::Node, evicted_at: Option<crate::Ms>, evictions: u32) -> Node {
    Node {
        name: NodeName(node.name.clone()),
        zone: String::new(),
        is_worker: false,
        // The node's Lease expires without power.
        readiness: if node.on_since.is_some() { node.readiness } else { Readiness::NotReady },
        cordoned: node.cordoned,
        agent: if node.agent_answers() { AgentView::Fresh } else { AgentView::Silent },
        evicted_at: evicted_at.map(time),
        evictions,
        obstacle: None,
    }
}

fn seat(world: &World, controller: &Controller, seat: &SeatObject, wanted: (u8, Pod)) -> Seat {
    let name = &world.nodes[seat.node].name;
    let (settings, report) = (seat.member_settings(), seat.pod_report());
    let restart_ordered_at = match settings.restart {
        RestartRequest::Open => Some(seat.changed_at),
        RestartRequest::None | RestartRequest::Done => {
            report.and_then(|report| seat.pod.pending(&report)).map(|request| request.at)
        }
    };
    Seat {
        node: NodeName(name.clone()),
        member_name: format!("{name}-1"),
        peer_url: addresses::listed(world, seat).unwrap_or(&seat.peer_url).clone(),
        address: addresses::address(world, seat),
        url_of: None,
        ordered: seat.ordered,
        keeper: match &seat.keeper {
            // The report of a silent agent may be outdated.
            KeeperView::Refused { .. } if !world.nodes[seat.node].agent_answers() => {
                KeeperView::NotPrepared { why: "its agent has not answered".into() }
            }
            said => said.clone(),
        },
        // Upgrades of the operator are covered by `tests/simulation`.
        binary: KeeperBinary::Unknown,
        restart_ordered_at: restart_ordered_at.map(time),
        replaced_at: report
            .and_then(|report| seat.pod.applied(&report))
            .map(|request| time(request.at)),
        may_roll_back: seat.pod.previous().is_some(),
        runs_with: settings.runs_with(&wanted.0).and(seat.pod_runs_with(wanted.1)),
        problem: None,
        no_progress_since: seat
            .ordered
            .and_then(|id| controller.progress.get(&id))
            .map(StallTimer::since),
        away_since: controller.absences.away_since(&seat.node),
        up_since: seat.ordered.and_then(|id| world.raft.up_since(id)).map(time),
        is_leaving: is_away(world, seat.node) || world.nodes[seat.node].cordoned,
        is_node_deleted: world.nodes[seat.node].is_deleted,
        // A drain takes no time here. Failed ones are covered by `tests/simulation`.
        failed_drains: 0,
        recorded_revisions: 0,
        unsettled_since: seat.ordered.and_then(|id| controller.absences.down_since(id)),
        down_since: seat.ordered.and_then(|id| controller.absences.down_since(id)),
    }
}

fn boot(world: &World, api: &Api) -> Boot {
    if api.bootstrap.is_some() {
        return Boot::None;
    }
    let host = match world.boot.host {
        BootHost::Node(_) if api.boot.found => etcd_operator_plan::BootHost::StaticPod,
        BootHost::Node(_) => etcd_operator_plan::BootHost::NotFound,
        BootHost::Elsewhere => etcd_operator_plan::BootHost::Elsewhere,
    };
    Boot::Member {
        id: Some(BOOT),
        host,
        snapshot: api.boot.snapshot,
        drain: api.boot.drain(),
        tombstone: api.boot.tombstone,
    }
}

fn etcd(world: &World, controller: &mut Controller, visibility: &Visibility) -> Etcd {
    if visibility.no_etcd || world.raft.leader.is_none() || world.raft.spare_voters() < 0 {
        return Etcd::Unknown {
            why: "no leader, or no response".into(),
            cause: Unreachable::Members,
        };
    }
    let before = std::mem::take(&mut controller.lags);
    let members = world.raft.config.iter().enumerate().map(|(position, listed)| {
        let muted = visibility.mute
            & 1_u8.checked_shl(u32::try_from(position).unwrap_or(8)).unwrap_or(0)
            != 0;
        let health = if muted { EtcdHealth::Unknown } else { health(world, listed, &before) };
        if let EtcdHealth::Healthy { lag, .. } = health {
            controller.lags.insert(listed.id, lag.0);
        }
        ListedMember {
            id: listed.id,
            is_slow: false,
            has_api_server: false,
            name: listed.name.clone(),
            peer_urls: vec![listed.peer_url.clone()],
            is_learner: listed.learner,
            health,
        }
    });
    Etcd::Known { cluster: ClusterId(7), members: members.collect() }
}

/// Tracks the learners' progress, from their agents' sizes and their own applied indexes.
fn note_progress(world: &World, controller: &mut Controller, etcd: &Etcd) {
    let Etcd::Known { members, .. } = etcd else { return };
    let learner = |id: &MemberId| members.iter().any(|m| m.id == *id && m.is_learner);
    controller.progress.retain(|id, _| learner(id));
    for member in members.iter().filter(|m| m.is_learner) {
        let has = world.raft.processes.get(&member.id).map(|p| p.log.last_index());
        let agent = (0..world.nodes.len())
            .any(|n| world.member_on(n) == Some(member.id) && world.nodes[n].agent_answers());
        let lag = match member.health {
            EtcdHealth::Healthy { lag: (now, _), .. } => Some(now),
            EtcdHealth::Unhealthy | EtcdHealth::Unknown => None,
        };
        let sample = Sample { size: has.filter(|_| agent), applied: lag.and(has), lag };
        controller
            .progress
            .entry(member.id)
            .and_modify(|p| p.note(time(world.now), sample, LEARNER_TIMEOUT))
            .or_insert_with(|| StallTimer::begin(time(world.now), sample));
    }
}

fn note_down(world: &World, controller: &mut Controller, etcd: &Etcd) {
    let Etcd::Known { members, .. } = etcd else { return };
    let is_down =
        |m: &&ListedMember| !m.is_learner && !matches!(m.health, EtcdHealth::Healthy { .. });
    let down: Vec<MemberId> = members.iter().filter(is_down).map(|m| m.id).collect();
    let seat = |seat: &SeatObject| SeatSeen {
        node: seat.node,
        is_away: is_away(world, seat.node),
        member: seat.ordered,
    };
    let seats: Vec<_> = controller.cache.iter().flat_map(|api| &api.seats).map(seat).collect();
    controller.absences.note(time(world.now), REPLACE_AFTER, &down, &seats);
}

/// The node's Lease expires without power.
pub(crate) fn is_away(world: &World, node: usize) -> bool {
    let node = &world.nodes[node];
    node.on_since.is_none() || node.is_deleted || node.readiness == Readiness::NotReady
}

fn health(world: &World, listed: &Listed, before: &BTreeMap<MemberId, u64>) -> EtcdHealth {
    match world.raft.processes.get(&listed.id).map(|p| p.state) {
        // It has not published its name, and serves no clients.
        Some(ProcessState::Up { .. }) if listed.name.is_empty() => EtcdHealth::Unknown,
        Some(ProcessState::Up { .. }) if world.raft.alarms.contains(&listed.id) => {
            EtcdHealth::Unhealthy
        }
        Some(ProcessState::Up { .. }) => EtcdHealth::Healthy {
            is_leader: world.raft.leader == Some(listed.id),
            lag: (world.raft.lag(listed.id), before.get(&listed.id).copied()),
        },
        // A draining member takes no new client.
        Some(ProcessState::Draining { .. } | ProcessState::Down) | None => EtcdHealth::Unknown,
    }
}

fn preflight(world: &World, api: &Api) -> Preflight {
    if api.preflight_at.is_none() {
        return Preflight::NotRun;
    }
    let missing: Vec<&str> = world
        .nodes
        .iter()
        .enumerate()
        .filter(|(i, _)| !api.preflight_answers.contains(i))
        .map(|(_, n)| n.name.as_str())
        .collect();
    if missing.is_empty() {
        Preflight::Passed
    } else {
        Preflight::Pending { missing: missing.join(", ") }
    }
}

/// Combines the agents' counts. Those of an agent that does not respond are discarded.
fn clients(world: &World, api: &Api, seats: &[&SeatObject]) -> ClientCounts {
    let unknown = |missing: &str| ClientCounts::Unknown { missing: missing.to_owned() };
    if api.count_at.is_none() {
        return unknown("not asked for");
    }
    let answer = |node: usize| {
        api.counts.get(node).and_then(Option::as_ref).filter(|_| world.nodes[node].agent_answers())
    };
    let mut to_members = Vec::new();
    let mut listening_since = 0;
    for seat in seats {
        match answer(seat.node).map(|c| (c.listening_since, &c.to_member)) {
            Some((Some(since), counts)) => {
                listening_since = listening_since.max(since);
                to_members.push(counts);
            }
            Some((None, _)) | None => return unknown(&world.nodes[seat.node].name),
        }
    }
    let to_boot = match world.boot.host {
        BootHost::Elsewhere => &Vec::new(),
        BootHost::Node(node) => match answer(node) {
            Some(counted) => &counted.to_boot,
            None => return unknown(&world.nodes[node].name),
        },
    };
    let remote = |server: usize| RemoteClient {
        ip: format!("10.0.1.{server}"),
        to_boot: to_boot.get(server).copied().unwrap_or(0),
        to_members: to_members.iter().map(|m| m.get(server).copied().unwrap_or(0)).collect(),
    };
    let remotes = (0..world.servers.len() + world.relays.len()).map(remote).collect();
    ClientCounts::Known { listening_since: time(listening_since), remotes }
}
