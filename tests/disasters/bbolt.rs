//! Reads and damages etcd's database, without the operator's code.
//!
//! Starting an etcd for each answer would cost too much. This reader is compared with etcd on each
//! snapshot that the test saves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use etcd_operator_types::Sha256;

use crate::truth::{Keyspace, Record};

/// The size of a page's header, of an element, and of a bucket's header.
const HEADER: usize = 16;
const BRANCH_FLAG: usize = 1;
const LEAF_FLAG: usize = 2;
const META_PAGES: usize = 2;

// Offsets in a meta page.
const PAGE_SIZE: usize = 24;
const ROOT: usize = 32;
const FREE_LIST: usize = 48;
const TRANSACTION: usize = 64;
const CHECKSUM: usize = 72;

/// The name of a record is its revision in so many bytes. A deletion's has one more.
const REVISION_BYTES: usize = 17;
/// The first byte of a record that has a key. The next is the size of a short key.
const KEY_FIELD: u8 = 0x0a;

/// The end of the names under which the bucket `meta` has the revision of a compaction.
pub const COMPACTION_MARK: &[u8] = b"CompactRev";

pub struct Database {
    /// Without a snapshot's digest.
    pub bytes: Vec<u8>,
    page_size: usize,
}

struct Entry<'a> {
    name: &'a [u8],
    value: &'a [u8],
    /// The page that holds it.
    page: usize,
}

impl Database {
    /// Reads a member's database, or a plain snapshot with a correct digest.
    pub fn read(file: &Path) -> Self {
        let mut bytes = std::fs::read(file).unwrap();
        let page_size = number(&bytes, PAGE_SIZE, 4);
        let digest = bytes.split_off(bytes.len() / page_size * page_size);
        assert!(digest.is_empty() || digest == Sha256::digest(&bytes)[..], "a wrong digest");
        Self { bytes, page_size }
    }

    pub fn write_as_snapshot(&self, file: &Path) {
        std::fs::write(file, [&self.bytes, &Sha256::digest(&self.bytes)[..]].concat()).unwrap();
    }

    /// What an etcd would serve from it.
    pub fn keyspace(&self) -> Keyspace {
        let mut keyspace = Keyspace { revision: 1, keys: BTreeMap::new() };
        for entry in self.bucket(b"key") {
            keyspace.revision = revision(entry.name);
            let (key, record) = decode(entry.value);
            // A revision bump leaves a record without a key.
            if entry.name.len() > REVISION_BYTES || key.is_empty() {
                keyspace.keys.remove(&key);
            } else {
                keyspace.keys.insert(key, record);
            }
        }
        for mark in self.bucket(b"meta").iter().filter(|mark| mark.name.ends_with(COMPACTION_MARK))
        {
            keyspace.revision = keyspace.revision.max(revision(mark.value));
        }
        keyspace
    }

    /// The root, and the page of each record.
    pub fn used_pages(&self) -> Vec<usize> {
        self.bucket(b"key").iter().map(|entry| entry.page).chain([self.root()]).collect()
    }

    /// The revision and the key of each record in any page, whether or not the tree leads there.
    /// A compaction shows a revision too, and is listed with the key [`COMPACTION_MARK`].
    pub fn records_left(&self) -> BTreeSet<(i64, Vec<u8>)> {
        self.records_by_page().into_values().flatten().collect()
    }

    /// Erases each page that has a record of this revision, the stale ones too.
    pub fn erase_revision(&mut self, lost: i64) {
        for (page, records) in self.records_by_page() {
            if records.iter().any(|(revision, _)| *revision == lost) {
                self.erase_page(page);
            }
        }
    }

    /// Erases all but the meta pages and the leaf with the oldest records.
    pub fn keep_only_first_leaf(&mut self) {
        let first_leaf = self.bucket(b"key")[0].page;
        for page in self.records_by_page().into_keys().skip(META_PAGES) {
            if page != first_leaf {
                self.erase_page(page);
            }
        }
    }

    /// Where the tree's own copy of a key and its value are in the file.
    pub fn place_of(&self, key: &[u8], record: &Record) -> (Range<usize>, Range<usize>) {
        let is_it = |entry: &Entry<'_>| decode(entry.value) == (key.to_vec(), record.clone());
        let message = self.bucket(b"key").into_iter().find(is_it).unwrap().value;
        let start = message.as_ptr().addr() - self.bytes.as_ptr().addr();
        let range_of = |part: &[u8]| {
            let offset = message.windows(part.len()).position(|bytes| bytes == part).unwrap();
            start + offset..start + offset + part.len()
        };
        (range_of(key), range_of(&record.value))
    }

    /// A page that lies wholly within these bytes.
    pub fn page_within(&self, bytes: &Range<usize>) -> Option<usize> {
        let page = bytes.start.div_ceil(self.page_size);
        ((page + 1) * self.page_size <= bytes.end).then_some(page)
    }

    pub fn erase_page(&mut self, page: usize) {
        self.bytes[page * self.page_size..][..self.page_size].fill(0);
    }

    pub fn truncate_before(&mut self, page: usize) {
        self.bytes.truncate(page * self.page_size);
    }

