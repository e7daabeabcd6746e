//! Folds a snapshot and the segments after it into a snapshot of one revision.
//!
//! The records are read twice: first to find the current one of each key, and then to copy those.
//! Memory grows with the number of keys, and not with their values.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, RandomState};
use std::io;
use std::path::Path;

use etcd_operator_etcd::client::RecordHead;
use etcd_operator_etcd::db::{Db, DbError, Writer};
use etcd_operator_types::Timestamp;
use prost::Message as _;

use super::part::Part;
use super::segment::Lease;
use crate::encryption::Identities;
use crate::error::Error;
use crate::space::{SpaceCheck, SpaceError};
use crate::stream::CHECK_EVERY_BYTES;

pub(super) const KEYS: &[u8] = b"key";
const LEASES: &[u8] = b"lease";
pub(super) const META: &[u8] = b"meta";
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];
/// The TTL of a lease that could not be looked up, which is that of Kubernetes's Events. Without a
/// record its keys would never expire.
const UNKNOWN_TTL: i64 = 3600;

/// Why a fold has failed.
#[derive(Debug, thiserror::Error)]
pub enum FoldError {
    /// Another snapshot may do. The text follows this one's name.
    #[error("the snapshot {0}")]
    Base(String),
    /// No other snapshot would help.
    #[error(transparent)]
    Other(#[from] Error),
}

impl From<FoldError> for Error {
    fn from(error: FoldError) -> Self {
        match error {
            FoldError::Base(_) => Self::Damaged(error.to_string()),
            FoldError::Other(error) => error,
        }
    }
}

impl From<DbError> for FoldError {
    fn from(error: DbError) -> Self {
        Self::Base(error.to_string())
    }
}

impl From<io::Error> for FoldError {
    fn from(error: io::Error) -> Self {
        Self::Other(Error::NoSpace(SpaceError::Write(error)))
    }
}

/// What is folded.
#[derive(Clone, Copy)]
pub(super) struct Fold<'a> {
    /// A plain snapshot.
    pub(super) base: &'a Path,
    /// The segments from the snapshot to the revision.
    pub(super) segments: &'a [Part],
    /// The keys that open the segments.
    pub(super) keys: &'a Identities,
    pub(super) revision: i64,
}

/// One record of the bucket `key`.
pub(super) struct Record<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    /// When it was received, unless it is from the snapshot.
    pub(super) time: Option<Timestamp>,
    /// The leases that were recorded with its revision.
    leases: &'a [Lease],
}

impl Record<'_> {
    pub(super) fn is_deletion(&self) -> bool {
        self.name.len() > 17
    }

    pub(super) fn head(&self) -> Result<RecordHead, FoldError> {
        let invalid = |_| format!("has an invalid record at revision {}", revision_of(self.name));
        RecordHead::decode(self.value).map_err(invalid).map_err(FoldError::Base)
    }
}

