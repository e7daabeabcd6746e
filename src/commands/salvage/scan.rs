//! Reads every page of a database, whether or not a tree still reaches it.
//!
//! bbolt writes a changed page to another place, and leaves the old one until it reuses that. So a
//! record whose current page is lost may survive in an older one. A record never changes, so an
//! intact copy of any age will do. [`crate::tree`] finds out which records are missing.
//!
//! A page is known by a header with its own ID: the block at 40,960 starts one if it says "page 10".
//!
//! A *record* is one change to one key, and its [`Name`] is its revision and sub-revision. A
//! [`Root`] is a commit's list of buckets, and points at the *top* page of each bucket's own tree.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;

use etcd_operator_etcd::db::page::{self, Bucket, Element, Page};
use prost::Message;
use prost::bytes::Bytes;

use crate::record::{Digest, KeyValue, Name, Origin, Record, Suffix, with_revision};

/// bbolt uses the page size of the machine that created the file.
const PAGE_SIZES: [u64; 5] = [65_536, 32_768, 16_384, 8192, 4096];
/// The unit in which a file system writes.
const BLOCK: u64 = 4096;
/// A leaf holds a few values, and etcd's largest request is far smaller.
const LARGEST_PAGE: u64 = 256 << 20;

/// What was found in one file. The lists of pages are ordered by ID.
#[derive(Default)]
pub(crate) struct Pages {
    pub(crate) origin: Origin,
    pub(crate) page_size: u64,
    /// Every copy of every record, ordered by name and then by digest.
    pub(crate) records: Vec<Record>,
    pub(crate) leaves: Vec<Leaf>,
    pub(crate) branches: Vec<Branch>,
    pub(crate) roots: Vec<Root>,
    /// The top page of the root bucket according to the meta page, if one is readable.
    pub(crate) current_root_id: Option<u64>,
    /// The TTL of each lease.
    pub(crate) lease_ttls: HashMap<i64, i64>,
    /// The highest revision at which a compaction is known to have started.
    pub(crate) compacted: i64,
}

/// A leaf of the bucket `key`, up to its first damaged record.
pub(crate) struct Leaf {
    pub(crate) id: u64,
    pub(crate) first: Name,
    pub(crate) last: Name,
    /// Whether none of its records is damaged.
    pub(crate) is_whole: bool,
}

/// A branch of the bucket `key`. It has at least one child.
pub(crate) struct Branch {
    pub(crate) id: u64,
    pub(crate) children: Vec<Pointer>,
}

/// What a branch says of a child.
pub(crate) struct Pointer {
    /// The name of the first record under the child.
    pub(crate) first: Name,
    pub(crate) page: u64,
}

/// A leaf of the root bucket, which holds the other buckets. Each commit writes a new one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Root {
    pub(crate) id: u64,
    /// The index of the last log entry that its commit contains: etcd's `consistent_index`.
    pub(crate) applied_index: Option<u64>,
    /// The revision of the last compaction that had finished.
    pub(crate) finished_compaction: i64,
    /// The top page of the bucket `key`.
    pub(crate) top_of_keys: Option<u64>,
}

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
}

impl Pages {
    pub(crate) fn of_database(file: &File) -> io::Result<Self> {
        Self::scan(file, Origin::Database, |_| true)
    }

    /// Reads only the pages in use. etcd goes on writing to the others while it sends a snapshot.
    pub(crate) fn of_backup(file: &File, in_use: &HashSet<u64>) -> io::Result<Self> {
        Self::scan(file, Origin::Backup, |id| in_use.contains(&id))
    }

    /// Whether the file is a backup. A backup is verified before the scan, and only its pages in
    /// use are read. So its pages form one intact tree, and none is stale or lost.
    pub(crate) fn is_backup(&self) -> bool {
        self.origin == Origin::Backup
    }

    /// The highest name that any page mentions. Its record may be lost.
    pub(crate) fn highest_name(&self) -> Name {
        let pointers = self.branches.iter().filter_map(|branch| branch.children.last());
        let last_record = self.records.last().map(Record::name);
        pointers.map(|pointer| pointer.first).chain(last_record).max().unwrap_or_default()
    }

