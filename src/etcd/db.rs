//! Reads etcd's database directly, for the cases in which no etcd serves it.
//!
//! The database is a bbolt file of equally sized pages. The first two are meta pages, and the newer
//! valid one applies. bbolt never changes a page in place: the pages of a transaction stay intact
//! until the next meta page is written, so etcd may run during a read. The bucket `key` has one
//! record for each revision, in order.

mod ordered;
pub mod page;
mod scan;
mod schema;
mod verify;
mod write;

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, DefaultHasher, Hash as _, Hasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use etcd_operator_types::MinorVersion;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

pub(crate) use self::scan::Record;
pub use self::schema::is_valid_entry;
pub use self::write::Writer;
use crate::member::Member;

/// The bucket in which `mvcc` stores the revisions.
const KEY_BUCKET: &[u8] = b"key";
/// The length of a record's name: main revision, `_`, sub revision. A tombstone has an additional
/// `t`.
const REVISION_LEN: usize = 17;
const MAGIC: u32 = 0xed0c_daed;
/// The version of bbolt's file format.
const VERSION: u32 = 2;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// The flag of a leaf's element that is a bucket.
const BUCKET: u32 = 1;
/// The size of a page header. Each element after it has 16 bytes too.
const HEADER: usize = 16;
/// The maximum depth of a tree of pages.
const MAX_DEPTH: u32 = 64;
/// How often a read is attempted while etcd writes to the file.
const ATTEMPTS: u32 = 5;

/// Why a database cannot be read. Each message is meant to follow the file's name.
#[derive(Debug, thiserror::Error)]
pub enum DbError {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// Neither meta page is valid.
    #[error("has no readable meta page")]
    NoMetaPage,
    /// The file is shorter than its meta page says.
    #[error("is truncated: it has {length} of {expected} bytes")]
    Truncated {
        /// The file's length in bytes.
        length: u64,
        /// The length according to the meta page.
        expected: u64,
    },
    /// The page with this ID is invalid.
    #[error("is damaged: page {0}")]
    Damaged(u64),
    /// A revision after the last compaction has no record.
    #[error("has lost data: revision {revision} is missing, and was not compacted")]
    MissingRevision {
        /// The newest such revision.
        revision: i64,
    },
    /// A bucket that every etcd creates does not exist.
    #[error("has lost data: it has no bucket `{0}`")]
    MissingBucket(&'static str),
    /// etcd wrote to the file during every attempt to read it.
    #[error("is being written to by a running etcd; query that etcd instead")]
    Busy,
}

/// An open database file.
pub struct Db {
    file: File,
    meta: Meta,
}

/// A summary of a keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The revision of the newest record. etcd's own revision may be slightly higher.
    pub revision: i64,
    /// The number of keys that exist.
    pub keys: u64,
    /// A hash of the keys and values that does not depend on their order.
    pub content: u64,
}

impl Keys {
    /// Adds the latest version of a key.
    pub(crate) fn add(&mut self, key: &[u8], revision: i64, value: &[u8]) {
        let mut hasher = DefaultHasher::new();
        (key, revision, value).hash(&mut hasher);
        self.keys += 1;
        self.content = self.content.wrapping_add(hasher.finish());
    }
}

/// The fields of a meta page that are needed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Meta {
    page_size: u64,
    /// The page of the root bucket, which holds the other buckets.
    root: u64,
    /// The first page of the free list, or all ones if none is stored.
    free_list: u64,
    /// The high-water mark: the number of pages in use.
    end: u64,
    transaction: u64,
}

impl Db {
    /// Opens a database.
    ///
    /// # Errors
    /// When the file cannot be read, has no valid meta page, or is truncated.
    pub fn open(path: &Path) -> Result<Self, DbError> {
        let file = File::open(path)?;
        let meta = meta(&file)?;
        let length = file.metadata()?.len();
        let expected = meta.page_size.saturating_mul(meta.end);
        if length < expected {
            return Err(DbError::Truncated { length, expected });
        }
        Ok(Self { file, meta })
    }

