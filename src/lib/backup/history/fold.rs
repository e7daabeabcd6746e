//! *Folds* a snapshot and the segments after it: applies the recorded changes, and writes a plain
//! snapshot of one revision. A *record* here is one put or deletion in the bbolt bucket `key`.
//!
//! The records are read twice: first to find the current one of each key, and then to copy those.
//! Memory grows with the number of keys, and not with their values.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, RandomState};
use std::io;
use std::path::Path;

use etcd_operator_etcd::client::{Event, RecordHead};
pub(super) use etcd_operator_etcd::db::revision_of;
use etcd_operator_etcd::db::{Db, DbError, Writer};
use etcd_operator_etcd::overlap::Relation;
use etcd_operator_types::Timestamp;
use prost::Message as _;

use super::joints::Joints;
use super::part::Part;
use super::segment::Lease;
use super::tail::TAIL_LENGTH;
use crate::encryption::Identities;
use crate::error::Error;
use crate::space::{SpaceCheck, SpaceError};
use crate::stream::CHECK_EVERY_BYTES;

/// The bucket of the revisions.
pub const KEYS: &[u8] = b"key";
const LEASES: &[u8] = b"lease";
/// The bucket of etcd's own state.
pub const META: &[u8] = b"meta";
/// The keys in [`META`] that hold the revision of the last compaction.
pub const COMPACTIONS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];
/// The length of a put's name: 8 bytes of revision, `_`, and 8 bytes of position within the
/// revision. A deletion's name has a further byte, `t`.
const PUT_NAME_BYTES: usize = 17;
/// The TTL of a lease that could not be looked up, which is that of Kubernetes's Events. Without a
/// record its keys would never expire.
const UNKNOWN_TTL: i64 = 3600;

/// The records of a small bbolt bucket, by name.
type BucketContent = BTreeMap<Vec<u8>, Vec<u8>>;

/// Why a fold has failed.
#[derive(Debug, thiserror::Error)]
pub enum FoldError {
    /// The fault is tied to the chain's snapshot, so a chain from another snapshot may work. The
    /// text continues a sentence that starts with the snapshot's name.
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
pub struct Fold<'a> {
    /// A plain snapshot.
    pub base: &'a Path,
    /// The segments from the snapshot to the revision.
    pub(super) segments: &'a [Part],
    /// The keys that open the segments.
    pub(super) keys: &'a Identities,
    /// The last revision that is included.
    pub revision: i64,
}

/// One record of the bucket `key`.
pub struct Record<'a> {
    /// The revision and the position in it.
    pub name: &'a [u8],
    /// The encoded `mvccpb.KeyValue`.
    pub value: &'a [u8],
    /// When it was received, unless it is from the snapshot.
    pub time: Option<Timestamp>,
    /// The leases that were recorded with its revision.
    leases: &'a [Lease],
}

/// The end of a snapshot, with which the segments must agree.
struct BaseEnd {
    /// The revision of its last record. The manifest has only a lower bound.
    revision: i64,
    /// Its last write in that revision.
    last_put: Option<Vec<u8>>,
    joints: Joints,
}

impl Record<'_> {
    /// Whether the record is a tombstone.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.name.len() > PUT_NAME_BYTES
    }

    /// Decodes the record without its value.
    ///
    /// # Errors
    /// When the record is invalid.
    pub fn head(&self) -> Result<RecordHead, FoldError> {
        let invalid = |_| format!("has an invalid record at revision {}", revision_of(self.name));
        RecordHead::decode(self.value).map_err(invalid).map_err(FoldError::Base)
    }
}

/// The name of the record at this position in a revision.
#[must_use]
pub fn name_of(revision: i64, position: u64) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

