//! The invariants, which `tests/witness/README.md` lists. A step is judged only if no fault
//! occurred since its observation, because the operator cannot foresee that a node dies in that
//! instant.

use std::collections::BTreeMap;

use etcd_operator_plan::{AgentView, MemberId, NOBODY, NodeName, Observed};

use crate::Ms;
use crate::stores::Compared;
use crate::world::{BOOT, LEARNER_TIMEOUT_MS, World, host};

/// How old the gate may be at boot etcd's removal: 5 s until the request, the wait for the signal,
/// and MemberRemove's deadline of 5 s.
const GATE_AT_REMOVAL_MS: Ms = 20_000;

/// An invariant that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    /// I1: an acknowledged write is gone.
    AckedWriteLost {
        /// Its index.
        index: u64,
    },
    /// I5: a step left fewer running voters than a quorum.
    QuorumLostByUs {
        /// The step.
        step: String,
    },
    /// I5: a second learner was added beside several voters.
    SecondChangeInFlight,
    /// I8: boot etcd was removed twice.
    BootRemovedTwice,
    /// I8: boot etcd was removed before all conditions were met.
    BootRemovedTooEarly {
        /// What was missing.
        why: String,
    },
    /// A step stopped or removed the last voter that an API server could reach.
    ApiServerStranded {
        /// The API server's node.
        node: usize,
    },
    /// A step removed the last voter that a relay would find after a restart.
    ApiServerStrandedAtColdStart {
        /// The relay's node.
        node: usize,
    },
    /// The leader was removed, which costs an election.
    LeaderRemoved {
        /// Which one.
        member: MemberId,
    },
    /// A learner was evicted although it had made progress within the learner timeout.
    EvictedTooEarly {
        /// Which one.
        member: MemberId,
    },
    /// A running voter was removed although there were not too many.
    LivingMemberRemoved {
        /// Which one.
        member: MemberId,
    },
    /// An etcd was started on data that it cannot read.
    TooOld {
        /// The member.
        member: MemberId,
    },
    /// An alarm was disarmed while its member served corrupt data.
    CorruptServes {
        /// The member.
        member: MemberId,
    },
    /// Two databases were defragmented at once, or the leader's was, or an alarm was disarmed while
    /// a database was full.
    BadDefragmentation {
        /// The member.
        member: MemberId,
        /// What was wrong.
        why: &'static str,
    },
    /// The cluster was bootstrapped twice.
    BootstrappedTwice,
    /// A member was restarted while another voter was down.
    RestartedBesideDeadVoter {
        /// Which one.
        member: MemberId,
    },
    /// A member was removed as corrupt although no quorum has equal data that differs from its own.
    RightStoreRemoved {
        /// Which one.
        member: MemberId,
    },
    /// A learner was promoted while a remaining voter was down, without improving the fault
    /// tolerance.
    PromotedBesideDeadVoter,
}

/// What happened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trace {
    /// The `(index, term)` of the newest acknowledged write. By Raft's log matching, a log that has
    /// it has all earlier ones.
    pub acked: Option<(u64, u64)>,
    /// How many writes were acknowledged.
    pub acks: u64,
    /// When writes failed.
    pub failed: Vec<Ms>,
    /// The longest time without an acknowledged write.
    pub longest_gap: Ms,
    last_ack: Option<Ms>,
    /// How often boot etcd got SIGTERM.
    pub signals: u32,
    /// How often boot etcd was removed.
    pub boot_removals: u32,
    /// How often the cluster was bootstrapped.
    pub bootstraps: u32,
    /// The number of elections, without leadership transfers.
    pub elections: u32,
    /// The number of faults so far.
    pub faults: u64,
    /// When the gate was passed, and with which members listed.
    pub gates: Vec<(Ms, Vec<MemberId>)>,
    /// Each learner's highest log index, and when it reached it. Evictions are judged by this.
    pub grown: BTreeMap<MemberId, (u64, Ms)>,
    /// When each member's hash was taken last.
    pub hashed: BTreeMap<MemberId, Ms>,
    /// Whether the log is off. The model checker rebuilds it from the path of a failure.
    pub silent: bool,
    /// What the controllers did, for the reader of a failed history.
    pub log: Vec<(Ms, String)>,
    /// What was broken.
    pub violations: Vec<Violation>,
}

