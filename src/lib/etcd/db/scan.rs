//! Reads all revisions of a database, even while etcd writes to it.
//!
//! etcd commits ten times a second, and may reuse a transaction's pages after the next commit. So
//! the revisions are read in short runs, each of which is repeated if a commit fell into it. A
//! record never changes, so the next run can continue in a newer transaction.

use std::ops::ControlFlow;

use super::format::{
    BUCKET, KEY_BUCKET, MAX_DEPTH, NO_FREE_LIST, REVISION_LEN, branch_element, bytes_at, u32_at,
    u64_at,
};
use super::key_value::{Field, bytes_of};
use super::page::Page;
use super::tree::{Choice, Node, Order, Visitor};
use super::{Db, DbError};

/// The most bytes of one run, which take about a millisecond if they are cached.
const RUN_BYTES: usize = 1 << 20;
/// How often in a row a commit may interrupt a run.
const ATTEMPTS: u32 = 500;

/// One revision of one key.
pub(crate) struct Record {
    pub(crate) revision: i64,
    pub(crate) key: Vec<u8>,
    /// The size of the record, with its key, value and metadata.
    pub(crate) bytes: u64,
    pub(crate) is_deletion: bool,
}

/// The size of a database.
pub(crate) struct Totals {
    /// What etcd reports as `dbSize`.
    pub(crate) size: u64,
    /// What it reports as `dbSizeInUse`.
    pub(crate) in_use: u64,
}

/// The records that are read between two commits.
struct Run {
    records: Vec<Record>,
    /// The name of the oldest record so far.
    oldest: Option<Vec<u8>>,
    /// The size of the pages that have been read to their end.
    in_use: u64,
    /// The bytes that may still be read.
    budget: usize,
    /// The pages that may still be visited. A damaged tree can have cycles.
    visits: u64,
}

impl Run {
    fn has_read(&self, name: &[u8]) -> bool {
        self.oldest.as_deref().is_some_and(|oldest| name >= oldest)
    }

    /// Fails if the run has visited more pages, or deeper ones, than an intact tree has.
    fn count_visit(&mut self, node: Node<'_>) -> Result<(), DbError> {
        if self.visits == 0 || node.depth == MAX_DEPTH {
            return Err(node.damaged());
        }
        self.visits -= 1;
        Ok(())
    }

    fn count_in_use(&mut self, node: Node<'_>) {
        // An inline bucket has the ID 0, and is a part of its parent's page.
        if node.id() != 0 {
            self.in_use += node.bytes.len() as u64;
        }
    }
}

/// A run has read its share of bytes, and older records are left for the next run.
struct BudgetSpent;

/// Collects the records that are older than the run's oldest.
impl Visitor for Run {
    type Stop = BudgetSpent;

    fn order(&self) -> Order {
        Order::Descending
    }

    fn enter_branch(&mut self, branch: Node<'_>) -> Result<(), DbError> {
        self.count_visit(branch)
    }

    fn choose_child(&self, first_name: Option<&[u8]>) -> Choice<BudgetSpent> {
        match first_name {
            None => Choice::RejectBranch,
            Some(name) if self.has_read(name) => Choice::Skip,
            Some(_) if self.budget == 0 => Choice::Stop(BudgetSpent),
            Some(_) => Choice::Read,
        }
    }

    fn leave_branch(&mut self, branch: Node<'_>) {
        self.count_in_use(branch);
    }

    fn leaf(&mut self, leaf: Node<'_>) -> Result<Option<BudgetSpent>, DbError> {
        self.count_visit(leaf)?;
        let records_before = self.records.len();
        let mut newer_name: Option<&[u8]> = None;
        for offset in leaf.offsets(self.order())? {
            let (name, value) = leaf.record_at(offset)?;
            // A name out of order would make the older records seem to have been read.
            let is_in_order = newer_name.is_none_or(|newer| name < newer);
            if !is_in_order || name.get(8) != Some(&b'_') {
                return Err(leaf.damaged());
            }
            newer_name = Some(name);
            if !self.has_read(name) {
                self.records.push(record(name, value).ok_or_else(|| leaf.damaged())?);
                self.oldest = Some(name.to_owned());
            }
        }
        if self.records.len() > records_before {
            self.budget = self.budget.saturating_sub(leaf.bytes.len());
        }
        self.count_in_use(leaf);
        Ok(None)
    }
}