    /// All copies of the records with this revision.
    pub(crate) fn records_at(&self, revision: i64) -> &[Record] {
        with_revision(&self.records, revision)
    }

    /// The first revision after this one that has a record.
    pub(crate) fn revision_after(&self, revision: i64) -> Option<i64> {
        let next = self.records.partition_point(|record| record.revision <= revision);
        self.records.get(next).map(|record| record.revision)
    }

    /// The root page that etcd would use.
    pub(crate) fn current_root(&self) -> Option<&Root> {
        self.roots.iter().find(|root| Some(root.id) == self.current_root_id)
    }

    fn scan(file: &File, origin: Origin, is_wanted: impl Fn(u64) -> bool) -> io::Result<Self> {
        let page_size = page_size(file);
        let current_root_id = page::size_and_root(file).map(|(_, root)| root);
        let mut pages = Self { origin, page_size, current_root_id, ..Self::default() };
        for_each_page(file, page_size, |id, bytes| {
            if is_wanted(id) {
                pages.add(id, &bytes);
            }
        })?;
        pages.records.sort_unstable_by_key(|record| (record.name(), record.digest, record.offset));
        Ok(pages)
    }

    /// A page does not name its bucket, so its content decides what it is.
    fn add(&mut self, id: u64, bytes: &Bytes) {
        let page = Page(bytes);
        let pointer = |(name, page)| Some(Pointer { first: Name::parse(name)?, page });
        let children = Vec::from_iter(page.children().map_while(pointer));
        if !children.is_empty() && children.len() == page.count() {
            self.branches.push(Branch { id, children });
        } else if page.elements().next().is_some_and(|element| element.is_bucket) {
            self.add_root(id, bytes);
        } else {
            self.add_leaf(id, 0, bytes);
            self.add_leases(page);
        }
    }

    fn add_root(&mut self, id: u64, bytes: &Bytes) {
        let mut root = Root { id, ..Root::default() };
        for element in Page(bytes).elements() {
            match (element.name, element.bucket()) {
                (b"key", Some(Bucket::Tree(top))) => root.top_of_keys = Some(top),
                (b"key", Some(Bucket::Inline(page, offset))) => {
                    self.add_leaf(id, element.offset + offset, &bytes.slice_ref(page.0));
                    root.top_of_keys = Some(id);
                }
                (b"lease", Some(Bucket::Inline(page, _))) => self.add_leases(page),
                (b"meta", Some(Bucket::Inline(page, _))) => self.add_meta(&mut root, page),
                // The module `buckets` reads the rest.
                _ => {}
            }
        }
        self.roots.push(root);
    }

    fn add_meta(&mut self, root: &mut Root, page: Page<'_>) {
        for Element { name, value, .. } in page.elements() {
            let revision = Name::parse(value).map_or(0, |name| name.revision);
            match name {
                b"consistent_index" => {
                    root.applied_index = value.first_chunk().copied().map(u64::from_be_bytes);
                }
                b"finishedCompactRev" => root.finished_compaction = revision,
                b"scheduledCompactRev" => self.compacted = self.compacted.max(revision),
                _ => {}
            }
        }
        self.compacted = self.compacted.max(root.finished_compaction);
    }

    /// Adds a leaf if it has records. An inline one starts at `offset` in the page `id`.
    fn add_leaf(&mut self, id: u64, offset: usize, bytes: &Bytes) {
        let page = Page(bytes);
        let start = id * self.page_size + offset as u64;
        let parse = |element| parse_record(element, bytes, start, self.origin);
        let mut records = Vec::from_iter(page.elements().map_while(parse));
        // bbolt fills the rest of a page with zeros. Other bytes there mean that the page's last
        // block never reached the disk, so drop a last record that spans blocks.
        if records.len() == page.count() && !ends_with_zeros(page) {
            records.pop_if(|last| last.spans_blocks);
        }
        let Some(first) = records.first().map(Record::name) else { return };
        let last = records.last().map_or(first, Record::name);
        // Neighbours in a leaf skip a revision only if a compaction has removed it. So a compaction
        // has reached at least that revision.
        for (record, next) in records.iter().zip(records.iter().skip(1)) {
            if next.revision > record.revision + 1 {
                self.compacted = self.compacted.max(next.revision - 1);
            }
        }
        for record in &mut records {
            record.has_both_neighbours = first < record.name() && record.name() < last;
        }
        self.leaves.push(Leaf { id, first, last, is_whole: records.len() == page.count() });
        self.records.append(&mut records);
    }