impl Trace {
    pub(crate) fn acknowledged(&mut self, now: Ms, entry: (u64, u64)) {
        if let Some(last) = self.last_ack {
            self.longest_gap = self.longest_gap.max(now - last);
        }
        self.last_ack = Some(now);
        self.acked = Some(entry);
        self.acks += 1;
    }

    /// Adds a line to the log.
    pub fn record(&mut self, now: Ms, what: impl Into<String>) {
        if !self.silent {
            self.log.push((now, what.into()));
        }
    }
}

/// I1, at the only moment when a log can lose entries.
pub(crate) fn after_election(world: &mut World) {
    world.trace.elections += 1;
    let now = world.now;
    world.trace.record(now, format!("elected {:?}", world.raft.leader));
    acked_writes_present(world);
}

/// I1: every acknowledged entry is in the leader's log.
pub fn acked_writes_present(world: &mut World) {
    let Some(leader) = world.raft.leader.and_then(|l| world.raft.processes.get(&l)) else { return };
    let lost = world.trace.acked.filter(|(index, term)| leader.log.term_at(*index) != Some(*term));
    if let Some((index, _)) = lost {
        world.trace.violations.push(Violation::AckedWriteLost { index });
    }
}

pub(crate) fn each_tick(world: &mut World, _tick: Ms) {
    let learners = world.raft.config.iter().filter(|m| m.learner).count();
    let (now, raft) = (world.now, &world.raft);
    // Learners may be added together only beside a sole voter.
    let is_new = raft.config.iter().any(|m| m.learner && !world.trace.grown.contains_key(&m.id));
    let is_second = learners > 1 && is_new && raft.config.len() - learners > 1;
    world.trace.grown.retain(|id, _| raft.listed(*id).is_some_and(|m| m.learner));
    for member in raft.config.iter().filter(|m| m.learner) {
        let has = raft.processes.get(&member.id).map_or(0, |p| p.log.last_index());
        let (most, at) = world.trace.grown.entry(member.id).or_insert((has, now));
        if has > *most {
            (*most, *at) = (has, now);
        }
    }
    if is_second && !world.trace.violations.contains(&Violation::SecondChangeInFlight) {
        world.trace.violations.push(Violation::SecondChangeInFlight);
    }
}

/// What a step is judged against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Before {
    spare: i64,
    leader: Option<MemberId>,
    /// The voters that a client may depend on. Boot etcd is restarted whenever it is down.
    needed: Vec<MemberId>,
    fair: bool,
}

/// Notes the state before a step.
pub fn before(world: &World, faults_seen: u64) -> Before {
    Before {
        spare: world.raft.spare_voters(),
        leader: world.raft.leader,
        needed: world.raft.voters().filter(|id| *id == BOOT || world.raft.runs(*id)).collect(),
        fair: faults_seen == world.trace.faults,
    }
}

/// After MemberPromote no voter but boot etcd may be down, unless the new one compensates for it.
pub(crate) fn at_promotion(world: &mut World, before: &Before) {
    let makes_up = world.raft.listed(BOOT).is_none() && world.raft.spare_voters() > before.spare;
    if before.fair && !makes_up && world.our_voters().iter().any(|id| !world.raft.runs(*id)) {
        world.trace.violations.push(Violation::PromotedBesideDeadVoter);
    }
}

