//! The simulated cluster and its clock. It has no randomness, so the same history always leads to
//! the same world, which can be cloned, compared and explored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use etcd_operator_plan::{MemberId, Snapshot, Spec, Tombstone, eviction_backoff};

use crate::api::{Api, BootObject};
use crate::boot::{BootHost, BootMachine};
use crate::checks::Trace;
use crate::clients::ApiServer;
use crate::nodes::Node;
use crate::raft::Raft;
use crate::relays::Relay;
use crate::{Ms, boot};

/// One step of the clock, which is the interval at which drains are watched.
pub const TICK_MS: Ms = 50;
/// Boot etcd's member ID.
pub const BOOT: MemberId = MemberId(1);
/// The learner timeout. It is longer than a node's outage in a history, and short enough to occur
/// often.
pub const LEARNER_TIMEOUT_MS: Ms = 10_000;
pub(crate) const LEARNER_TIMEOUT: Duration = Duration::from_millis(LEARNER_TIMEOUT_MS);
/// How long a voter and its node must be down before it is replaced. It is longer than a node's
/// outage in a history.
pub const REPLACE_AFTER_MS: Ms = 20_000;
/// The node index from which the address of a boot etcd on no node is derived.
pub const ELSEWHERE: usize = 98;
/// The initial length of boot etcd's log.
const SEED_ENTRIES: u64 = 20_000;

/// How the API servers reach etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// The first and the last node have one, each with a relay.
    Relayed,
    /// The first node has one, which lists boot etcd and all nodes.
    Direct,
    /// The first node's lists them, and the last node's has a relay.
    Mixed,
}

impl Clients {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Relayed, Self::Direct, Self::Mixed];
}

/// What to build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The number of control-plane nodes.
    pub nodes: usize,
    /// `spec.size`.
    pub size: u32,
    /// Where boot etcd runs.
    pub boot: BootHost,
    /// How the API servers reach etcd.
    pub clients: Clients,
    /// Further API servers, which list only boot in `--etcd-servers`.
    pub boot_only_servers: usize,
    /// How often each of the API servers' channels has already failed to connect to the seats.
    pub refused_before: u32,
}

impl Setup {
    /// This many nodes, with relays, and with boot etcd as a static pod on the first.
    #[must_use]
    pub fn of(nodes: usize, size: u32) -> Self {
        Self {
            nodes,
            size,
            boot: BootHost::Node(0),
            clients: Clients::Relayed,
            boot_only_servers: 0,
            refused_before: 3,
        }
    }

    /// The same, with an API server that lists the members itself.
    #[must_use]
    pub fn direct(nodes: usize, size: u32) -> Self {
        Self { clients: Clients::Direct, ..Self::of(nodes, size) }
    }
}

/// The simulated cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct World {
    /// The time.
    pub now: Ms,
    /// etcd.
    pub raft: Raft,
    /// The control-plane nodes, with their agents and keepers.
    pub nodes: Vec<Node>,
    /// Boot etcd's process and its agent's journal.
    pub boot: BootMachine,
    /// The API objects.
    pub api: Api,
    /// The API servers that list the members themselves.
    pub servers: Vec<ApiServer>,
    /// The relays, with their API servers.
    pub relays: Vec<Relay>,
    /// Whether keepers check the quorum themselves before a restart. The planner must be safe
    /// without that.
    pub keepers_check_quorum: bool,
    /// The cluster's ID.
    pub cluster_id: u64,
    /// Whether the API runs on another etcd than this one.
    pub api_elsewhere: bool,
    /// Whether the real agents act on the nodes, instead of the modelled ones.
    pub has_real_agents: bool,
    /// What happened, for the checks.
    pub trace: Trace,
}

/// Both addresses of each node. Written once, as each tick compares them.
static ADDRESSES: LazyLock<Vec<[String; 2]>> = LazyLock::new(|| {
    (0..=ELSEWHERE).map(|node| [0, 9].map(|net| format!("10.0.{net}.{}", node + 1))).collect()
});

/// The other address that a node may have.
fn moved_ip(node: usize) -> &'static str {
    &ADDRESSES[node][1]
}

impl World {
    /// A cluster on boot etcd alone, with the operator just installed.
    #[must_use]
    pub fn new(setup: &Setup) -> Self {
        let api = initial_api(setup);
        let raft = Raft::of_boot(BOOT, &boot_peer_url(setup.boot), SEED_ENTRIES);
        let relayed = match setup.clients {
            Clients::Relayed => BTreeSet::from([0, setup.nodes - 1]),
            Clients::Direct => BTreeSet::new(),
            Clients::Mixed => BTreeSet::from([setup.nodes - 1]),
        };
        let mut world = Self {
            now: 0,
            raft,
            nodes: (0..setup.nodes).map(Node::new).collect(),
            boot: BootMachine::new(setup.boot),
            api,
            servers: Vec::new(),
            relays: relayed.into_iter().map(Relay::before_the_pivot).collect(),
            keepers_check_quorum: true,
            cluster_id: 7,
            api_elsewhere: false,
            has_real_agents: false,
            trace: Trace::default(),
        };
        if setup.clients != Clients::Relayed {
            world.servers.push(ApiServer::new(0, setup.nodes, setup.refused_before));
        }
        for _ in 0..setup.boot_only_servers {
            let index = world.servers.len();
            world.servers.push(ApiServer::boot_only(index));
        }
        world.advance(2 * crate::raft::STRICT_CHECK_MS);
        world
    }

