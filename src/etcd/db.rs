//! Reading etcd's database without etcd: what it holds is needed where no etcd serves it.
//!
//! It is a bbolt file: pages of one size, the first two with a meta record each, of which the later whole one counts. Pages are never changed in place: what a
//! meta record reaches stays as it is until the next one is written, so that an etcd may run meanwhile. Bucket `key` has a record for each revision, in their order.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, DefaultHasher, Hash as _, Hasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// `mvcc`'s bucket of revisions.
const KEYS: &[u8] = b"key";
/// Main and sub revision with a `_` between them; the record of a deletion has a `t` behind it.
const REVISION: usize = 17;
const MAGIC: u32 = 0xed0c_daed;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// Of a page, before its elements; these have 16 bytes, too.
const HEADER: usize = 16;
/// No tree of pages is deeper.
const DEPTH: u32 = 64;
/// How often it is read anew where an etcd writes meanwhile.
const TRIES: u32 = 5;

/// Why it cannot be read. Each goes on from the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum DbError {
    /// The disk.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// No meta record is whole.
    #[error("has no readable meta page")]
    NoHead,
    /// It ends too soon.
    #[error("is truncated: it has {length} of {reaches} bytes")]
    CutShort {
        /// Its length in bytes.
        length: u64,
        /// What its head says.
        reaches: u64,
    },
    /// A page is not what it should be.
    #[error("is damaged: page {0}")]
    Damaged(u64),
    /// An etcd writes too fast for it to be read.
    #[error("is being written to by a running etcd; query that etcd instead")]
    Busy,
}

/// A database.
pub struct Db {
    file: File,
    meta: Meta,
}

/// What there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The newest revision of a record: etcd's own may be a little higher.
    pub revision: i64,
    /// Keys that were not deleted.
    pub keys: u64,
    /// A hash of what is in them, in whatever order they were read.
    pub content: u64,
}

impl Keys {
    /// One more, as it was last written.
    pub(crate) fn add(&mut self, key: &[u8], revision: i64, value: &[u8]) {
        let mut hasher = DefaultHasher::new();
        (key, revision, value).hash(&mut hasher);
        self.keys += 1;
        self.content = self.content.wrapping_add(hasher.finish());
    }
}

/// What is read of a meta record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Meta {
    page_size: u64,
    /// Page of the bucket of buckets.
    root: u64,
    /// Up to which page it reaches.
    end: u64,
    transaction: u64,
}

impl Db {
    /// Opens a database whose head is whole, and which reaches as far as that says.
    ///
    /// # Errors
    /// When it is none.
    pub fn open(path: &Path) -> Result<Self, DbError> {
        let file = File::open(path)?;
        let meta = meta(&file)?;
        let (length, reaches) = (file.metadata()?.len(), meta.page_size.saturating_mul(meta.end));
        if length < reaches {
            return Err(DbError::CutShort { length, reaches });
        }
        Ok(Self { file, meta })
    }

