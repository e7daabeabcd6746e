//! Corruption: bits flip in one member's data, etcd detects that at a compaction or a start, and a
//! controller compares the hashes.

use etcd_operator_plan::maintenance::comparison::{self, Comparison, Hash};
use etcd_operator_plan::{Etcd, EtcdHealth, MemberId, NOBODY, Stores, quorum_of};

use crate::observe::{Controller, Observation};
use crate::raft::{Listed, ProcessState, Raft};
use crate::world::World;
use crate::{Ms, time};

/// The interval of compactions, which detect corruption. As with the API servers' 5 min, a lost
/// member is replaced sooner. The model checker also tries an earlier one.
const COMPACTION_MS: Ms = 40_000;

impl Raft {
    /// A number for a member's data. Zero is the correct data.
    #[must_use]
    pub fn store(&self, id: MemberId) -> u8 {
        self.corrupt.get(&id).copied().unwrap_or(0)
    }

    /// Makes a member's data differ from that of every other.
    pub(crate) fn flip_bits(&mut self, id: MemberId) {
        self.corrupt.insert(id, self.flips().saturating_add(1));
    }

    fn flips(&self) -> u8 {
        self.corrupt.values().max().copied().unwrap_or(0)
    }

    /// Does the same, and leaves the detection to a later compaction.
    pub(crate) fn flip_bits_unseen(&mut self, now: Ms, id: MemberId) {
        self.flip_bits(id);
        self.compacts_at.get_or_insert(now + COMPACTION_MS);
    }

    /// Whether its peers can get its hash, which requires it to run and to have caught up.
    fn serves_hash(&self, member: &Listed) -> bool {
        self.runs(member.id) && !(member.learner && self.lag(member.id) > 0)
    }

    /// The members that respond to the leader's comparison.
    fn asked(&self) -> Vec<MemberId> {
        self.config.iter().filter(|m| self.serves_hash(m)).map(|m| m.id).collect()
    }

    /// Whether a compaction would detect corruption now.
    pub(crate) fn would_detect(&self) -> bool {
        let stores: Vec<u8> = self.asked().into_iter().map(|id| self.store(id)).collect();
        self.leader.is_some() && stores.iter().min() != stores.iter().max()
    }

    /// The check at a compaction (`CompactHashCheck`). The alarm names the members that differ from
    /// a quorum, or no member if there is no quorum.
    pub fn compare(&mut self, now: Ms) {
        if !self.would_detect() {
            return;
        }
        let asked = self.asked();
        let with = |id: MemberId| {
            asked.iter().filter(|other| self.store(**other) == self.store(id)).count()
        };
        let quorum = quorum_of(self.config.len());
        let odd: Vec<MemberId> = asked.iter().copied().filter(|id| with(*id) < quorum).collect();
        let is_known = self.alarms_name && odd.len() < asked.len();
        self.alarmed_at = now;
        self.alarms.extend(odd.into_iter().map(|id| if is_known { id } else { NOBODY }));
    }

    /// Compacts periodically until all data is equal. A compaction is a write, so there is none
    /// during an alarm.
    pub(crate) fn compact(&mut self, now: Ms) {
        let Some(at) = self.compacts_at else { return };
        let first = self.config.first().map(|m| self.store(m.id));
        if self.config.iter().all(|m| Some(self.store(m.id)) == first) {
            self.compacts_at = None;
        } else if now >= at && self.alarms.is_empty() && self.leader.is_some() {
            self.compare(now);
            self.compacts_at = Some(now + COMPACTION_MS);
        }
    }

    /// Whether an etcd exits at its start because a peer's data differs (`InitialCorruptCheck`).
    /// Without a quorum it does not check.
    pub(crate) fn refuses(&self, id: MemberId) -> bool {
        let differs =
            |m: &Listed| m.id != id && self.serves_hash(m) && self.store(m.id) != self.store(id);
        let is_odd = if self.compares_with_each {
            self.processes.contains_key(&id) && self.config.iter().any(differs)
        } else {
            self.corrupt.contains_key(&id)
        };
        self.leader.is_some() && is_odd
    }