    /// Lets time pass.
    pub fn advance(&mut self, ms: Ms) {
        let until = self.now + ms;
        while self.now < until {
            let tick = TICK_MS.min(until - self.now);
            self.now += tick;
            boot::tick(self);
            crate::nodes::tick(self);
            self.raft.compact(self.now);
            if self.raft.tick(self.now, tick) {
                crate::checks::after_election(self);
            }
            crate::clients::tick(self);
            crate::relays::tick(self);
            crate::checks::each_tick(self, tick);
        }
    }

    /// The peer URL of a node's member.
    #[must_use]
    pub fn peer_url(&self, node: usize) -> String {
        url(self.address(node))
    }

    /// Where a node is now.
    pub fn address(&self, node: usize) -> &'static str {
        let is_moved = self.nodes.get(node).is_some_and(|n| n.moved);
        if is_moved { moved_ip(node) } else { ip(node) }
    }

    /// The ID of the listed member on a node.
    #[must_use]
    pub fn member_on(&self, node: usize) -> Option<MemberId> {
        // It may be listed at the node's previous address.
        let hosts = [ip(node), moved_ip(node)];
        let is_of = |m: &&crate::raft::Listed| m.id != BOOT && hosts.contains(&host(&m.peer_url));
        self.raft.config.iter().find(is_of).map(|m| m.id)
    }

    /// A node's relay.
    #[must_use]
    pub fn relay(&self, node: usize) -> Option<&Relay> {
        self.relays.iter().find(|relay| relay.node == node)
    }

    /// A node's relay, to change it.
    pub fn relay_mut(&mut self, node: usize) -> Option<&mut Relay> {
        self.relays.iter_mut().find(|relay| relay.node == node)
    }

    /// Each client's connections to a member: those of `servers`, then those of `relays`.
    pub(crate) fn sockets_to(&self, id: MemberId) -> impl Iterator<Item = u32> {
        let direct = self.servers.iter().map(move |server| server.sockets_to(id));
        direct.chain(self.relays.iter().map(move |relay| relay.sockets_to(id)))
    }

    /// Whether boot etcd is a member.
    #[must_use]
    pub fn boot_listed(&self) -> bool {
        self.raft.listed(BOOT).is_some()
    }

    /// Whether the plan may still change by itself: a node is backing off after evictions,
    /// corruption is undetected, a failed pod has yet to be rolled back, or the API does not
    /// respond and the planner's input is stale.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        let waits = |(at, count): (&Option<Ms>, &u32)| {
            at.is_some_and(|at| {
                self.now < at + crate::millis(eviction_backoff(*count, LEARNER_TIMEOUT))
            })
        };
        !self.api_answers()
            || self.is_unseen()
            || crate::pods::awaits_roll_back(self)
            || self.api.evicted.iter().zip(&self.api.evictions).any(waits)
    }

    /// Whether a compaction has yet to detect corruption.
    pub(crate) fn is_unseen(&self) -> bool {
        self.raft.compacts_at.is_some() && self.raft.alarms.is_empty()
    }

    /// The voters other than boot etcd.
    #[must_use]
    pub fn our_voters(&self) -> Vec<MemberId> {
        self.raft.voters().filter(|id| *id != BOOT).collect()
    }

    /// One write by a client, acknowledged or not.
    pub fn write(&mut self) -> Option<()> {
        let entry = self.raft.propose()?;
        self.trace.acknowledged(self.now, entry);
        Some(())
    }

    /// Whether the API takes writes: while etcd's alarm CORRUPT is raised it takes none.
    #[must_use]
    pub fn takes_writes(&self) -> bool {
        self.api_answers() && (self.api_elsewhere || self.raft.alarms.is_empty())
    }

    /// Whether the API responds, which takes an API server that reaches a serving member.
    #[must_use]
    pub fn api_answers(&self) -> bool {
        self.api_elsewhere
            || self.raft.spare_voters() >= 0
                && (self.servers.iter().any(|s| s.reaches_etcd(self))
                    || self.relays.iter().any(|r| r.has_api_server && r.home(self).is_some()))
    }
}

fn boot_peer_url(host: BootHost) -> String {
    let node = match host {
        BootHost::Node(node) => node,
        BootHost::Elsewhere => ELSEWHERE,
    };
    format!("https://{}:12380", ip(node))
}

/// The peer URL at an address.
pub fn url(ip: &str) -> String {
    format!("https://{ip}:2380")
}

/// `10.0.0.1` of `https://10.0.0.1:2380`.
pub fn host(url: &str) -> &str {
    let address = url.strip_prefix("https://").unwrap_or(url);
    &address[..address.bytes().position(|byte| byte == b':').unwrap_or(address.len())]
}

/// Internal IP of a node.
pub fn ip(node: usize) -> &'static str {
    &ADDRESSES[node][0]
}

fn initial_api(setup: &Setup) -> Api {
    let spec = Spec::of_size(setup.size);
    let elsewhere = setup.boot == BootHost::Elsewhere;
    let boot = BootObject {
        found: true,
        snapshot: if elsewhere { Snapshot::Impossible } else { Snapshot::None },
        drain_order: None,
        drain_report: None,
        tombstone: Tombstone::None,
        changed_at: 0,
    };
    Api {
        spec,
        version: 0,
        seats: Vec::new(),
        boot,
        preflight_at: None,
        preflight_answers: Vec::new(),
        settings: 0,
        pod: 0,
        bootstrap: None,
        relays: BTreeMap::new(),
        count_at: None,
        counts: vec![None; setup.nodes],
        evicted: vec![None; setup.nodes],
        evictions: vec![0; setup.nodes],
    }
}