    /// The newest value of a key for which `is_wanted` holds. Returns `None` if there is no such
    /// key, or if it was deleted.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn newest(
        &mut self,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, DbError> {
        self.read_consistently(|db| db.find_newest(&is_wanted))
    }

    /// The revision of the newest record, or 0 if there is none. Writes that are only in etcd's log
    /// are not included.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn revision(&mut self) -> Result<i64, DbError> {
        self.read_consistently(|db| {
            let Some(page) = db.revisions()? else { return Ok(0) };
            let mut newest = 0;
            db.walk(&page, MAX_DEPTH, &mut |revision, _| {
                newest = bytes_at(revision, 0).map_or(0, i64::from_be_bytes);
                true
            })?;
            Ok(newest)
        })
    }

    /// The minor version of the data. An older etcd does not start on it. Returns `None` if no
    /// version is recorded, as before 3.6 until all members ran the same version.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn version(&mut self) -> Result<Option<MinorVersion>, DbError> {
        // `schema.UnsafeDetectSchemaVersion` and `version.MustDetectDowngrade` read these keys.
        let both = self.read_consistently(|db| {
            Ok([db.value(b"cluster", b"clusterVersion")?, db.value(b"meta", b"storageVersion")?])
        })?;
        let minor = |text: Vec<u8>| {
            let text = String::from_utf8(text).ok()?;
            let mut parts = text.split('.').map_while(|part| part.parse::<u32>().ok());
            Some(MinorVersion(parts.next()?.into(), parts.next()?.into()))
        };
        Ok(both.into_iter().flatten().filter_map(minor).max())
    }

    /// The members as this database knows them.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn members(&mut self) -> Result<Vec<Member>, DbError> {
        self.read_consistently(|db| {
            let mut members = Vec::new();
            if let Some(page) = db.bucket(b"members")? {
                db.walk(&page, MAX_DEPTH, &mut |_, json| {
                    members.extend(Member::from_stored(json));
                    false
                })?;
            }
            Ok(members)
        })
    }

    /// Whether a member has ever been removed from the cluster.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn has_removed_members(&mut self) -> Result<bool, DbError> {
        self.read_consistently(|db| match db.bucket(b"members_removed")? {
            Some(page) => db.walk(&page, MAX_DEPTH, &mut |_, _| true),
            None => Ok(false),
        })
    }

    /// The index of the last log entry that the database contains, which etcd calls its consistent
    /// index.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn applied_index(&mut self) -> Result<u64, DbError> {
        let index = self.read_consistently(|db| db.value(b"meta", b"consistent_index"))?;
        Ok(index.and_then(|index| bytes_at(&index, 0)).map_or(0, u64::from_be_bytes))
    }

    /// The value of a key in a bucket.
    fn value(&self, bucket: &[u8], wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let Some(page) = self.bucket(bucket)? else { return Ok(None) };
        let mut found = None;
        self.walk(&page, MAX_DEPTH, &mut |name, value| {
            if name == wanted {
                found = Some(value.to_owned());
            }
            found.is_some()
        })?;
        Ok(found)
    }

    /// Repeats `read` until no transaction was committed during it.
    fn read_consistently<T>(
        &mut self,
        read: impl Fn(&Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        (0..ATTEMPTS).find_map(|_| self.read_once(&read).transpose()).unwrap_or(Err(DbError::Busy))
    }

    /// The result of `read`, or `None` if a transaction was committed during it.
    fn read_once<T>(
        &mut self,
        read: impl FnOnce(&Self) -> Result<T, DbError>,
    ) -> Result<Option<T>, DbError> {
        let found = read(self);
        let now = meta(&self.file)?;
        if std::mem::replace(&mut self.meta, now) == now { found.map(Some) } else { Ok(None) }
    }

    fn find_newest(&self, is_wanted: &dyn Fn(&[u8]) -> bool) -> Result<Option<Vec<u8>>, DbError> {
        let Some(page) = self.revisions()? else { return Ok(None) };
        let mut found = None;
        self.walk(&page, MAX_DEPTH, &mut |revision, record| {
            let record = KeyValue::decode(record).unwrap_or_default();
            if is_wanted(&record.key) {
                found = (revision.len() == REVISION_LEN).then_some(record.value);
                return true;
            }
            false
        })?;
        Ok(found)
    }

    /// Counts and hashes the keys. The database must not be written to meanwhile.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn keys(&self) -> Result<Keys, DbError> {
        let mut all = Keys::default();
        let Some(page) = self.revisions()? else { return Ok(all) };
        let mut seen = HashSet::new();
        let hasher = RandomState::new();
        self.walk(&page, MAX_DEPTH, &mut |revision, record| {
            let written = bytes_at(revision, 0).map_or(0, i64::from_be_bytes);
            all.revision = all.revision.max(written);
            let part = |number| field(record, number).first().copied().unwrap_or_default();
            // The newest record of a key comes first. A tombstone has only the key, and
            // `--bump-revision` leaves a record without a key.
            if !part(1).is_empty()
                && seen.insert(hasher.hash_one(part(1)))
                && revision.len() == REVISION_LEN
            {
                all.add(part(1), written, part(5));
            }
            false
        })?;
        Ok(all)
    }

    fn revisions(&self) -> Result<Option<Vec<u8>>, DbError> {
        self.bucket(KEY_BUCKET)
    }

    /// The root page of a bucket, if the bucket exists.
    fn bucket(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let mut found = None;
        self.walk(&self.page(self.meta.root)?, MAX_DEPTH, &mut |name, value| {
            if name == wanted {
                found = Some(value.to_owned());
            }
            found.is_some()
        })?;
        let Some(bucket) = found else { return Ok(None) };
        let root = u64_at(&bucket, 0).ok_or(DbError::Damaged(self.meta.root))?;
        // A small bucket is stored inline in its parent, after its header.
        Ok(Some(if root == 0 {
            bucket.get(HEADER..).unwrap_or_default().to_owned()
        } else {
            self.page(root)?
        }))
    }

    /// Visits the records under a page in reverse order until `visit` returns true. Returns whether
    /// it did.
    fn walk(
        &self,
        page: &[u8],
        depth: u32,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, DbError> {
        let id = u64_at(page, 0).unwrap_or_default();
        let damaged = || DbError::Damaged(id);
        let flags = u16_at(page, 8).ok_or_else(damaged)?;
        let count = u16_at(page, 10).ok_or_else(damaged)?;
        for element in (0..usize::from(count)).rev().map(|n| HEADER + n * 16) {
            if flags == BRANCH {
                let child = u64_at(page, element + 8).filter(|_| depth > 0).ok_or_else(damaged)?;
                if self.walk(&self.page(child)?, depth - 1, visit)? {
                    return Ok(true);
                }
            } else if flags == LEAF {
                let (name, value) = leaf_element(page, element).ok_or_else(damaged)?;
                if visit(name, value) {
                    return Ok(true);
                }
            } else {
                return Err(damaged());
            }
        }
        Ok(false)
    }

    /// Reads a page together with its overflow pages.
    fn page(&self, id: u64) -> Result<Vec<u8>, DbError> {
        let damaged = || DbError::Damaged(id);
        let at = id
            .checked_mul(self.meta.page_size)
            .filter(|_| id < self.meta.end)
            .ok_or_else(damaged)?;
        let mut head = [0; HEADER];
        self.file.read_exact_at(&mut head, at)?;
        let pages = 1 + u64::from(u32_at(&head, 12).ok_or_else(damaged)?);
        if u64_at(&head, 0) != Some(id) || id + pages > self.meta.end {
            return Err(damaged());
        }
        if pages > 1 && pages > self.content_length(at, &head)? / self.meta.page_size + 1 {
            return Err(damaged());
        }
        let mut page =
            vec![0; usize::try_from(pages * self.meta.page_size).map_err(|_| damaged())?];
        self.file.read_exact_at(&mut page, at)?;
        Ok(page)
    }

    /// The most bytes that the page at this offset can have, according to its last element.
    fn content_length(&self, at: u64, head: &[u8]) -> io::Result<u64> {
        let fields = match u16_at(head, 8) {
            Some(LEAF) => [4, 8, 12].as_slice(),
            Some(BRANCH) => [0, 4].as_slice(),
            // A free list has at most one ID for each page.
            _ => return Ok(self.meta.end.saturating_mul(8).saturating_add(self.meta.page_size)),
        };
        let offset = u64::from(u16_at(head, 10).unwrap_or(0)) * 16;
        let mut last = [0; 16];
        self.file.read_exact_at(&mut last, at + offset)?;
        Ok(offset + fields.iter().filter_map(|at| u32_at(&last, *at)).map(u64::from).sum::<u64>())
    }
}

