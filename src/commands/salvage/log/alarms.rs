//! Tells which alarm was raised at each position of the log, and which writes it has blocked.
//!
//! The bucket `alarm` has the alarms as of the last entry that the database has applied
//! (`consistent_index`). Undoing the alarm requests up to that entry gives the alarms at the start
//! of the log. If the log disarms NOSPACE without having raised it, for example, the alarm is older
//! than the log.
//!
//! The replay skips the blocked writes as etcd did. A mistake here adds a rejected write to the
//! salvaged snapshot or drops an acknowledged one, and shifts the later revisions.

use std::collections::BTreeSet;

use prost::Message as _;

use super::Position;
use crate::buckets::Content;
use crate::request::{Alarm, AlarmAction, AlarmKind, AlarmRequest, Op};

/// Whether the alarms let an operation through.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    Rejected,
    /// It has a put only in a nested transaction. NOSPACE rejects that since etcd 3.5.33, 3.6.14 and
    /// 3.7.1, and the files do not name the patch version that wrote them.
    DependsOnVersion,
}

#[derive(Default)]
pub(crate) struct Alarms {
    /// The worst alarm from each position on, in order.
    worst_since: Vec<(Position, AlarmKind)>,
}

impl Alarms {
    /// `stored` is the bucket `alarm` as it was just before the entry at `stored_at`.
    pub(super) fn of(
        requests: &[(Position, AlarmRequest)],
        stored: Option<&Content>,
        stored_at: Position,
    ) -> Self {
        let names = stored.into_iter().flat_map(Content::keys);
        let mut raised = BTreeSet::from_iter(names.filter_map(|name| Alarm::decode(&**name).ok()));
        for (_, request) in requests.iter().rev().filter(|(position, _)| *position < stored_at) {
            match request.action() {
                AlarmAction::Raise => raised.remove(&alarm_of(request)),
                AlarmAction::Disarm => raised.insert(alarm_of(request)),
                AlarmAction::Get => continue,
            };
        }
        let mut worst_since = vec![(0, worst(&raised))];
        for (position, request) in requests {
            match request.action() {
                AlarmAction::Raise => raised.insert(alarm_of(request)),
                AlarmAction::Disarm => raised.remove(&alarm_of(request)),
                AlarmAction::Get => continue,
            };
            worst_since.push((*position, worst(&raised)));
        }
        Self { worst_since }
    }

    pub(crate) fn at(&self, position: Position) -> AlarmKind {
        let started = self.worst_since.partition_point(|(since, _)| *since <= position);
        let current = started.checked_sub(1).and_then(|index| self.worst_since.get(index));
        current.map_or(AlarmKind::None, |(_, kind)| *kind)
    }

    /// NOSPACE rejects a transaction for a put in either branch, whichever would run.
    pub(crate) fn admission(&self, op: &Op, position: Position) -> Admission {
        let has_direct_put = || op.put.is_some() || op.branches().any(|inner| inner.put.is_some());
        let has_any_put = || op.possible_writes().iter().any(|write| !write.is_deletion());
        match self.at(position) {
            AlarmKind::Corrupt => Admission::Rejected,
            AlarmKind::NoSpace if has_direct_put() => Admission::Rejected,
            AlarmKind::NoSpace if has_any_put() => Admission::DependsOnVersion,
            AlarmKind::NoSpace | AlarmKind::None => Admission::Admitted,
        }
    }
}

fn alarm_of(request: &AlarmRequest) -> Alarm {
    Alarm { kind: request.kind, member: request.member }
}

fn worst(raised: &BTreeSet<Alarm>) -> AlarmKind {
    raised.last().map_or(AlarmKind::None, Alarm::kind)
}