/// A learner may be evicted only if its data has not grown for the learner timeout, as far as its
/// agent could tell. Progress after the observation is ignored.
pub(crate) fn at_eviction(world: &mut World, seen: &Observed, node: &NodeName, member: MemberId) {
    let answers = seen.nodes.iter().any(|n| n.name == *node && n.agent == AgentView::Fresh);
    let now = seen.now.as_millis();
    let grown = world.trace.grown.get(&member).map(|(_, at)| *at).filter(|at| *at <= now);
    // A learner that lost its data cannot make progress.
    let is_wiped = world
        .nodes
        .iter()
        .filter_map(|n| n.keeper.as_ref())
        .any(|k| k.started_members.contains(&member) && k.data != Some(member));
    // Nothing reaches a learner at an address that no node has, and its peer URL is never changed.
    let has_lost_address = world.raft.listed(member).is_some_and(|learner| {
        (0..world.nodes.len()).all(|node| world.address(node) != host(&learner.peer_url))
    });
    let can_progress = !is_wiped && !has_lost_address;
    if answers && can_progress && grown.is_some_and(|at| now - at < LEARNER_TIMEOUT_MS) {
        world.trace.violations.push(Violation::EvictedTooEarly { member });
    }
}

/// After the pivot, a member that is only slow, paused or partitioned must not be removed.
pub(crate) fn at_removal(world: &mut World, seen: &Observed, before: &Before, member: MemberId) {
    let ours = world.our_voters();
    let is_too_many = ours.len() > seen.spec.size as usize;
    if before.fair
        && !world.boot_listed()
        && !is_too_many
        && ours.contains(&member)
        && world.raft.runs(member)
    {
        world.trace.violations.push(Violation::LivingMemberRemoved { member });
    }
}

/// A member that is removed as corrupt must really be corrupt.
pub(crate) fn at_removal_for_its_store(
    world: &mut World,
    compared: Option<&Compared>,
    member: MemberId,
) {
    if !compared.is_some_and(|compared| compared.is_outdated(&world.raft))
        && !world.raft.is_wrong(member)
    {
        world.trace.violations.push(Violation::RightStoreRemoved { member });
    }
}

/// Whether a member's etcd exits because its data differs from a peer's. The peer may be the
/// corrupt one.
pub(crate) fn is_removed_for_its_store(world: &World, seen: &Observed, member: MemberId) -> bool {
    let is_on = (0..world.nodes.len())
        .any(|n| world.member_on(n) == Some(member) && world.nodes[n].on_since.is_some());
    let is_too_many = world.our_voters().len() > seen.spec.size as usize;
    !is_too_many && is_on && !world.raft.runs(member) && world.raft.refuses(member)
}

/// When an alarm is disarmed, its member must not be serving corrupt data.
pub fn at_disarm(world: &mut World, alarmed: MemberId) {
    let raft = &world.raft;
    let running: Vec<MemberId> =
        raft.config.iter().map(|m| m.id).filter(|id| raft.runs(*id)).collect();
    let is_odd = |id: &MemberId| {
        raft.store(*id) != 0 && running.iter().any(|other| raft.store(*other) != raft.store(*id))
    };
    let serves =
        running.iter().copied().find(|id| (*id == alarmed || alarmed == NOBODY) && is_odd(id));
    world.trace.violations.extend(serves.map(|member| Violation::CorruptServes { member }));
}

/// Counts a bootstrap.
pub(crate) fn at_bootstrap(world: &mut World) {
    world.trace.bootstraps += 1;
    if world.trace.bootstraps > 1 {
        world.trace.violations.push(Violation::BootstrappedTwice);
    }
}

/// Stops a member for a restart with other settings or another pod.
pub(crate) fn restarts(world: &mut World, member: MemberId, faults_seen: u64) {
    let before = before(world, faults_seen);
    if before.fair && world.raft.voters().any(|id| id != member && !world.raft.runs(id)) {
        world.trace.violations.push(Violation::RestartedBesideDeadVoter { member });
    }
    world.raft.stop(member);
    after(world, &before, "RollOut", None);
    api_servers_keep_a_voter(world, &before, member);
}

fn api_servers_keep_a_voter(world: &mut World, before: &Before, gone: MemberId) {
    if before.fair && before.needed.contains(&gone) {
        let found = crate::relays::check::judge(world, gone);
        world.trace.violations.extend(found);
    }
}

