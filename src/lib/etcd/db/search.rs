//! Finds buckets and records, by passing each record of a tree to a function until that function
//! returns a result.

use super::format::{HEADER, KEY_BUCKET, u64_at};
use super::tree::{Choice, Node, Order, Visitor};
use super::{Db, DbError};

impl Db {
    /// Passes the name and the value of each record under a page to `visit`, until that returns a
    /// result.
    pub(super) fn search_tree<T>(
        &self,
        root: &[u8],
        order: Order,
        mut visit: impl FnMut(&[u8], &[u8]) -> Option<T>,
    ) -> Result<Option<T>, DbError> {
        let mut search = Search::<T> { order, visit: &mut visit };
        self.walk(Node::root(root), &mut search)
    }

    /// Visits the records of a bucket from the last to the first, until `visit` returns a result.
    /// A missing bucket counts as empty.
    pub(super) fn search<T>(
        &self,
        bucket: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> Option<T>,
    ) -> Result<Option<T>, DbError> {
        let Some(root) = self.bucket(bucket)? else { return Ok(None) };
        self.search_tree(&root, Order::Descending, visit)
    }

    /// The value of a key in a bucket.
    pub(super) fn value(&self, bucket: &[u8], wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        self.search(bucket, |name, value| (name == wanted).then(|| value.to_owned()))
    }

    /// The root page of the revisions, if their bucket exists.
    pub(super) fn revisions(&self) -> Result<Option<Vec<u8>>, DbError> {
        self.bucket(KEY_BUCKET)
    }

    /// The root page of a bucket, if the bucket exists.
    pub(super) fn bucket(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let buckets = self.page(self.meta.root)?;
        let found = self.search_tree(&buckets, Order::Descending, |name, value| {
            (name == wanted).then(|| value.to_owned())
        })?;
        let Some(bucket) = found else { return Ok(None) };
        match u64_at(&bucket, 0).ok_or(DbError::Damaged(self.meta.root))? {
            // A small bucket is stored inline in its parent, after its header.
            0 => Ok(Some(bucket.get(HEADER..).unwrap_or_default().to_owned())),
            root => self.page(root).map(Some),
        }
    }
}

/// Gets the name and the value of a record, and ends the search by returning a result.
type Visit<'a, T> = dyn FnMut(&[u8], &[u8]) -> Option<T> + 'a;

struct Search<'a, T> {
    order: Order,
    visit: &'a mut Visit<'a, T>,
}

impl<T> Visitor for Search<'_, T> {
    type Stop = T;

    fn order(&self) -> Order {
        self.order
    }

    /// Copies read in ascending order, and refuse a branch with an unreadable name. A search for a
    /// single fact reads in descending order, and does not need the names in a branch.
    fn choose_child(&self, first_name: Option<&[u8]>) -> Choice<T> {
        match self.order {
            Order::Ascending if first_name.is_none() => Choice::RejectBranch,
            Order::Ascending | Order::Descending => Choice::Read,
        }
    }

    fn leaf(&mut self, leaf: Node<'_>) -> Result<Option<T>, DbError> {
        for offset in leaf.offsets(self.order)? {
            let (name, value) = leaf.record_at(offset)?;
            if let Some(result) = (self.visit)(name, value) {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }
}
