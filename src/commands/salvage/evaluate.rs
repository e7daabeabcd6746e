//! Computes what a request writes, by etcd's rules.
//!
//! The log does not say whether a request succeeded. "If `a` was last written at revision 5, put
//! `a=2`" writes one record or none, depending on the keyspace. Only a request that writes takes a
//! revision, so a single misjudged one would shift all later revisions.
//!
//! The salvaged snapshot would then have a write that etcd rejected, or lack one that it
//! acknowledged. Only a surviving record can reveal that, and makes the result partial.

use std::collections::HashSet;
use std::io;

use crate::keyspace::Keyspace;
use crate::log::{Admission, Log, Position};
use crate::record::{KeyId, KeyValue};
use crate::request::{Compare, Op, Operator, Put, Request, Target, Txn};

/// The changes that the request at a position makes as the next revision, if etcd permits it. They
/// are not applied, but a compaction is noted in the keyspace.
pub(crate) fn changes_of(
    request: &Request,
    position: Position,
    keys: &mut Keyspace<'_>,
    log: &Log<'_>,
) -> io::Result<Vec<KeyValue>> {
    let op = request.op();
    if log.alarms.admission(&op, position) == Admission::Rejected {
        return Ok(Vec::new());
    }
    if let Some(compaction) = request.compaction
        && compaction.revision <= keys.revision
    {
        keys.compacted = keys.compacted.max(compaction.revision);
    }
    if let Some(lease) = request.revoke {
        return Ok(keys.with_lease(lease.id)?.into_iter().map(KeyValue::tombstone).collect());
    }
    let mut evaluation = Evaluation { keys, log, position, changes: Vec::new() };
    if evaluation.run(&op)? == Validity::Invalid {
        return Ok(Vec::new());
    }
    // Ranges that overlap delete a key once.
    let mut seen = HashSet::new();
    evaluation.changes.retain(|change| seen.insert(change.key.clone()));
    Ok(evaluation.changes)
}

/// One invalid operation makes etcd reject the whole request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Validity {
    Valid,
    Invalid,
}

/// The evaluation of one request. etcd allows no request to write a key twice, so each operation
/// can be evaluated on the keyspace from before the request.
struct Evaluation<'a, 'files> {
    keys: &'a mut Keyspace<'files>,
    log: &'a Log<'a>,
    position: Position,
    changes: Vec<KeyValue>,
}

impl Evaluation<'_, '_> {
    fn run(&mut self, op: &Op) -> io::Result<Validity> {
        if let Some(put) = &op.put {
            return self.put(put);
        }
        if let Some(txn) = &op.txn {
            return self.transaction(txn);
        }
        if let Some(delete) = &op.delete {
            let deleted = self.keys.range(&delete.key, &delete.end)?;
            self.changes.extend(deleted.into_iter().map(KeyValue::tombstone));
        }
        // A read fails at a compacted or a future revision. 0 stands for the current one.
        if let Some(read) = &op.range
            && read.revision != 0
            && !(self.keys.compacted..=self.keys.revision).contains(&read.revision)
        {
            return Ok(Validity::Invalid);
        }
        Ok(Validity::Valid)
    }

    fn put(&mut self, put: &Put) -> io::Result<Validity> {
        if put.lease != 0 && !self.log.has_lease(put.lease, self.position) {
            return Ok(Validity::Invalid);
        }
        let revision = self.keys.revision + 1;
        let previous = match self.keys.get(&put.key)? {
            Some(previous) => previous,
            None if put.ignore_value || put.ignore_lease => return Ok(Validity::Invalid),
            None => KeyValue { created: revision, ..KeyValue::default() },
        };
        self.changes.push(KeyValue {
            key: put.key.clone(),
            created: previous.created,
            modified: revision,
            version: previous.version.saturating_add(1),
            value: if put.ignore_value { previous.value } else { put.value.clone() },
            lease: if put.ignore_lease { previous.lease } else { put.lease },
        });
        Ok(Validity::Valid)
    }

    fn transaction(&mut self, txn: &Txn) -> io::Result<Validity> {
        let mut branch = &txn.success;
        for compare in &txn.compare {
            if !self.holds(compare)? {
                branch = &txn.failure;
                break;
            }
        }
        for op in branch {
            if self.run(op)? == Validity::Invalid {
                return Ok(Validity::Invalid);
            }
        }
        Ok(Validity::Valid)
    }

    fn holds(&mut self, compare: &Compare) -> io::Result<bool> {
        // The comparison is with a lost revision, so it cannot be decided. Assume that it holds, as
        // most do. The lost revision makes the result partial in any case.
        if self.expects_lost_write(compare) {
            return Ok(true);
        }
        let keys = self.keys.range(&compare.key, &compare.end)?;
        if keys.is_empty() {
            // A missing key has no value, and all of its numbers are 0.
            return Ok(
                compare.target() != Target::Value && holds_for(compare, &KeyValue::default())
            );
        }
        for key in keys {
            if !self.keys.get(&key)?.is_some_and(|current| holds_for(compare, &current)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the client has seen a write to the key that no file has.
    fn expects_lost_write(&self, compare: &Compare) -> bool {
        let Some(expected) = compare.expected_revision() else { return false };
        let known = self.keys.record(KeyId::of(&compare.key)).map_or(0, |record| record.revision);
        known < expected && self.keys.uncertain.holes.iter().any(|hole| hole.contains(expected))
    }
}

pub(crate) fn holds_for(compare: &Compare, current: &KeyValue) -> bool {
    let order = match compare.target() {
        Target::Version => current.version.cmp(&compare.version),
        Target::Created => current.created.cmp(&compare.created),
        Target::Modified => current.modified.cmp(&compare.modified),
        Target::Value => current.value.cmp(&compare.value),
        Target::Lease => current.lease.cmp(&compare.lease),
    };
    match compare.operator() {
        Operator::Equal => order.is_eq(),
        Operator::Greater => order.is_gt(),
        Operator::Less => order.is_lt(),
        Operator::NotEqual => order.is_ne(),
    }
}