/// A member that exits for its removal must not be the leader either.
pub(crate) fn at_exit_before_removal(world: &mut World, faults_seen: u64, member: MemberId) {
    let before = before(world, faults_seen);
    if before.fair && before.leader == Some(member) {
        world.trace.violations.push(Violation::LeaderRemoved { member });
    }
}

/// I5 after a step that changed the membership.
pub fn after(world: &mut World, before: &Before, step: &str, removed: Option<MemberId>) {
    if before.fair && before.spare >= 0 && world.raft.spare_voters() < 0 {
        world.trace.violations.push(Violation::QuorumLostByUs { step: step.to_owned() });
    }
    if let Some(member) = removed {
        api_servers_keep_a_voter(world, before, member);
    }
    if let Some(member) = removed
        && before.fair
        && before.leader == Some(member)
    {
        world.trace.violations.push(Violation::LeaderRemoved { member });
    }
}

/// I8, just before boot etcd's MemberRemove. `seats` are the nodes that had one when the removal
/// was decided.
pub(crate) fn judge_boot_removal(
    world: &World,
    seats: &[usize],
    faults_seen: u64,
) -> Vec<Violation> {
    let fair = faults_seen == world.trace.faults;
    let mut found = Vec::new();
    if world.trace.boot_removals > 0 {
        found.push(Violation::BootRemovedTwice);
    }
    let ours = world.our_voters();
    let why = if world.raft.config.iter().any(|m| m.learner) {
        Some("a learner is listed".to_owned())
    } else if ours.len() != seats.len() || seats.iter().any(|n| world.member_on(*n).is_none()) {
        Some(format!("{} voters besides boot, {} seats", ours.len(), seats.len()))
    } else if fair && ours.iter().any(|id| !world.raft.runs(*id)) {
        Some("a voter is down".to_owned())
    } else {
        no_gate(world)
    };
    found.extend(why.map(|why| Violation::BootRemovedTooEarly { why }));
    found
}

/// I8 for the real controller, whose comparison of hashes is known from its calls.
pub fn judge_real_boot_removal(world: &World, faults_seen: u64) -> Vec<Violation> {
    let fair = faults_seen == world.trace.faults;
    let mut found = Vec::new();
    if world.trace.boot_removals > 0 {
        found.push(Violation::BootRemovedTwice);
    }
    let ours = world.our_voters();
    let two_voters = ours.len() == 1;
    let fresh = |id: &MemberId| {
        world
            .trace
            .hashed
            .get(id)
            .is_some_and(|at| two_voters || world.now - at <= GATE_AT_REMOVAL_MS)
    };
    let why = if world.raft.config.iter().any(|m| m.learner) {
        Some("a learner is listed".to_owned())
    } else if ours.len() < world.api.spec.size as usize {
        Some(format!("{} voters besides boot, {} wanted", ours.len(), world.api.spec.size))
    } else if fair && ours.iter().any(|id| !world.raft.runs(*id)) {
        Some("a voter is down".to_owned())
    } else if !ours.iter().all(fresh) {
        Some("a member's hash was not compared recently".to_owned())
    } else {
        None
    };
    found.extend(why.map(|why| Violation::BootRemovedTooEarly { why }));
    found
}

/// The gate must be fresh. At size 1 it only has to cover the same members, because it precedes the
/// promotion and crashes may prolong the time with two voters.
fn no_gate(world: &World) -> Option<String> {
    let listed: Vec<MemberId> = world.raft.config.iter().map(|m| m.id).collect();
    let Some((at, _)) = world.trace.gates.iter().rev().find(|(_, ids)| *ids == listed) else {
        return Some("no gate was passed with these members".into());
    };
    let age = world.now - at;
    let two_voters = listed.len() == 2 && listed.contains(&BOOT);
    (!two_voters && age > GATE_AT_REMOVAL_MS).then(|| format!("the gate is {age} ms old"))
}
