//! Records, which are the entries of etcd's bucket `key`: one for each change to one key.
//!
//! A transaction at revision 7 that puts `a` and deletes `b` leaves two. The first has the [`Name`]
//! 7_0 and holds `a` with its value. The second has the name 7_1 and is the tombstone of `b`.
//!
//! A [`Record`] holds only hashes and a place in one of the [`Files`], so that memory does not grow
//! with the sizes of keys and values.

use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

pub(crate) use etcd_operator_etcd::db::KeyValue;
use etcd_operator_etcd::wal::crc32c;
use prost::Message as _;
use prost::bytes::Bytes;

/// A revision outside of these is damaged. The limit leaves room for a revision bump.
const VALID_REVISIONS: Range<i64> = 1..1 << 62;

/// A record that was found in a page, or made from the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) revision: i64,
    pub(crate) sub_revision: u32,
    pub(crate) digest: Digest,
    pub(crate) origin: Origin,
    /// Where its [`KeyValue`] starts in the file.
    pub(crate) offset: u64,
    pub(crate) length: u32,
    pub(crate) has_lease: bool,
    /// Whether the record is neither the first nor the last of its leaf.
    /// `Coverage::was_compacted_away` counts such copies, to recognise a stale record.
    pub(crate) has_both_neighbours: bool,
    /// Whether the record spans several disk blocks. A power cut may then have let only some of
    /// them reach the disk, which leaves the record *torn*.
    pub(crate) spans_blocks: bool,
}

impl Record {
    pub(crate) fn name(&self) -> Name {
        Name { revision: self.revision, sub_revision: self.sub_revision }
    }

    pub(crate) fn key(&self) -> KeyId {
        self.digest.key
    }

    /// Whether it has no value. That includes the record of a revision bump.
    pub(crate) fn is_deletion(&self) -> bool {
        self.digest.is_deletion()
    }

    /// Whether a power cut can have damaged its value.
    pub(crate) fn may_be_torn(&self) -> bool {
        self.spans_blocks && self.origin == Origin::Database
    }

    /// Whether it is the empty record that `etcdutl --bump-revision` leaves.
    pub(crate) fn is_revision_bump(&self) -> bool {
        self.length == 0
    }
}

/// Whether the copies of one record, which are ordered by their digests, agree in the key. If not,
/// etcd has written that revision twice.
pub(crate) fn have_same_key(copies: &[Record]) -> bool {
    copies.first().map(Record::key) == copies.last().map(Record::key)
}

/// The name of a record, by which the bucket is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) revision: i64,
    /// The number of the change within its revision, from 0.
    pub(crate) sub_revision: u32,
}

/// The end of a stored name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suffix {
    None,
    Tombstone,
}

impl Name {
    pub(crate) fn first_of(revision: i64) -> Self {
        Self { revision, sub_revision: 0 }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        Self::parse_with_suffix(bytes).map(|(name, _)| name)
    }

    pub(crate) fn parse_with_suffix(bytes: &[u8]) -> Option<(Self, Suffix)> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (sub_revision, suffix) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let name = Self {
            revision: i64::from_be_bytes(*revision),
            sub_revision: u32::try_from(u64::from_be_bytes(*sub_revision)).ok()?,
        };
        let suffix = match suffix {
            b"" => Suffix::None,
            b"t" => Suffix::Tombstone,
            _ => return None,
        };
        VALID_REVISIONS.contains(&name.revision).then_some((name, suffix))
    }

    pub(crate) fn encode(self, suffix: Suffix) -> Vec<u8> {
        let mut bytes = self.revision.to_be_bytes().to_vec();
        bytes.push(b'_');
        bytes.extend(u64::from(self.sub_revision).to_be_bytes());
        if suffix == Suffix::Tombstone {
            bytes.push(b't');
        }
        bytes
    }
}

/// A range of revisions that includes both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revisions {
    pub(crate) first: i64,
    pub(crate) last: i64,
}

impl Revisions {
    pub(crate) fn only(revision: i64) -> Self {
        Self { first: revision, last: revision }
    }

    pub(crate) fn contains(self, revision: i64) -> bool {
        (self.first..=self.last).contains(&revision)
    }

    pub(crate) fn count(self) -> i64 {
        self.last - self.first + 1
    }

    /// The smallest range that contains both.
    pub(crate) fn spanning(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}

/// The hash of a key. With 96 bits, two of a hundred million keys collide in less than one of 10^13
/// salvages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyId([u32; 3]);

impl KeyId {
    pub(crate) fn of(key: &[u8]) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let hash = hasher.finish();
        Self([(hash >> 32) as u32, hash as u32, crc32c(0, key)])
    }
}

/// The hashes of a key and its value, which a record shares with the request that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Digest {
    pub(crate) key: KeyId,
    /// The checksum of the value, or 0 for a deletion.
    value: u32,
}

impl Digest {
    pub(crate) fn of(content: &KeyValue) -> Self {
        match content.modified {
            0 => Self::of_deletion(&content.key),
            _ => Self::of_put(&content.key, &content.value),
        }
    }

    pub(crate) fn of_put(key: &[u8], value: &[u8]) -> Self {
        // `max` keeps the checksum from being 0, which stands for a deletion.
        Self { key: KeyId::of(key), value: crc32c(1, value).max(1) }
    }

    pub(crate) fn of_deletion(key: &[u8]) -> Self {
        Self { key: KeyId::of(key), value: 0 }
    }

    pub(crate) fn is_deletion(self) -> bool {
        self.value == 0
    }
}

/// Which of the [`Files`] has a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    #[default]
    Database,
    Backup,
    Replayed,
}

/// The files that hold the content of the records.
pub(crate) struct Files {
    pub(crate) database: Option<File>,
    pub(crate) backup: Option<File>,
    /// A temporary file for the records that are made from the log.
    pub(crate) replayed: File,
}

impl Files {
    pub(crate) fn get(&self, origin: Origin) -> Option<&File> {
        match origin {
            Origin::Database => self.database.as_ref(),
            Origin::Backup => self.backup.as_ref(),
            Origin::Replayed => Some(&self.replayed),
        }
    }

    pub(crate) fn read(&self, record: &Record) -> io::Result<KeyValue> {
        let file = self.get(record.origin).ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = vec![0; record.length as usize];
        file.read_exact_at(&mut bytes, record.offset)?;
        KeyValue::decode(Bytes::from(bytes))
            .map_err(|_| io::Error::other("the data has changed while it was read"))
    }

    /// Makes a record of a change that a log entry has caused.
    pub(crate) fn add_replayed(&self, name: Name, change: &KeyValue) -> io::Result<Record> {
        let bytes = change.encode_to_vec();
        let offset = (&self.replayed).seek(SeekFrom::End(0))?;
        self.replayed.write_all_at(&bytes, offset)?;
        Ok(Record {
            revision: name.revision,
            sub_revision: name.sub_revision,
            digest: Digest::of(change),
            origin: Origin::Replayed,
            offset,
            length: u32::try_from(bytes.len()).map_err(io::Error::other)?,
            has_lease: change.lease != 0,
            has_both_neighbours: false,
            spans_blocks: false,
        })
    }
}

/// The records with one revision, among records that are ordered by name.
pub(crate) fn with_revision(records: &[Record], revision: i64) -> &[Record] {
    let start = records.partition_point(|record| record.revision < revision);
    let end = records.partition_point(|record| record.revision <= revision);
    records.get(start..end).unwrap_or_default()
}
