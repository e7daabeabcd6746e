//! Stores that differ: bits flip in one, etcd finds out at a compaction or when a member starts, and a controller compares them.

use std::collections::BTreeMap;

use etcd_operator_plan::{Etcd, EtcdHealth, MemberId, NOBODY, Stores, quorum_of};

use crate::Ms;
use crate::observe::{Controller, Observation};
use crate::raft::{Life, Listed, Raft};
use crate::world::World;

/// How often there is a compaction that may show that stores differ, ms: seldom enough that a lost member is replaced before it, as with the API servers'
/// 5 min. The model checker also has it sooner.
const COMPACTION_MS: Ms = 40_000;
/// How long a comparison of the stores counts while the alarm is raised, ms; while it is not, and all were equal, or not, or nothing came of it
/// (`controller/corrupt.rs`).
pub(crate) const COMPARED_MS: Ms = 30_000;
const EQUAL_MS: Ms = 300_000;
const DIFFERENT_MS: Ms = 1_200_000;
const UNCLEAR_MS: Ms = 120_000;
/// How long a removal explains an alarm that names nobody, ms (there, too).
const EXPLAINS_MS: Ms = 300_000;

impl Raft {
    /// Which store a member has: 0 = the one that its log makes.
    #[must_use]
    pub fn store(&self, id: MemberId) -> u8 {
        self.corrupt.get(&id).copied().unwrap_or(0)
    }

    /// Bits flip in the store of a member: it is like no other one.
    pub(crate) fn flip_bits(&mut self, id: MemberId) {
        self.corrupt.insert(id, self.flips().saturating_add(1));
    }

    fn flips(&self) -> u8 {
        self.corrupt.values().max().copied().unwrap_or(0)
    }

    /// The same, with compactions to come.
    pub(crate) fn flip_bits_unseen(&mut self, now: Ms, id: MemberId) {
        self.flip_bits(id);
        self.compacts_at.get_or_insert(now + COMPACTION_MS);
    }

    /// Whether its peers can ask it for a hash: it runs, and has what they have.
    fn tells_hash(&self, member: &Listed) -> bool {
        self.runs(member.id) && !(member.learner && self.lag(member.id) > 0)
    }

    /// Who answers the leader when it compares the stores.
    fn asked(&self) -> Vec<MemberId> {
        self.config.iter().filter(|m| self.tells_hash(m)).map(|m| m.id).collect()
    }

    /// Whether a compaction would show now that stores differ.
    pub(crate) fn would_tell(&self) -> bool {
        let stores: Vec<u8> = self.asked().into_iter().map(|id| self.store(id)).collect();
        self.leader.is_some() && stores.iter().min() != stores.iter().max()
    }

    /// The check of a compaction (`CompactHashCheck`): the leader accuses who differs from a quorum of all members, or nobody in particular where
    /// there is none.
    pub fn compare(&mut self, now: Ms) {
        if !self.would_tell() {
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

    /// Compactions come until all stores are equal; none while the alarm is raised, as it is a write.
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

    /// Whether an etcd ends at its start, as a peer has another store (`InitialCorruptCheck`). Where no quorum answers nobody looks.
    pub(crate) fn refuses(&self, id: MemberId) -> bool {
        let differs =
            |m: &Listed| m.id != id && self.tells_hash(m) && self.store(m.id) != self.store(id);
        let is_odd = if self.compares_with_each {
            self.processes.contains_key(&id) && self.config.iter().any(differs)
        } else {
            self.corrupt.contains_key(&id)
        };
        self.leader.is_some() && is_odd
    }

    /// Whether a quorum of the voters has equal stores, and this member another one.
    #[must_use]
    pub fn is_wrong(&self, id: MemberId) -> bool {
        self.right_store().is_some_and(|right| self.store(id) != right)
    }

    /// The store that a quorum of the voters has, running or not.
    fn right_store(&self) -> Option<u8> {
        self.store_of_quorum(|_| true)
    }

    /// Whether a quorum of equal stores runs, so that anybody could say which one is wrong.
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

/// A comparison of the stores, in a controller's memory.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Compared {
    pub(crate) at: Ms,
    /// Of these members.
    pub(crate) ids: Vec<MemberId>,
    pub(crate) is_alarmed: bool,
    pub(crate) stores: Stores,
    /// How often bits had flipped by then, for the checks.
    flips: u8,
}

impl Compared {
    /// Whether bits have flipped since, and etcd has not said so yet: what rests on it is then not the operator's fault.
    pub(crate) fn is_past(&self, raft: &Raft) -> bool {
        self.flips != raft.flips() && self.at >= raft.alarmed_at
    }

    /// How long it counts, ms.
    pub(crate) fn lasts(&self) -> Ms {
        match &self.stores {
            _ if self.is_alarmed => COMPARED_MS,
            Stores::Compared { other, .. } if other.is_empty() => EQUAL_MS,
            Stores::Compared { .. } => DIFFERENT_MS,
            Stores::Unclear { .. } | Stores::NotCompared => UNCLEAR_MS,
        }
    }
}

/// What comparing the stores has shown, as long as it counts.
pub(crate) fn known(world: &World, controller: &Controller) -> Stores {
    let ids: Vec<MemberId> = world.raft.config.iter().map(|m| m.id).collect();
    let is_alarmed = !world.raft.alarms.is_empty();
    let is_of_now = |one: &&Compared| {
        one.ids == ids && one.is_alarmed == is_alarmed && world.now < one.at + one.lasts()
    };
    controller
        .compared
        .as_ref()
        .filter(is_of_now)
        .map_or(Stores::NotCompared, |one| one.stores.clone())
}

/// Compares the stores of all members that answer.
pub(crate) fn compare(world: &World, controller: &mut Controller, seen: &Observation) {
    let Etcd::Known { members, .. } = &seen.observed.etcd else { return };
    let raft = &world.raft;
    let mut groups: BTreeMap<u8, Vec<MemberId>> = BTreeMap::new();
    let mut down = Vec::new();
    for member in members {
        let answers = member.health != EtcdHealth::Unknown;
        if answers && raft.listed(member.id).is_some_and(|m| raft.tells_hash(m)) {
            groups.entry(raft.store(member.id)).or_default().push(member.id);
        } else if !answers && (is_closed(world, member.id) || is_explained(world, controller)) {
            down.push(member.id);
        }
    }
    let most = groups.iter().max_by_key(|(_, ids)| ids.len()).map(|(store, _)| *store);
    let stores = match most.and_then(|store| groups.remove(&store)) {
        Some(same) => {
            Stores::Compared { same, other: groups.into_values().flatten().collect(), down }
        }
        None => Stores::Unclear { why: "no member answers".into() },
    };
    let ids = raft.config.iter().map(|m| m.id).collect();
    let (is_alarmed, flips) = (!raft.alarms.is_empty(), raft.flips());
    controller.compared = Some(Compared { at: world.now, ids, is_alarmed, stores, flips });
}

/// Whether the machine of a member answers that nobody listens there.
fn is_closed(world: &World, id: MemberId) -> bool {
    let is_up = matches!(world.raft.processes.get(&id).map(|p| p.life), Some(Life::Up { .. }));
    let node = (0..world.nodes.len()).find(|node| world.member_on(*node) == Some(id));
    !is_up && node.is_none_or(|node| world.nodes[node].on_since.is_some())
}

pub(crate) fn is_explained(world: &World, controller: &Controller) -> bool {
    controller.removed_corrupt.is_some_and(|at| world.now < at + EXPLAINS_MS)
}
