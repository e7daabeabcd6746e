//! Reads the small buckets (bbolt's tables): members, users, alarms and the like. A *root page*
//! lists the buckets, and each commit writes a new one.
//!
//! Unlike records, their entries change, so pages of different ages must not be mixed. Each bucket is
//! taken whole from the newest root page under which it is intact. For example, the users may come
//! from the last commit, and the roles, whose page that commit has lost, from the one before.
//!
//! The buckets go into the salvaged snapshot, a lost one as empty. If authentication was in use and
//! its users or roles are lost, the salvage fails, unless a backup has them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use etcd_operator_etcd::client::Member;
use etcd_operator_etcd::db::is_valid_entry;
use etcd_operator_etcd::db::page::{Bucket, Element, Page};

use crate::record::{Files, Name, Suffix};
use crate::scan::{Pages, Root};

/// The names and the values of a bucket.
pub(crate) type Content = BTreeMap<Vec<u8>, Vec<u8>>;

/// The buckets of etcd 3.4 to 3.7, other than those of the keys and the leases.
const NAMES: [&[u8]; 8] = [
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    b"members",
    b"members_removed",
    b"meta",
];
/// The entries of the bucket `meta` that name the last compaction.
const COMPACTIONS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];
/// The number of root pages that are tried.
const MAX_ROOTS: usize = 64;
/// The limits for reading one bucket. Stale pages can point at each other in a cycle, which would
/// otherwise be followed for ever.
const MAX_BYTES: u64 = 64 << 20;
const MAX_DEPTH: u8 = 8;

/// The small buckets that could be read.
#[derive(Clone)]
pub(crate) struct Buckets(BTreeMap<&'static [u8], Content>);

/// How the newest root page is recognised.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewestRoot {
    /// The root page with the highest `consistent_index`, which is the index of the last log entry
    /// that etcd had applied. This works even if bbolt's last meta page was not written.
    ByIndex,
    /// The root page that bbolt's meta page names. This is needed after a restore, which resets
    /// `consistent_index` and keeps stale pages with higher values.
    ByMetaPage,
}

impl Buckets {
    /// Takes each bucket from the first of the `sources` in which it is intact.
    pub(crate) fn read(files: &Files, sources: &[&Pages], newest: NewestRoot) -> Self {
        let mut found = BTreeMap::new();
        for name in NAMES {
            let read_from = |pages: &&Pages| read(files.get(pages.origin)?, pages, name, newest);
            if let Some(content) = sources.iter().find_map(read_from) {
                found.insert(name, content);
            }
        }
        Self(found)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Content> {
        self.0.get(name)
    }

    /// All buckets, with those that are lost as empty ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static [u8], Content)> {
        NAMES.into_iter().map(|name| (name, self.get(name).cloned().unwrap_or_default()))
    }

    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.value(b"auth", b"authEnabled") == Some(&[1])
    }

    /// Whether authentication is enabled, and has its users and roles.
    pub(crate) fn can_authenticate(&self) -> bool {
        let has_users = self.get(b"authUsers").is_some_and(|users| !users.is_empty());
        self.is_auth_enabled() && has_users && self.get(b"authRoles").is_some()
    }

    /// The index of the last log entry that the buckets contain, or 0 if that is unknown.
    pub(crate) fn applied_index(&self) -> u64 {
        let stored = self.value(b"meta", b"consistent_index").unwrap_or_default();
        stored.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    fn value(&self, bucket: &[u8], name: &[u8]) -> Option<&[u8]> {
        self.get(bucket)?.get(name).map(Vec::as_slice)
    }
}

/// Parses the bucket `members`.
pub(crate) fn members(content: &Content) -> Vec<Member> {
    content.values().filter_map(|json| Member::from_stored(json)).collect()
}

/// The last compaction according to the bucket `meta`. The scan reads that bucket only if it is
/// stored inside the root page, whereas this also follows it to pages of its own.
pub(crate) fn last_compaction(file: &File, pages: &Pages) -> i64 {
    let meta = read(file, pages, b"meta", NewestRoot::ByIndex).unwrap_or_default();
    let names = COMPACTIONS.iter().filter_map(|entry| Name::parse(meta.get(*entry)?));
    names.map(|name| name.revision).max().unwrap_or(0)
}

