//! Builds the keyspace at a file's last compaction, from which the replay starts.
//!
//! The records up to the compaction are applied in order, so each key ends with its last one. Stale
//! pages must not bring back deleted keys: if `a=1` is found at revision 5, and another page shows
//! that the compaction has removed it, then `a` was changed or deleted later.
//!
//! Lost revisions (*holes*), and keys whose last record is not proven, are noted in the keyspace.
//! The report lists them, and calls the salvage partial.

use std::io;

use crate::keyspace::Keyspace;
use crate::log::Log;
use crate::record::{Files, Record, have_same_key};
use crate::tree::{Boundary, Forest, Proof};
use crate::{buckets, copies, fill};

pub(crate) fn at_last_compaction<'a>(
    forest: &Forest<'a>,
    files: &'a Files,
    log: &Log<'_>,
) -> io::Result<Keyspace<'a>> {
    let compacted = last_compaction(forest, files, log);
    let proof = forest.proof_at(compacted);
    let all = &forest.pages.records;
    let (records, _) = all.split_at(all.partition_point(|record| record.revision <= compacted));

    let mut keys = Keyspace::with_base(files, records, compacted);
    keys.uncertain.conflict = last_conflict(records);
    apply_records(&mut keys, records, forest, &proof, log)?;
    let start = drop_keys_before_start(&mut keys, records, &proof);
    if compacted > 1 {
        keys.uncertain.holes = forest.coverage.holes(start, proof.end, compacted);
    }
    let can_trust_log = keys.uncertain.conflict.is_none() && !log.auth.is_enabled;
    if !keys.uncertain.holes.is_empty() && can_trust_log {
        fill::holes_from_log(&mut keys, forest.pages, log)?;
    }
    Ok(keys)
}

/// The highest compaction that anything shows. Too high a value only makes the verdict stricter.
fn last_compaction(forest: &Forest<'_>, files: &Files, log: &Log<'_>) -> i64 {
    let pages = forest.pages;
    let in_bucket = files.get(pages.origin).map_or(0, |file| buckets::last_compaction(file, pages));
    let stored = pages.compacted.max(in_bucket);
    if pages.is_backup() {
        return stored;
    }
    // The root page that names the last compaction may be lost, so the compactions that the log
    // requests count too.
    let requested = log.compactions.iter().copied();
    requested.filter(|revision| *revision <= forest.highest.revision).fold(stored, i64::max)
}

fn by_name(records: &[Record]) -> impl DoubleEndedIterator<Item = &[Record]> {
    records.chunk_by(|record, next| record.name() == next.name())
}

/// The last revision that etcd has written twice, as it does when it starts on damaged data.
fn last_conflict(records: &[Record]) -> Option<i64> {
    let copies = by_name(records).rfind(|copies| !have_same_key(copies))?;
    copies.first().map(|copy| copy.revision)
}

/// Gives each key its last record, and notes the keys of which a later record may be lost.
fn apply_records(
    keys: &mut Keyspace<'_>,
    records: &[Record],
    forest: &Forest<'_>,
    proof: &Proof<'_>,
    log: &Log<'_>,
) -> io::Result<()> {
    let mut place = 0;
    for same_name in by_name(records) {
        // A page that spans a record's name without having the record shows that it was compacted
        // away. That does not hold up to a revision that etcd wrote twice, because the page and the
        // record may then be from different runs of etcd.
        let revision = same_name.first().map(|copy| copy.revision);
        let was_compacted_away =
            revision > keys.uncertain.conflict && forest.coverage.was_compacted_away(same_name);
        for same_key in same_name.chunk_by(|copy, next| copy.key() == next.key()) {
            let best = copies::choose(same_key, keys, log)?;
            let Some(record) = same_key.get(best) else { continue };
            keys.uncertain.maybe_outdated.remove(&record.key());
            if was_compacted_away || record.is_deletion() {
                keys.remove(record.key());
            } else {
                keys.set_from_base(record.key(), place + best)?;
                if !same_key.iter().any(|copy| proof.rules_out_lost_successor(copy)) {
                    keys.uncertain.maybe_outdated.insert(record.key());
                }
            }
            place += same_key.len();
        }
    }
    Ok(())
}

/// Removes the keys whose record precedes the first record of the bucket `key`. Such a record was
/// compacted away, and survives only in a stale page. Returns the bucket's start. If that start is
/// in doubt, nothing is removed, and the result is `Unknown`.
fn drop_keys_before_start(
    keys: &mut Keyspace<'_>,
    records: &[Record],
    proof: &Proof<'_>,
) -> Boundary {
    let Boundary::At(start) = proof.start else { return Boundary::Unknown };
    let is_current =
        |record: &&Record| keys.record(record.key()).map(Record::name) == Some(record.name());
    let before = records.iter().take_while(|record| record.name() < start);
    let stale = Vec::from_iter(before.filter(is_current));
    if keys.uncertain.conflict.is_some()
        || stale.iter().any(|record| proof.contradicts_start(record))
    {
        return Boundary::Unknown;
    }
    for record in stale {
        keys.remove(record.key());
    }
    proof.start
}