    /// Makes both meta pages name the root as the free list, with correct checksums (FNV-1a).
    pub fn break_free_list(&mut self) {
        let root = self.root() as u64;
        for meta in self.bytes.chunks_mut(self.page_size).take(META_PAGES) {
            meta[FREE_LIST..][..8].copy_from_slice(&root.to_le_bytes());
            let mix = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let checksum = meta[HEADER..CHECKSUM].iter().fold(0xcbf2_9ce4_8422_2325, mix);
            meta[CHECKSUM..][..8].copy_from_slice(&checksum.to_le_bytes());
        }
    }

    /// Every page that has a header, with its records.
    fn records_by_page(&self) -> BTreeMap<usize, Vec<(i64, Vec<u8>)>> {
        let count = self.bytes.len() / self.page_size;
        let has_header = |page: &usize| number(&self.bytes, page * self.page_size, 8) == *page;
        let pages = Vec::from_iter((0..count).filter(has_header).chain([count]));
        // A stale leaf ends early if its overflow was reused for another page.
        let records_between = |pair: &[usize]| {
            records_in(&self.bytes[pair[0] * self.page_size..pair[1] * self.page_size])
        };
        pages.windows(2).map(|pair| (pair[0], records_between(pair))).collect()
    }

    fn root(&self) -> usize {
        let metas = self.bytes.chunks(self.page_size).take(META_PAGES);
        number(metas.max_by_key(|meta| number(meta, TRANSACTION, 8)).unwrap(), ROOT, 8)
    }

    fn bucket(&self, name: &[u8]) -> Vec<Entry<'_>> {
        let bucket = self.tree(self.root()).into_iter().find(|bucket| bucket.name == name).unwrap();
        match number(bucket.value, 0, 8) {
            // A small bucket is stored inline.
            0 => self.entries(&bucket.value[HEADER..], bucket.page),
            root => self.tree(root),
        }
    }

    fn tree(&self, page: usize) -> Vec<Entry<'_>> {
        self.entries(&self.bytes[page * self.page_size..], page)
    }

    fn entries<'a>(&'a self, content: &'a [u8], page: usize) -> Vec<Entry<'a>> {
        let flags = number(content, 8, 2);
        let count = number(content, 10, 2);
        let elements = (1..=count).map(|index| &content[index * HEADER..]);
        if flags == BRANCH_FLAG {
            return elements.flat_map(|element| self.tree(number(element, 8, 8))).collect();
        }
        let entry = |element: &'a [u8]| {
            let [offset, name_size, value_size] = [4, 8, 12].map(|at| number(element, at, 4));
            let (name, rest) = element[offset..].split_at(name_size);
            Entry { name, value: &rest[..value_size], page }
        };
        elements.map(entry).collect()
    }
}

/// The revisions and the keys in a page, up to the first element that is cut off.
fn records_in(page: &[u8]) -> Vec<(i64, Vec<u8>)> {
    let mut records = Vec::new();
    if page.len() < HEADER || number(page, 8, 2) != LEAF_FLAG {
        return records;
    }
    for index in 1..=number(page, 10, 2) {
        let element = &page[index * HEADER..];
        let [offset, name_size, value_size] = [4, 8, 12].map(|at| number(element, at, 4));
        let Some(content) = element.get(offset..offset + name_size + value_size) else { break };
        let (name, value) = content.split_at(name_size);
        if name == b"key" || name == b"meta" {
            // A bucket is stored inline while it is small.
            records.extend(records_in(&value[HEADER..]));
        } else if name.ends_with(COMPACTION_MARK) {
            records.push((revision(value), COMPACTION_MARK.to_vec()));
        } else if name.len() >= REVISION_BYTES && name[0] == 0 && name[8] == b'_' {
            let key = match value {
                [KEY_FIELD, size, rest @ ..] => rest[..usize::from(*size)].to_vec(),
                _ => Vec::new(),
            };
            records.push((revision(name), key));
        }
    }
    records
}

/// A little-endian number.
fn number(bytes: &[u8], offset: usize, size: usize) -> usize {
    bytes[offset..][..size].iter().rfold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn revision(name: &[u8]) -> i64 {
    i64::from_be_bytes(name[..8].try_into().unwrap())
}

/// Decodes the protobuf message `KeyValue`.
fn decode(mut message: &[u8]) -> (Vec<u8>, Record) {
    let mut key = Vec::new();
    let mut record = Record::default();
    while !message.is_empty() {
        let field = varint(&mut message) >> 3;
        let number = varint(&mut message);
        match field {
            1 => key = message.split_off(..number as usize).unwrap().to_vec(),
            2 => record.created = number,
            3 => record.modified = number,
            4 => record.version = number,
            5 => record.value = message.split_off(..number as usize).unwrap().to_vec(),
            6 => record.lease = number,
            _ => panic!("a record has the unknown field {field}"),
        }
    }
    (key, record)
}

fn varint(message: &mut &[u8]) -> i64 {
    let last = message.iter().position(|byte| byte & 0x80 == 0).unwrap();
    let bytes = message.split_off(..=last).unwrap();
    bytes.iter().rfold(0, |number, byte| number << 7 | i64::from(byte & 0x7f))
}