    /// Whether a quorum of the voters has equal data, and this member's differs.
    #[must_use]
    pub fn is_wrong(&self, id: MemberId) -> bool {
        self.right_store().is_some_and(|right| self.store(id) != right)
    }

    /// The data that a quorum of the voters has, running or not.
    fn right_store(&self) -> Option<u8> {
        self.store_of_quorum(|_| true)
    }

    /// Whether a quorum with equal data is running, so that the corrupt member can be identified.
    #[must_use]
    pub fn has_equal_quorum(&self) -> bool {
        self.store_of_quorum(|id| self.runs(id)).is_some()
    }

    fn store_of_quorum(&self, counts: impl Fn(MemberId) -> bool) -> Option<u8> {
        let quorum = quorum_of(self.voters().count());
        let of_those: Vec<u8> =
            self.voters().filter(|id| counts(*id)).map(|id| self.store(id)).collect();
        let is_of_quorum =
            |store: &&u8| of_those.iter().filter(|other| other == store).count() >= quorum;
        of_those.iter().find(is_of_quorum).copied()
    }
}

/// A controller's comparison of the hashes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Compared {
    pub(crate) comparison: Comparison,
    /// How often bits had flipped by then, for the checks.
    flips: u8,
}

impl Compared {
    /// Whether bits have flipped since, without an alarm. A step based on it is then not the
    /// operator's fault.
    pub(crate) fn is_outdated(&self, raft: &Raft) -> bool {
        self.flips != raft.flips() && self.comparison.at >= time(raft.alarmed_at)
    }
}

/// The result of the last comparison, while it counts.
pub(crate) fn known(world: &World, controller: &Controller) -> Stores {
    let ids: Vec<MemberId> = world.raft.config.iter().map(|m| m.id).collect();
    let is_alarmed = !world.raft.alarms.is_empty();
    let last = controller.compared.as_ref().map(|compared| &compared.comparison);
    let counts = |last: &&Comparison| {
        last.members == ids && last.is_alarmed == is_alarmed && last.is_fresh(time(world.now))
    };
    last.filter(counts).map_or(Stores::NotCompared, |last| last.result.clone())
}

/// Compares the hashes of all members that respond.
pub(crate) fn compare(world: &World, controller: &mut Controller, seen: &Observation) {
    let Etcd::Known { members, .. } = &seen.observed.etcd else { return };
    let raft = &world.raft;
    let mut hashes = Vec::new();
    let mut down = Vec::new();
    for member in members {
        let answers = member.health != EtcdHealth::Unknown;
        if answers && raft.listed(member.id).is_some_and(|m| raft.serves_hash(m)) {
            hashes.push((
                member.id,
                Hash { value: raft.store(member.id).into(), compact_revision: 0 },
            ));
        } else if !answers && (is_closed(world, member.id) || is_explained(world, controller)) {
            down.push(member.id);
        }
    }
    let comparison = Comparison {
        at: time(world.now),
        members: raft.config.iter().map(|m| m.id).collect(),
        is_alarmed: !raft.alarms.is_empty(),
        result: comparison::group(&hashes, down),
    };
    controller.compared = Some(Compared { comparison, flips: raft.flips() });
}

/// Whether a member's machine refuses connections to its port.
fn is_closed(world: &World, id: MemberId) -> bool {
    let is_up =
        matches!(world.raft.processes.get(&id).map(|p| p.state), Some(ProcessState::Up { .. }));
    let node = (0..world.nodes.len()).find(|node| world.member_on(*node) == Some(id));
    !is_up && node.is_none_or(|node| world.nodes[node].on_since.is_some())
}

pub(crate) fn is_explained(world: &World, controller: &Controller) -> bool {
    comparison::is_explained(controller.removed_corrupt.map(time), time(world.now))
}
