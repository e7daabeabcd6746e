//! For how long each member has responded, and how far it lags.

use std::collections::HashMap;
use std::time::Duration;

use etcd_operator_plan::Absences;
use etcd_operator_types::{MemberId, NodeName, Timestamp};

use super::Reading;

/// The two samples of a lag are at least this far apart.
const SAMPLE_GAP: Duration = Duration::from_millis(100);
/// How long a new learner may wait for its first proposal: etcd's default timeout, and a second for
/// the retry.
const FIRST_PROPOSAL: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(crate) struct Health {
    pub(crate) absences: Absences<NodeName>,
    lags: HashMap<MemberId, Lag>,
    responding_since: HashMap<MemberId, Timestamp>,
    /// When a learner was first listed with a name, which it publishes through Raft.
    named_at: HashMap<MemberId, Timestamp>,
    /// Since when a member has not responded for the settling time without a break.
    unsettled_since: HashMap<MemberId, Timestamp>,
}

/// How many entries a member is behind the newest commit index.
#[derive(Clone, Copy)]
pub(crate) struct Lag {
    pub(crate) entries: u64,
    pub(crate) previous: Option<u64>,
    at: Timestamp,
}

impl Health {
    pub(crate) fn note(&mut self, reading: &Reading, now: Timestamp, settle: Duration) {
        let statuses = reading.members.iter().filter_map(|member| member.status.as_ref());
        let commit = statuses.map(|status| status.raft_index).max().unwrap_or(0);
        self.named_at.retain(|id, _| reading.members.iter().any(|member| member.id == *id));
        for member in &reading.members {
            let id = member.id;
            if member.is_learner && !member.name.is_empty() {
                self.named_at.entry(id).or_insert(now);
            }
            let Some(status) = &member.status else {
                self.lags.remove(&id);
                self.responding_since.remove(&id);
                self.unsettled_since.entry(id).or_insert(now);
                continue;
            };
            if now.since(*self.responding_since.entry(id).or_insert(now)) >= settle {
                self.unsettled_since.remove(&id);
            }
            self.note_lag(id, commit.saturating_sub(status.applied_index), now);
        }
    }

    fn note_lag(&mut self, id: MemberId, entries: u64, now: Timestamp) {
        let lag = match self.lags.get(&id) {
            // The sample keeps its time, so that the gap is reached however fast reconciles follow.
            Some(last) if now.since(last.at) < SAMPLE_GAP => Lag { entries, ..*last },
            last => Lag { entries, previous: last.map(|last| last.entries), at: now },
        };
        self.lags.insert(id, lag);
    }

    /// Notes that etcd could not be read, so that a restart would go unnoticed.
    pub(crate) fn note_unknown(&mut self) {
        self.responding_since.clear();
        self.unsettled_since.clear();
    }

    pub(crate) fn lag(&self, id: MemberId) -> Option<Lag> {
        self.lags.get(&id).copied()
    }

    pub(crate) fn responding_since(&self, id: MemberId) -> Option<Timestamp> {
        self.responding_since.get(&id).copied()
    }

    pub(crate) fn unsettled_since(&self, id: MemberId) -> Option<Timestamp> {
        self.unsettled_since.get(&id).copied()
    }

    /// For how long a member has been connected to its peers. A learner whose first proposal comes
    /// back inside a snapshot serves no clients for 7 s, but its name shows that it was connected.
    pub(crate) fn connected_for(&self, id: MemberId, now: Timestamp) -> Duration {
        let Some(since) = self.responding_since(id) else { return Duration::ZERO };
        let named = self.named_at.get(&id).filter(|named| since.since(**named) <= FIRST_PROPOSAL);
        now.since(named.map_or(since, |named| since.min(*named)))
    }

    /// Whether a learner is probably still waiting for its first proposal.
    pub(crate) fn is_starting(&self, id: MemberId, now: Timestamp) -> bool {
        let is_recent = |named: &Timestamp| now.since(*named) < FIRST_PROPOSAL;
        !self.responding_since.contains_key(&id) && self.named_at.get(&id).is_none_or(is_recent)
    }
}