    /// The newest value of the key that `is_wanted`; `None` = there is none, or it was deleted.
    ///
    /// # Errors
    /// When a page on the way is damaged.
    pub fn newest(
        &mut self,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, DbError> {
        self.settled(|db| db.look(&is_wanted))
    }

    /// The revision of the newest record; 0 = there is none. What etcd has in its log only is not in it yet.
    ///
    /// # Errors
    /// When a page on the way is damaged.
    pub fn revision(&mut self) -> Result<i64, DbError> {
        self.settled(|db| {
            let Some(page) = db.revisions()? else { return Ok(0) };
            let mut newest = 0;
            db.walk(&page, DEPTH, &mut |revision, _| {
                newest = bytes_at(revision, 0).map_or(0, i64::from_be_bytes);
                true
            })?;
            Ok(newest)
        })
    }

    /// The minor version of etcd that this is data of, `(3, 6)`: an older one does not start on it. `None` = it says none, as before 3.6 until all members had the same.
    ///
    /// # Errors
    /// When a page on the way is damaged.
    pub fn version(&mut self) -> Result<Option<(u32, u32)>, DbError> {
        // `schema.UnsafeDetectSchemaVersion` and `version.MustDetectDowngrade` look there.
        let both = self.settled(|db| {
            Ok([db.value(b"cluster", b"clusterVersion")?, db.value(b"meta", b"storageVersion")?])
        })?;
        let minor = |text: Vec<u8>| {
            let text = String::from_utf8(text).ok()?;
            let mut parts = text.split('.').map_while(|part| part.parse().ok());
            Some((parts.next()?, parts.next()?))
        };
        Ok(both.into_iter().flatten().filter_map(minor).max())
    }

    /// What a bucket has under a name.
    fn value(&self, bucket: &[u8], wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let Some(page) = self.bucket(bucket)? else { return Ok(None) };
        let mut found = None;
        self.walk(&page, DEPTH, &mut |name, value| {
            if name == wanted {
                found = Some(value.to_owned());
            }
            found.is_some()
        })?;
        Ok(found)
    }

    /// What is found while nobody writes.
    fn settled<T>(&mut self, look: impl Fn(&Self) -> Result<T, DbError>) -> Result<T, DbError> {
        for _ in 0..TRIES {
            let found = look(self);
            let now = meta(&self.file)?;
            if now == self.meta {
                return found;
            }
            self.meta = now;
        }
        Err(DbError::Busy)
    }

    fn look(&self, is_wanted: &dyn Fn(&[u8]) -> bool) -> Result<Option<Vec<u8>>, DbError> {
        let Some(page) = self.revisions()? else { return Ok(None) };
        let mut found = None;
        self.walk(&page, DEPTH, &mut |revision, record| {
            let record = KeyValue::decode(record).unwrap_or_default();
            if is_wanted(&record.key) {
                found = (revision.len() == REVISION).then_some(record.value);
                return true;
            }
            false
        })?;
        Ok(found)
    }

    /// The newest revision, and the keys that were not deleted. Of a database to which nobody writes.
    ///
    /// # Errors
    /// When a page is damaged.
    pub fn keys(&self) -> Result<Keys, DbError> {
        let mut all = Keys::default();
        let Some(page) = self.revisions()? else { return Ok(all) };
        let (mut seen, hasher) = (HashSet::new(), RandomState::new());
        self.walk(&page, DEPTH, &mut |revision, record| {
            let written = bytes_at(revision, 0).map_or(0, i64::from_be_bytes);
            all.revision = all.revision.max(written);
            let part = |number| field(record, number).first().copied().unwrap_or_default();
            // The newest record of a key comes first; that of a deletion has no more than the key. One without a key is what `--bump-revision` leaves.
            if !part(1).is_empty()
                && seen.insert(hasher.hash_one(part(1)))
                && revision.len() == REVISION
            {
                all.add(part(1), written, part(5));
            }
            false
        })?;
        Ok(all)
    }

    fn revisions(&self) -> Result<Option<Vec<u8>>, DbError> {
        self.bucket(KEYS)
    }

    /// The uppermost page of a bucket; `None` = there is none.
    fn bucket(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let mut found = None;
        self.walk(&self.page(self.meta.root)?, DEPTH, &mut |name, value| {
            if name == wanted {
                found = Some(value.to_owned());
            }
            found.is_some()
        })?;
        let Some(bucket) = found else { return Ok(None) };
        let root = u64_at(&bucket, 0).ok_or(DbError::Damaged(self.meta.root))?;
        // A small one lies in its parent, behind its own head.
        Ok(Some(if root == 0 {
            bucket.get(HEADER..).unwrap_or_default().to_owned()
        } else {
            self.page(root)?
        }))
    }

    /// Shows all records below a page, the last first, until one is the right one. Returns whether one was.
    fn walk(
        &self,
        page: &[u8],
        depth: u32,
        is_last: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, DbError> {
        let id = u64_at(page, 0).unwrap_or_default();
        let damaged = || DbError::Damaged(id);
        let (flags, count) =
            (u16_at(page, 8).ok_or_else(damaged)?, u16_at(page, 10).ok_or_else(damaged)?);
        for element in (0..usize::from(count)).rev().map(|n| HEADER + n * 16) {
            if flags == BRANCH {
                let child = u64_at(page, element + 8).filter(|_| depth > 0).ok_or_else(damaged)?;
                if self.walk(&self.page(child)?, depth - 1, is_last)? {
                    return Ok(true);
                }
            } else if flags == LEAF {
                let part = |at: usize| {
                    u32_at(page, element + at)
                        .and_then(|n| usize::try_from(n).ok())
                        .ok_or_else(damaged)
                };
                let (key, key_size, size) = (element + part(4)?, part(8)?, part(12)?);
                let value = key + key_size;
                let bytes =
                    |from: usize, size: usize| page.get(from..from + size).ok_or_else(damaged);
                if is_last(bytes(key, key_size)?, bytes(value, size)?) {
                    return Ok(true);
                }
            } else {
                return Err(damaged());
            }
        }
        Ok(false)
    }

    /// A page, with those that it flows over into.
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
        let mut page =
            vec![0; usize::try_from(pages * self.meta.page_size).map_err(|_| damaged())?];
        self.file.read_exact_at(&mut page, at)?;
        Ok(page)
    }
}

/// The later of the whole ones. Where the second one lies depends on the size of the pages.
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
    let places = (0..=16).map(|page| if page == 0 { 0 } else { 2048 << (page - 1) });
    let whole = places.filter_map(|at| {
        let meta = head.get(at + HEADER..at + HEADER + 64)?;
        let sum = meta.get(..56)?.iter().fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        // magic, version, page size, flags, root (16), free list, high-water mark, transaction, checksum
        (u32_at(meta, 0)? == MAGIC && u64_at(meta, 56)? == sum).then_some(Meta {
            page_size: u64::from(u32_at(meta, 8)?),
            root: u64_at(meta, 16)?,
            end: u64_at(meta, 40)?,
            transaction: u64_at(meta, 48)?,
        })
    });
    whole.max_by_key(|meta| meta.transaction).ok_or(DbError::NoHead)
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

/// The texts, bytes or messages of a field in any protobuf message, as those in which an API server stores objects.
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