    fn add_leases(&mut self, page: Page<'_>) {
        let ttls = page.elements().map_while(|element| {
            let id = i64::from_be_bytes(element.name.try_into().ok()?);
            let lease = Lease::decode(element.value).ok()?;
            (lease.id == id).then_some((id, lease.ttl))
        });
        self.lease_ttls.extend(ttls);
    }
}

/// Visits each page with its ID and its overflow, in one pass through the file.
fn for_each_page(
    mut file: &File,
    page_size: u64,
    mut visit: impl FnMut(u64, Bytes),
) -> io::Result<()> {
    struct Unfinished {
        id: u64,
        bytes: Vec<u8>,
        length: u64,
    }

    file.rewind()?;
    let mut input = BufReader::with_capacity(1 << 20, file);
    let mut unfinished = None::<Unfinished>;
    let mut chunk = Vec::new();
    for id in 0.. {
        chunk.clear();
        if (&mut input).take(page_size).read_to_end(&mut chunk)? == 0 {
            break;
        }
        // A header also ends an unfinished page. That page is stale, and the blocks into which it
        // overflowed have been reused.
        let has_header = Page(&chunk).has_id(id);
        let has_ended =
            |page: &mut Unfinished| has_header || page.bytes.len() as u64 >= page.length;
        if let Some(page) = unfinished.take_if(has_ended) {
            visit(page.id, page.bytes.into());
        }
        if has_header {
            let length = (Page(&chunk).span() * page_size).min(LARGEST_PAGE);
            unfinished = Some(Unfinished { id, bytes: chunk.clone(), length });
        } else if let Some(page) = &mut unfinished {
            page.bytes.extend_from_slice(&chunk);
        }
    }
    if let Some(page) = unfinished {
        visit(page.id, page.bytes.into());
    }
    Ok(())
}

/// The record that an element is, unless it is damaged. `leaf` is at `start` in the file.
fn parse_record(element: Element<'_>, leaf: &Bytes, start: u64, origin: Origin) -> Option<Record> {
    let (name, suffix) = Name::parse_with_suffix(element.name)?;
    let content = KeyValue::decode(leaf.slice_ref(element.value)).ok()?;
    let length = element.value.len();
    // A put repeats its revision. A tombstone and the empty record of a revision bump do not.
    let is_put = suffix == Suffix::None && length > 0;
    let expected_revision = if is_put { name.revision } else { 0 };
    if element.is_bucket || content.modified != expected_revision || content.encoded_len() != length
    {
        return None;
    }
    let offset = start + element.offset as u64;
    Some(Record {
        revision: name.revision,
        sub_revision: name.sub_revision,
        digest: Digest::of(&content),
        origin,
        offset,
        length: u32::try_from(length).ok()?,
        has_lease: content.lease != 0,
        has_both_neighbours: false,
        spans_blocks: offset % BLOCK + length as u64 > BLOCK,
    })
}

fn ends_with_zeros(leaf: Page<'_>) -> bool {
    let end = leaf.elements().last().map_or(0, |last| last.offset + last.value.len());
    leaf.0.get(end..).is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
}

/// The page size that a meta page states, or else the one with which most pages have their own ID.
fn page_size(file: &File) -> u64 {
    if let Some((stated, _)) = page::size_and_root(file)
        && PAGE_SIZES.contains(&stated)
    {
        return stated;
    }
    let has_own_id = |id: u64, size: u64| {
        let mut header = [0; 16];
        file.read_exact_at(&mut header, id * size).is_ok() && Page(&header).has_id(id)
    };
    let matches = |size: &u64| (1..4096).filter(|id| has_own_id(*id, *size)).count();
    PAGE_SIZES.into_iter().max_by_key(matches).unwrap_or(BLOCK)
}