pub(super) fn name_of(revision: i64, position: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

pub(super) fn revision_of(name: &[u8]) -> i64 {
    name.first_chunk().copied().map_or(0, i64::from_be_bytes)
}

impl Fold<'_> {
    /// The revision before which the snapshot has no history.
    pub(super) fn compacted(&self) -> Result<i64, FoldError> {
        let meta = copy(&Db::open(self.base)?, META)?;
        let revisions = COMPACTIONS.iter().filter_map(|key| meta.get(*key));
        Ok(revisions.map(|it| revision_of(it)).max().unwrap_or(0))
    }

    /// The revision and a hash of each key's current record, in the order of the revisions.
    pub(super) fn digests(&self) -> Result<Vec<(i64, u64)>, FoldError> {
        let (db, compacted) = (Db::open(self.base)?, self.compacted()?);
        let mut kept = self.current(&db, compacted)?.into_iter().peekable();
        let (mut all, mut index) = (Vec::new(), 0);
        self.records(&db, compacted, &mut |record| {
            index += 1;
            let is_kept = kept.next_if_eq(&index).is_some();
            if is_kept && !record.is_deletion() && !record.value.is_empty() {
                let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(record.value);
                all.push((revision_of(record.name), hash));
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// Writes and syncs the snapshot. Returns its size, and its digest in hex.
    pub(super) fn write(
        &self,
        out: File,
        space: &dyn SpaceCheck,
    ) -> Result<(u64, String), FoldError> {
        let (db, compacted) = (Db::open(self.base)?, self.compacted()?);
        let mut meta = copy(&db, META)?;
        if compacted > self.revision {
            return Err(FoldError::Base(format!("was compacted at revision {compacted}")));
        }
        meta.extend(COMPACTIONS.map(|key| (key.to_owned(), name_of(self.revision, 0))));

        let mut kept = self.current(&db, compacted)?.into_iter().peekable();
        let (mut out, mut leases) = (Writer::new(out)?, copy(&db, LEASES)?);
        let (mut index, mut checked) = (0, 0);
        self.records(&db, compacted, &mut |record| {
            index += 1;
            if kept.next_if_eq(&index).is_none() {
                return Ok(());
            }
            if out.bytes() >= checked + CHECK_EVERY_BYTES {
                space.check(0).map_err(Error::NoSpace)?;
                checked = out.bytes();
            }
            let RecordHead { key, lease: id, .. } = record.head()?;
            if record.is_deletion() {
                return Ok(out.put(
                    record.name,
                    &RecordHead { key, revision: 0, lease: 0 }.encode_to_vec(),
                )?);
            }
            if id != 0 {
                let known = record.leases.iter().find(|it| it.id == id).copied();
                let lease = || known.unwrap_or(Lease { id, ttl: UNKNOWN_TTL }).encode_to_vec();
                leases.entry(id.to_be_bytes().into()).or_insert_with(lease);
            }
            Ok(out.put(record.name, record.value)?)
        })?;
        out.end_bucket(KEYS)?;
        for (bucket, records) in [(META, meta), (LEASES, leases)] {
            records.iter().try_for_each(|(name, value)| out.put(name, value))?;
            out.end_bucket(bucket)?;
        }
        for bucket in db.buckets()?.iter().filter(|it| ![KEYS, META, LEASES].contains(&&***it)) {
            db.records::<FoldError>(bucket, |name, value| Ok(out.put(name, value)?))?;
            out.end_bucket(bucket)?;
        }
        Ok(out.finish()?)
    }

    /// The positions of the records to keep, counted from 1 and in order.
    pub(super) fn current(&self, db: &Db, compacted: i64) -> Result<Vec<u32>, FoldError> {
        // With 96 bits, two of a hundred million keys collide in less than one of 10^13 folds.
        let hashers = [RandomState::new(), RandomState::new()];
        let (mut newest, mut index) = (HashMap::<[u32; 3], u32>::new(), 0_u32);
        self.records(db, compacted, &mut |record| {
            let many = || Error::Config("there are more than four billion changes".into());
            index = index.checked_add(1).ok_or_else(many)?;
            let key = record.head()?.key;
            let [a, b] = hashers.each_ref().map(|hasher| hasher.hash_one(&key));
            let hash = [(a >> 32) as u32, a as u32, b as u32];
            // `--bump-revision` leaves a record without a key.
            match record.is_deletion() || key.is_empty() {
                true => newest.remove(&hash),
                false => newest.insert(hash, index),
            };
            Ok(())
        })?;
        // etcdutl takes the last record for the revision, so that stays even if it is a deletion.
        let mut kept = Vec::from_iter(newest.into_values().chain([index]));
        kept.sort_unstable();
        kept.dedup();
        Ok(kept)
    }

    /// Visits all records up to the revision.
    pub(super) fn records(
        &self,
        db: &Db,
        compacted: i64,
        visit: &mut dyn FnMut(Record<'_>) -> Result<(), FoldError>,
    ) -> Result<(), FoldError> {
        let mut last = (Vec::new(), Vec::new());
        db.records(KEYS, |name, value| {
            name.clone_into(&mut last.0);
            value.clone_into(&mut last.1);
            match revision_of(name) <= self.revision {
                true => visit(Record { name, value, time: None, leases: &[] }),
                false => Ok(()),
            }
        })?;
        // The manifest has only a lower bound. A new etcd is at revision 1 without any record.
        let mut reached = revision_of(&last.0).max(compacted).max(1);
        for part in self.segments {
            let segment = &part.segment;
            // It has neither a wanted revision, nor the snapshot's last one to compare.
            if segment.after >= self.revision.max(revision_of(&last.0)) {
                continue;
            }
            part.read(self.keys, |entry| {
                let is_last_put = entry.revision == revision_of(&last.0) && last.0.len() == 17;
                if is_last_put && entry.events.iter().all(|event| event.record != last.1) {
                    let why =
                        format!("differs from {} at revision {}", segment.name(), entry.revision);
                    return Err(FoldError::Base(format!("{why}, so it is of another cluster")));
                }
                if entry.revision != reached + 1 || entry.revision > self.revision {
                    return Ok(());
                }
                reached = entry.revision;
                for (position, event) in (0..).zip(&entry.events) {
                    let mut name = name_of(entry.revision, position);
                    name.extend(event.is_deletion.then_some(b't'));
                    let (time, leases) = (Some(Timestamp::from_millis(entry.time)), &entry.leases);
                    visit(Record { name: &name, value: &event.record, time, leases })?;
                }
                Ok(())
            })?;
        }
        match reached < self.revision {
            true => Err(FoldError::Base(format!("and its segments lack revision {}", reached + 1))),
            false => Ok(()),
        }
    }
}

fn copy(db: &Db, bucket: &[u8]) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, DbError> {
    let mut all = BTreeMap::new();
    db.records::<DbError>(bucket, |name, value| {
        all.insert(name.to_owned(), value.to_owned());
        Ok(())
    })?;
    Ok(all)
}