impl Db {
    /// Visits the revisions that exist at the start, newest first, until `visit` breaks.
    pub(crate) fn scan(
        &mut self,
        mut visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Totals, DbError> {
        let mut in_use = self.retry(|db, _| db.other_pages())?;
        let size = self.meta.end * self.meta.page_size;
        let mut oldest = None;
        loop {
            let (run, is_complete) = self.retry(|db, failures| {
                let budget = (RUN_BYTES >> failures.min(20)).max(1);
                let visits = db.meta.end;
                let mut run =
                    Run { records: Vec::new(), oldest: oldest.clone(), in_use: 0, budget, visits };
                let is_complete = match db.revisions()? {
                    Some(root) => db.walk(Node::root(&root), &mut run)?.is_none(),
                    None => true,
                };
                Ok((run, is_complete))
            })?;
            let flow = run.records.into_iter().try_for_each(&mut visit);
            in_use += run.in_use;
            oldest = run.oldest;
            if is_complete || flow.is_break() {
                return Ok(Totals { size, in_use: in_use.min(size) });
            }
        }
    }

    /// The revision up to which the history has been compacted, or 0.
    pub(crate) fn compact_revision(&mut self) -> Result<i64, DbError> {
        let name = self.retry(|db, _| db.value(b"meta", b"finishedCompactRev"))?;
        Ok(name.and_then(|name| bytes_at(&name, 0)).map_or(0, i64::from_be_bytes))
    }

    /// Repeats `read` until no commit interrupts it. `read` gets the number of failed attempts.
    pub(super) fn retry<T>(
        &mut self,
        read: impl Fn(&Self, u32) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        (0..ATTEMPTS)
            .find_map(|failures| self.read_once(|db| read(db, failures)).transpose())
            .unwrap_or(Err(DbError::Busy))
    }

    /// The size of the pages in use that hold no revisions.
    ///
    /// This is no [`Visitor`]: it follows leaves into the trees of their buckets, in any order and
    /// to any depth. The size of the file ends a cycle.
    fn other_pages(&self) -> Result<u64, DbError> {
        let mut pending = vec![self.meta.root];
        let mut bytes = 2 * self.meta.page_size;
        // etcd usually stores no free list, and rebuilds it at each start.
        if self.meta.free_list != NO_FREE_LIST {
            bytes += self.page(self.meta.free_list)?.len() as u64;
        }
        while let Some(id) = pending.pop() {
            let page = self.page(id)?;
            bytes += page.len() as u64;
            if bytes / self.meta.page_size > self.meta.end {
                return Err(DbError::Damaged(id));
            }
            add_linked_pages(Node::root(&page), &mut pending)?;
        }
        Ok(bytes)
    }
}

/// Adds the children of a branch, or the roots of a leaf's buckets other than `key`. Plain records
/// are not decoded, so their damage does not fail a scan.
fn add_linked_pages(node: Node<'_>, pending: &mut Vec<u64>) -> Result<(), DbError> {
    let page = Page(node.bytes);
    if !page.is_branch() && !page.is_leaf() {
        return Err(node.damaged());
    }
    for offset in node.offsets(Order::Ascending)? {
        if page.is_branch() {
            let (_, child) = branch_element(node.bytes, offset).ok_or_else(|| node.damaged())?;
            pending.push(child);
        } else if u32_at(node.bytes, offset) == Some(BUCKET) {
            let (name, bucket) = node.record_at(offset)?;
            let root = u64_at(bucket, 0).ok_or_else(|| node.damaged())?;
            pending.extend((root != 0 && name != KEY_BUCKET).then_some(root));
        }
    }
    Ok(())
}

fn record(name: &[u8], value: &[u8]) -> Option<Record> {
    Some(Record {
        revision: i64::from_be_bytes(bytes_at(name, 0).filter(|_| name.len() >= REVISION_LEN)?),
        key: bytes_of(value, Field::Key).to_owned(),
        bytes: value.len() as u64,
        is_deletion: name.len() > REVISION_LEN,
    })
}