/// Makes the bucket `meta` say that the history before a revision is compacted.
pub(crate) fn mark_compacted(meta: &mut Content, revision: i64) {
    for entry in COMPACTIONS {
        meta.insert(entry.to_owned(), Name::first_of(revision).encode(Suffix::None));
    }
}

/// Reads one bucket of one file.
pub(crate) fn read(
    file: &File,
    pages: &Pages,
    bucket: &[u8],
    newest: NewestRoot,
) -> Option<Content> {
    let reader = || Reader {
        file,
        page_size: pages.page_size,
        bucket,
        bytes_left: MAX_BYTES,
        content: Content::new(),
    };
    // If the root bucket has outgrown one page, only one of its leaves has `consistent_index`. The
    // other leaves count as newest if the current top page points at them.
    let top = pages.current_root_id.and_then(|id| reader().page(id)).unwrap_or_default();
    let current_leaves = Vec::from_iter(Page(&top).children().map(|(_, id)| id));
    let recency = |root: &Root| {
        let is_current =
            Some(root.id) == pages.current_root_id || current_leaves.contains(&root.id);
        match root.applied_index {
            _ if is_current && newest == NewestRoot::ByMetaPage => Some(u64::MAX),
            None if current_leaves.contains(&root.id) => Some(u64::MAX),
            index => index,
        }
    };
    let mut roots = Vec::from_iter(&pages.roots);
    roots.sort_by_key(|root| Reverse(recency(root)));
    roots.into_iter().take(MAX_ROOTS).find_map(|root| reader().read_under(root))
}

/// Reads one bucket under one root page. Each method returns `None` at any sign of damage.
struct Reader<'a> {
    file: &'a File,
    page_size: u64,
    bucket: &'a [u8],
    bytes_left: u64,
    content: Content,
}

impl Reader<'_> {
    fn read_under(mut self, root: &Root) -> Option<Content> {
        let bytes = self.page(root.id)?;
        let element = Page(&bytes).elements().find(|element| element.name == self.bucket)?;
        match element.bucket()? {
            Bucket::Inline(page, _) => add_leaf(self.bucket, page, &mut self.content)?,
            Bucket::Tree(top) => self.add_tree(top, None, MAX_DEPTH)?,
        }
        Some(self.content)
    }

    fn page(&mut self, id: u64) -> Option<Vec<u8>> {
        let offset = id.checked_mul(self.page_size)?;
        let mut header = [0; 16];
        self.file.read_exact_at(&mut header, offset).ok()?;
        if !Page(&header).has_id(id) {
            return None;
        }
        let length = Page(&header).span() * self.page_size;
        self.bytes_left = self.bytes_left.checked_sub(length)?;
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        self.file.read_exact_at(&mut bytes, offset).ok()?;
        Some(bytes)
    }

    /// `expected_first` is the name with which the page starts according to its parent.
    fn add_tree(&mut self, id: u64, expected_first: Option<&[u8]>, depth: u8) -> Option<()> {
        let bytes = self.page(id)?;
        let page = Page(&bytes);
        let first_element = page.elements().next().map(|element| element.name);
        let first_child = page.children().next().map(|(name, _)| name);
        if expected_first.is_some() && first_element.or(first_child) != expected_first {
            return None;
        }
        if page.is_leaf() {
            return add_leaf(self.bucket, page, &mut self.content);
        }
        if first_child.is_none() || page.children().count() != page.count() {
            return None;
        }
        for (name, child) in page.children() {
            self.add_tree(child, Some(name), depth.checked_sub(1)?)?;
        }
        Some(())
    }
}

/// Returns `None` for a page that is damaged, or is of another bucket.
fn add_leaf(bucket: &[u8], page: Page<'_>, content: &mut Content) -> Option<()> {
    let before = content.len();
    for Element { name, value, is_bucket, .. } in page.elements() {
        let is_record = name.first() == Some(&0) && Name::parse(name).is_some();
        // Zeros read as an element with an empty name, which bbolt does not allow.
        if is_bucket || is_record || name.is_empty() || !is_valid_entry(bucket, name, value) {
            return None;
        }
        content.insert(name.to_owned(), value.to_owned());
    }
    (page.is_leaf() && content.len() - before == page.count()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_whose_element_is_zeroed_is_damaged() {
        let page = [&[0; 8][..], &[2, 0, 1, 0], &[0; 52]].concat();
        assert_eq!(add_leaf(b"auth", Page(&page), &mut Content::new()), None);
    }
}
