//! Finds the damage on which etcd or etcdutl would fail, or serve only a part of the keys.
//!
//! Only meta pages have a checksum, and a page that was not written keeps an older, valid content.
//! So the tree is checked against itself and against the free list, each entry against the form that
//! etcd expects, and the records against the rule that every revision after the last compaction has
//! one.

use std::collections::HashSet;
use std::convert::Infallible;
use std::ops::ControlFlow;

use super::format::{FREE_LIST, HEADER, NO_FREE_LIST, bytes_at, u16_at, u64_at};
use super::page::{Bucket, Element, Page};
use super::schema::is_valid_entry;
use super::tree::{Node, Order, Visitor};
use super::{Db, DbError};

const META_PAGES: [u64; 2] = [0, 1];

/// Returns whether an element is valid.
type Visit<'a> = dyn FnMut(Element<'_>) -> bool + 'a;

/// The check of one bucket's tree.
struct TreeCheck<'a> {
    /// The pages of all buckets so far, with their overflow.
    in_use: &'a mut HashSet<u64>,
    previous_name: Vec<u8>,
    visit: &'a mut Visit<'a>,
}

impl Db {
    /// Reads the whole database, which must not be written to meanwhile. It cannot notice damage
    /// inside the value of a key.
    ///
    /// # Errors
    /// When a page is damaged, or a bucket or a revision is missing.
    pub fn verify(&mut self) -> Result<(), DbError> {
        self.verified_pages().map(drop)
    }

    /// Does what [`Self::verify`] does, and returns the IDs of the pages in use.
    ///
    /// # Errors
    /// Those of [`Self::verify`].
    pub fn verified_pages(&mut self) -> Result<HashSet<u64>, DbError> {
        let mut in_use = HashSet::from(META_PAGES);
        let mut buckets = Vec::new();
        let collect = &mut |element: Element<'_>| {
            buckets.push((element.name.to_owned(), element.value.to_owned()));
            element.is_bucket
        };
        self.verify_tree(self.meta.root, &mut TreeCheck::new(&mut in_use, collect))?;
        for (name, value) in &buckets {
            self.verify_bucket(Element { name, value, offset: 0, is_bucket: true }, &mut in_use)?;
        }
        self.verify_free_list(&in_use)?;
        for required in ["key", "meta"] {
            if buckets.iter().all(|(name, _)| name != required.as_bytes()) {
                return Err(DbError::MissingBucket(required));
            }
        }
        self.verify_revisions()?;
        Ok(in_use)
    }

    /// Reads the revisions since the last compaction. etcd may be running.
    ///
    /// # Errors
    /// When one of them is missing, or a page is damaged.
    pub fn verify_revisions(&mut self) -> Result<(), DbError> {
        let compacted_before = self.scheduled_compaction()?;
        let mut lowest = None;
        self.scan(|record| match lowest {
            Some(lowest) if record.revision < lowest - 1 || lowest <= compacted_before => {
                ControlFlow::Break(())
            }
            _ => {
                lowest = Some(record.revision);
                ControlFlow::Continue(())
            }
        })?;
        // A compaction may have started meanwhile. Revision 1 has no record.
        let compacted = self.scheduled_compaction()?.max(1);
        match lowest.map(|lowest| lowest.saturating_sub(1)) {
            Some(revision) if revision > compacted => Err(DbError::MissingRevision { revision }),
            Some(_) | None => Ok(()),
        }
    }

    fn scheduled_compaction(&mut self) -> Result<i64, DbError> {
        let name = self.retry(|db, _| db.value(b"meta", b"scheduledCompactRev"))?;
        let scheduled = name.and_then(|name| bytes_at(&name, 0)).map_or(0, i64::from_be_bytes);
        Ok(scheduled.max(self.compact_revision()?))
    }

    fn verify_bucket(&self, bucket: Element<'_>, in_use: &mut HashSet<u64>) -> Result<(), DbError> {
        let is_valid = &mut |entry: Element<'_>| {
            !entry.is_bucket && is_valid_entry(bucket.name, entry.name, entry.value)
        };
        let check = &mut TreeCheck::new(in_use, is_valid);
        match bucket.bucket() {
            Some(Bucket::Tree(top)) => self.verify_tree(top, check),
            // An inline page has the ID 0. bbolt would free the page that any other ID names.
            Some(Bucket::Inline(page, _)) if page.has_id(0) && check.accepts_leaf(page, None) => {
                Ok(())
            }
            Some(Bucket::Inline(..)) | None => Err(DbError::Damaged(self.meta.root)),
        }
    }

    fn verify_tree(&self, root: u64, check: &mut TreeCheck<'_>) -> Result<(), DbError> {
        let bytes = self.page(root)?;
        self.walk(Node::root(&bytes), check)?;
        Ok(())
    }

    /// bbolt trusts a stored list, and overwrites the pages that it names. A free page that the list
    /// lacks only wastes space.
    fn verify_free_list(&self, in_use: &HashSet<u64>) -> Result<(), DbError> {
        let id = self.meta.free_list;
        if id == NO_FREE_LIST {
            return Ok(());
        }
        let bytes = self.page(id)?;
        let free = free_pages(&bytes).ok_or(DbError::Damaged(id))?;
        let own = id..id + Page(&bytes).span();
        let mut listed = HashSet::new();
        for page in own.chain(free) {
            if page >= self.meta.end || in_use.contains(&page) || !listed.insert(page) {
                return Err(DbError::Damaged(id));
            }
        }
        Ok(())
    }
}

