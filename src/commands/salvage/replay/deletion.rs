//! Finds the log entry that wrote a revision which has only deletions.
//!
//! Content does not identify it: a key may be deleted twice, while absent, by a range, or with its lease.
//! So the search starts at the entry of the newest key that exists, and rules out the others.
//!
//! ```text
//! keyspace at 12:  a=1 from revision 11, and the tombstone of b
//! entries:         40: put a=1   41: delete b   42: put b=2   43: delete b
//! ```
//!
//! Entry 42 certainly took a revision, so 43 would be revision 13 or later. That leaves 41.
//!
//! The replay continues after that entry. If neither this search nor another method of `align`
//! finds it, the writes that only the log has are not recovered, and the salvage is partial.

use std::io;

use prost::bytes::Bytes;

use crate::evaluate::{changes_of, holds_for};
use crate::evidence::Evidence;
use crate::keyspace::Keyspace;
use crate::log::{Admission, Position};
use crate::record::KeyId;
use crate::request::{Op, Put, Request, Txn};

/// The search gives up after this many entries, which it holds in memory.
const MAX_ENTRIES: usize = 5000;

/// The entry that wrote the newest key that exists.
#[derive(Clone, Copy)]
pub(super) struct LastPut {
    pub(super) position: Position,
    pub(super) revision: i64,
}

/// The log entry that brought the keyspace to its current revision, or `None` if that is in doubt.
pub(super) fn find_writer(
    last_put: LastPut,
    keys: &mut Keyspace<'_>,
    evidence: &Evidence<'_>,
) -> io::Result<Option<Position>> {
    let candidates = Search { keys, evidence, passed: Vec::new() }.candidates(last_put)?;
    let Some((&first, &last)) = candidates.first().zip(candidates.last()) else { return Ok(None) };
    // The choice does not matter if the entries between the candidates would change nothing.
    for position in first + 1..=last {
        let request = evidence.log.request(position)?;
        if !changes_of(&request, position, keys, &evidence.log)?.is_empty() {
            return Ok(None);
        }
    }
    Ok(Some(last))
}

struct Search<'a> {
    keys: &'a Keyspace<'a>,
    evidence: &'a Evidence<'a>,
    /// The entries since the last put that may have written.
    passed: Vec<Entry>,
}

struct Entry {
    position: Position,
    request: Request,
}

impl Entry {
    fn may_delete(&self, key: &Bytes) -> bool {
        self.request.revoke.is_some() || self.request.op().may_delete(key)
    }
}

impl Search<'_> {
    /// The entries that may have written the keyspace's revision, in order.
    fn candidates(mut self, last_put: LastPut) -> io::Result<Vec<Position>> {
        let log = &self.evidence.log;
        // A compaction may have removed the tombstone.
        let tombstone = self.keys.final_deletion().map(|record| self.keys.files.read(record));
        let deleted = tombstone.transpose()?.map(|tombstone| tombstone.key);
        let revisions = self.keys.revision - last_put.revision;
        let mut certain_revisions = 0;
        let mut candidates = Vec::new();
        for position in last_put.position + 1..log.end() {
            if log.has_gap_before(position) || self.passed.len() >= MAX_ENTRIES {
                return Ok(Vec::new());
            }
            let entry = Entry { position, request: log.request(position)? };
            if !self.may_write(&entry) {
                continue;
            }
            if self.certainly_runs(&entry, &|op| op.put.is_some()) {
                certain_revisions += 1;
            }
            if certain_revisions >= revisions || self.changes_existing_key(&entry) {
                return Ok(candidates);
            }
            let fits = deleted.as_ref().is_none_or(|key| entry.may_delete(key));
            self.passed.push(entry);
            if fits && self.passed.len() as i64 >= revisions && !self.leaves_newer_key() {
                candidates.push(position);
            }
        }
        // The log has ended, and no entry was certainly later than the revision. So the log may
        // also end before the revision, which makes its last entry a candidate too.
        if !candidates.is_empty() {
            candidates.push(log.end() - 1);
        }
        Ok(candidates)
    }

    /// Whether an entry certainly changes a key that the keyspace has. None of those keys has
    /// changed since the last put, so such an entry is later than the keyspace's revision.
    fn changes_existing_key(&self, entry: &Entry) -> bool {
        let exists = |key: &Bytes| self.keys.record(KeyId::of(key)).is_some();
        self.certainly_runs(entry, &|op| match (&op.put, &op.delete) {
            (Some(put), _) => exists(&put.key),
            (None, Some(delete)) => delete.end.is_empty() && exists(&delete.key),
            (None, None) => false,
        })
    }

    /// Whether a passed entry has put a key that no later passed entry can have deleted. The
    /// keyspace has no key that new, so it cannot be the state after these entries.
    fn leaves_newer_key(&self) -> bool {
        self.passed.iter().enumerate().any(|(number, entry)| {
            let later = || self.passed.iter().skip(number + 1);
            let stays = |put: &Put| !later().any(|later| later.may_delete(&put.key));
            self.certainly_runs(entry, &|op| op.put.as_ref().is_some_and(stays))
        })
    }

    fn may_write(&self, Entry { position, request }: &Entry) -> bool {
        let op = request.op();
        let has_write = request.revoke.is_some() || !op.possible_writes().is_empty();
        has_write && self.evidence.log.alarms.admission(&op, *position) != Admission::Rejected
    }

    /// Whether an entry runs a wanted operation, however its comparisons turn out.
    fn certainly_runs(&self, entry: &Entry, is_wanted: &dyn Fn(&Op) -> bool) -> bool {
        let op = entry.request.op();
        let admission = self.evidence.log.alarms.admission(&op, entry.position);
        admission == Admission::Admitted
            && !self.evidence.buckets.is_auth_enabled()
            && self.cannot_fail(&op, entry.position)
            && self.is_in_each_branch(&op, is_wanted)
    }

    fn cannot_fail(&self, op: &Op, position: Position) -> bool {
        let log = &self.evidence.log;
        let has_lease = |id| id == 0 || log.has_lease(id, position) && !log.leases.is_unknown(id);
        let is_valid = |put: &Put| has_lease(put.lease) && !put.ignore_value && !put.ignore_lease;
        op.put.as_ref().is_none_or(is_valid)
            && op.range.as_ref().is_none_or(|read| read.revision == 0)
            && op.branches().all(|inner| self.cannot_fail(inner, position))
    }

    fn is_in_each_branch(&self, op: &Op, is_wanted: &dyn Fn(&Op) -> bool) -> bool {
        let Some(txn) = &op.txn else {
            return is_wanted(op);
        };
        let has_one = |branch: &[Op]| branch.iter().any(|op| self.is_in_each_branch(op, is_wanted));
        self.possible_branches(txn).into_iter().all(has_one)
    }

    /// The branches that a transaction may have taken. A comparison can be decided only for a key
    /// that the keyspace has, because only those keys are known not to have changed since the last
    /// put.
    fn possible_branches<'txn>(&self, txn: &'txn Txn) -> Vec<&'txn [Op]> {
        let mut branches = vec![txn.success.as_slice()];
        for compare in &txn.compare {
            let current = self.keys.get(&compare.key).ok().flatten();
            match current.filter(|_| compare.end.is_empty()) {
                Some(current) if holds_for(compare, &current) => {}
                Some(_) => return vec![&txn.failure],
                None => branches = vec![&txn.success, &txn.failure],
            }
        }
        branches
    }
}