/// The name and the value of a leaf's element.
fn leaf_element(page: &[u8], element: usize) -> Option<(&[u8], &[u8])> {
    let part = |at| usize::try_from(u32_at(page, element + at)?).ok();
    let name = element + part(4)?;
    let value = name + part(8)?;
    Some((page.get(name..value)?, page.get(value..value + part(12)?)?))
}

/// Reads the newer valid meta page. The offset of the second one depends on the page size.
fn meta(file: &File) -> Result<Meta, DbError> {
    let mut head = vec![0; 128 << 10];
    let mut length = 0;
    while let Some(rest) = head.get_mut(length..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, length as u64)? {
            0 => break,
            read => length += read,
        }
    }
    head.truncate(length);
    let offsets = (0..=16).map(|page| if page == 0 { 0 } else { 2048 << (page - 1) });
    let valid = offsets.filter_map(|at| {
        let meta = head.get(at + HEADER..at + HEADER + 64)?;
        let sum = checksum(meta.get(..56)?);
        // The fields are: magic, version, page size, flags, root (16 bytes), free list, high-water
        // mark, transaction and checksum.
        let is_valid =
            u32_at(meta, 0)? == MAGIC && u32_at(meta, 4)? == VERSION && u64_at(meta, 56)? == sum;
        (is_valid && u32_at(meta, 8)? > 0).then_some(Meta {
            page_size: u64::from(u32_at(meta, 8)?),
            root: u64_at(meta, 16)?,
            free_list: u64_at(meta, 32)?,
            end: u64_at(meta, 40)?,
            transaction: u64_at(meta, 48)?,
        })
    });
    valid.max_by_key(|meta| meta.transaction).ok_or(DbError::NoMetaPage)
}

/// FNV-1a, which protects a meta page.
fn checksum(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at.checked_add(N)?)?.try_into().ok()
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes_at(bytes, at).map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes_at(bytes, at).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes_at(bytes, at).map(u64::from_le_bytes)
}

/// `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// All values of a length-delimited field in a protobuf message, such as an object that an API
/// server has stored.
#[must_use]
pub fn field(mut message: &[u8], wanted: u32) -> Vec<&[u8]> {
    let mut all = Vec::new();
    while let Ok((tag, kind)) = decode_key(&mut message) {
        if kind == WireType::LengthDelimited {
            let length =
                decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
            let Some((value, rest)) = length.and_then(|length| message.split_at_checked(length))
            else {
                break;
            };
            message = rest;
            if tag == wanted {
                all.push(value);
            }
        } else if skip_field(kind, tag, &mut message, DecodeContext::default()).is_err() {
            break;
        }
    }
    all
}