/// The IDs in a free list, or `None` if the page is not a whole one.
fn free_pages(page: &[u8]) -> Option<Vec<u64>> {
    if u16_at(page, 8)? != FREE_LIST {
        return None;
    }
    // A count that does not fit into the header precedes the IDs.
    let (start, count) = match u16_at(page, 10)? {
        u16::MAX => (HEADER + 8, usize::try_from(u64_at(page, HEADER)?).ok()?),
        count => (HEADER, usize::from(count)),
    };
    (0..count).map(|number| u64_at(page, start + number * 8)).collect()
}

impl<'a> TreeCheck<'a> {
    fn new(in_use: &'a mut HashSet<u64>, visit: &'a mut Visit<'a>) -> Self {
        Self { in_use, previous_name: Vec::new(), visit }
    }

    /// Marks a page and its overflow as in use. Fails if one of them already is.
    fn claim(&mut self, node: Node<'_>) -> Result<(), DbError> {
        let id = node.id();
        let is_used_once = (id..id + Page(node.bytes).span()).all(|part| self.in_use.insert(part));
        if is_used_once { Ok(()) } else { Err(node.damaged()) }
    }

    /// Visits the elements of a leaf. Returns whether all are valid and in order.
    fn accepts_leaf(&mut self, page: Page<'_>, first: Option<&[u8]>) -> bool {
        let own_first = page.elements().next().map(|element| element.name);
        let starts_right = first.is_none() || own_first == first;
        let valid = page.elements().take_while(|element| {
            let follows = *element.name > *self.previous_name;
            element.name.clone_into(&mut self.previous_name);
            follows && (self.visit)(*element)
        });
        page.is_leaf() && starts_right && valid.count() == page.count()
    }
}

impl Visitor for TreeCheck<'_> {
    type Stop = Infallible;

    fn order(&self) -> Order {
        Order::Ascending
    }

    fn enter_branch(&mut self, branch: Node<'_>) -> Result<(), DbError> {
        self.claim(branch)?;
        let page = Page(branch.bytes);
        let (own_first, _) = page.children().next().ok_or_else(|| branch.damaged())?;
        let starts_right = branch.first_name.is_none_or(|expected| expected == own_first);
        let is_whole = page.children().count() == page.count();
        if starts_right && is_whole { Ok(()) } else { Err(branch.damaged()) }
    }

    fn leaf(&mut self, leaf: Node<'_>) -> Result<Option<Infallible>, DbError> {
        self.claim(leaf)?;
        let is_valid = self.accepts_leaf(Page(leaf.bytes), leaf.first_name);
        if is_valid { Ok(None) } else { Err(leaf.damaged()) }
    }
}