impl Fold<'_> {
    /// The same records, up to another revision.
    #[must_use]
    pub fn at(&self, revision: i64) -> Self {
        Self { revision, ..*self }
    }

    /// The revision before which the snapshot has no history.
    ///
    /// # Errors
    /// When the snapshot is damaged.
    pub fn compacted(&self) -> Result<i64, FoldError> {
        let meta = read_bucket(&Db::open(self.base)?, META)?;
        let revisions = COMPACTIONS.iter().filter_map(|key| meta.get(*key));
        Ok(revisions.map(|name| revision_of(name)).max().unwrap_or(0))
    }

    /// The revision and a hash of each key's current record, in the order of the revisions.
    pub(super) fn digests(&self) -> Result<Vec<(i64, u64)>, FoldError> {
        let db = Db::open(self.base)?;
        let compacted = self.compacted()?;
        let kept = self.current(&db, compacted)?;
        let mut all = Vec::new();
        self.records_at(&db, compacted, kept, &mut |record| {
            if !record.is_deletion() && !record.value.is_empty() {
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
        let db = Db::open(self.base)?;
        let compacted = self.compacted()?;
        let mut meta = read_bucket(&db, META)?;
        if compacted > self.revision {
            return Err(FoldError::Base(format!("was compacted at revision {compacted}")));
        }
        meta.extend(COMPACTIONS.map(|key| (key.to_owned(), name_of(self.revision, 0))));

        let kept = self.current(&db, compacted)?;
        let mut out = Writer::new(out)?;
        let mut leases = read_bucket(&db, LEASES)?;
        let mut checked = 0;
        self.records_at(&db, compacted, kept, &mut |record| {
            if out.bytes() >= checked + CHECK_EVERY_BYTES {
                space.check(0).map_err(Error::NoSpace)?;
                checked = out.bytes();
            }
            write_record(&mut out, &record, &mut leases)
        })?;
        out.end_bucket(KEYS)?;
        write_bucket(&mut out, META, &meta)?;
        write_bucket(&mut out, LEASES, &leases)?;
        copy_other_buckets(&mut out, &db)?;
        Ok(out.finish()?)
    }

    /// Visits the records at the positions that [`Self::current`] has returned.
    fn records_at(
        &self,
        db: &Db,
        compacted: i64,
        positions: Vec<u32>,
        visit: &mut dyn FnMut(Record<'_>) -> Result<(), FoldError>,
    ) -> Result<(), FoldError> {
        let mut positions = positions.into_iter().peekable();
        let mut position = 0;
        self.records(db, compacted, &mut |record| {
            position += 1;
            if positions.next_if_eq(&position).is_some() { visit(record) } else { Ok(()) }
        })
    }

    /// The positions of the records to keep, counted from 1 and in order.
    ///
    /// # Errors
    /// When the records cannot be read.
    pub fn current(&self, db: &Db, compacted: i64) -> Result<Vec<u32>, FoldError> {
        // With 96 bits, two of a hundred million keys collide in less than one of 10^13 folds.
        let hashers = [RandomState::new(), RandomState::new()];
        let mut newest = HashMap::<[u32; 3], u32>::new();
        let mut index = 0_u32;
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
        // etcdutl reads a snapshot's revision from its last record. So the last record is kept even
        // if it is a deletion.
        let mut kept = Vec::from_iter(newest.into_values().chain([index]));
        kept.sort_unstable();
        kept.dedup();
        Ok(kept)
    }

    /// Visits all records up to the revision. Fails if they turn out to be of two histories.
    ///
    /// # Errors
    /// When the snapshot or a segment is damaged, or `visit` fails.
    pub fn records(
        &self,
        db: &Db,
        compacted: i64,
        visit: &mut dyn FnMut(Record<'_>) -> Result<(), FoldError>,
    ) -> Result<(), FoldError> {
        let mut base = self.base_records(db, compacted, visit)?;
        // A new etcd is at revision 1 without any record.
        let mut reached = base.revision.max(compacted).max(1);
        for part in self.segments {
            let segment = &part.segment;
            // Skip a segment that has no wanted revision, and none to compare with the snapshot.
            if segment.after >= self.revision.max(base.revision) {
                continue;
            }
            let plain = part.decrypted(self.keys)?;
            let relation = base.joints.read::<FoldError>(segment, &plain, |joints, entry| {
                if entry.revision == base.revision
                    && let Some(record) = &base.last_put
                {
                    joints.note_record(&entry, record);
                }
                if entry.revision != reached + 1 || entry.revision > self.revision {
                    return Ok(());
                }
                reached = entry.revision;
                for (position, event) in (0..).zip(&entry.events) {
                    let mut name = name_of(entry.revision, position);
                    name.extend(event.is_deletion.then_some(b't'));
                    let time = Some(Timestamp::from_millis(entry.time));
                    let leases = &entry.leases;
                    visit(Record { name: &name, value: &event.record, time, leases })?;
                }
                Ok(())
            })?;
            match relation {
                // `Unknown` is accepted, because a compaction may have left nothing to compare. The
                // recorder compared the revisions before it gave the segment this tag.
                Relation::Continues | Relation::Unknown => {}
                Relation::Diverged { revision } => {
                    return Err(FoldError::Base(format!(
                        "and {} are of two histories, which differ at revision {revision}",
                        segment.name()
                    )));
                }
            }
        }
        if reached < self.revision {
            return Err(FoldError::Base(format!("and its segments lack revision {}", reached + 1)));
        }
        Ok(())
    }

    /// Visits the snapshot's records up to the revision.
    fn base_records(
        &self,
        db: &Db,
        compacted: i64,
        visit: &mut dyn FnMut(Record<'_>) -> Result<(), FoldError>,
    ) -> Result<BaseEnd, FoldError> {
        let last = Db::open(self.base)?.revision()?;
        let mut end = BaseEnd { revision: last, last_put: None, joints: Joints::default() };
        let mut tail = BTreeMap::<i64, Vec<Event>>::new();
        db.records(KEYS, |name, value| {
            let record = Record { name, value, time: None, leases: &[] };
            let revision = revision_of(name);
            let is_deletion = record.is_deletion();
            // Only the revisions after the compaction are whole.
            if revision > compacted.max(last.saturating_sub(TAIL_LENGTH)) {
                tail.entry(revision).or_default().push(Event { is_deletion, record: value.into() });
            }
            if revision == last && !is_deletion {
                end.last_put = Some(value.into());
            }
            if revision <= self.revision { visit(record) } else { Ok(()) }
        })?;
        for (revision, events) in tail {
            end.joints.note(revision, &events);
        }
        Ok(end)
    }
}

/// Writes a record of the bucket `key`, and adds its lease to `leases` unless that is there.
fn write_record(
    out: &mut Writer,
    record: &Record<'_>,
    leases: &mut BucketContent,
) -> Result<(), FoldError> {
    let RecordHead { key, lease: id, .. } = record.head()?;
    if record.is_deletion() {
        // A watch reports a deletion with its revision, but etcd stores only its key.
        let tombstone = RecordHead { key, revision: 0, lease: 0 };
        return Ok(out.put(record.name, &tombstone.encode_to_vec())?);
    }
    if id != 0 {
        let known = record.leases.iter().find(|lease| lease.id == id).copied();
        let lease = || known.unwrap_or(Lease { id, ttl: UNKNOWN_TTL }).encode_to_vec();
        leases.entry(id.to_be_bytes().into()).or_insert_with(lease);
    }
    Ok(out.put(record.name, record.value)?)
}

fn write_bucket(out: &mut Writer, bucket: &[u8], content: &BucketContent) -> Result<(), FoldError> {
    for (name, value) in content {
        out.put(name, value)?;
    }
    out.end_bucket(bucket)?;
    Ok(())
}

/// Copies the buckets that a fold does not change, such as those of the members and the users.
fn copy_other_buckets(out: &mut Writer, db: &Db) -> Result<(), FoldError> {
    for bucket in db.buckets()? {
        if ![KEYS, META, LEASES].contains(&bucket.as_slice()) {
            db.records::<FoldError>(&bucket, |name, value| Ok(out.put(name, value)?))?;
            out.end_bucket(&bucket)?;
        }
    }
    Ok(())
}

fn read_bucket(db: &Db, bucket: &[u8]) -> Result<BucketContent, DbError> {
    let mut all = BTreeMap::new();
    db.records::<DbError>(bucket, |name, value| {
        all.insert(name.to_owned(), value.to_owned());
        Ok(())
    })?;
    Ok(all)
}
