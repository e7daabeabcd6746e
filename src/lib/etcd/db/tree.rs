//! Reads pages, and walks the tree of a bucket depth first, from its root page to its leaves.
//!
//! The walk follows the branches and limits the depth. A [`Visitor`] decides which children are
//! read, what happens to a leaf, and what else counts as damage. For a root with two leaves, the
//! calls are `enter_branch`, `choose_child`, `leaf`, `choose_child`, `leaf` and `leave_branch`.
//!
//! Only the pages on the path from the root are in memory. Elements are decoded one at a time, so a
//! walk that stops early can succeed in a file that is damaged elsewhere.

use std::io;
use std::os::unix::fs::FileExt as _;

use super::format::{
    BRANCH, HEADER, LEAF, MAX_DEPTH, branch_element, leaf_element, u16_at, u32_at, u64_at,
};
use super::page::Page;
use super::{Db, DbError};

/// The order of the names in a walk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    /// The newest revision comes first.
    Descending,
}

/// What a reader does with the pages of a tree. An error ends the walk.
pub(super) trait Visitor {
    /// The result with which the visitor stops a walk early.
    type Stop;

    /// The order in which the children of a branch are visited.
    fn order(&self) -> Order;

    /// Sees a branch before its children.
    fn enter_branch(&mut self, _branch: Node<'_>) -> Result<(), DbError> {
        Ok(())
    }

    /// Decides on a child before its page is read. `first_name` is the first name under the child,
    /// or `None` if the branch's copy of that name is unreadable.
    fn choose_child(&self, _first_name: Option<&[u8]>) -> Choice<Self::Stop> {
        Choice::Read
    }

    /// Sees a branch after its last child, unless the walk has stopped.
    fn leave_branch(&mut self, _branch: Node<'_>) {}

    /// Sees a page that is not a branch. In a damaged file, the page may not be a leaf either.
    fn leaf(&mut self, leaf: Node<'_>) -> Result<Option<Self::Stop>, DbError>;
}

/// What a walk does with a child of a branch.
pub(super) enum Choice<T> {
    Read,
    Skip,
    Stop(T),
    /// The walk fails, and names the branch as damaged.
    RejectBranch,
}

/// A page, and its place in the tree.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) bytes: &'a [u8],
    /// The name with which the page starts according to its parent. A root has none.
    pub(super) first_name: Option<&'a [u8]>,
    /// The number of pages above this one.
    pub(super) depth: u32,
}

impl<'a> Node<'a> {
    pub(super) fn root(bytes: &'a [u8]) -> Self {
        Self { bytes, first_name: None, depth: 0 }
    }

    /// The ID in the page's header. The page of an inline bucket has the ID 0.
    pub(super) fn id(self) -> u64 {
        u64_at(self.bytes, 0).unwrap_or_default()
    }

    /// The error that names this page.
    pub(super) fn damaged(self) -> DbError {
        DbError::Damaged(self.id())
    }

    /// The offsets of the page's elements.
    pub(super) fn offsets(self, order: Order) -> Result<impl Iterator<Item = usize>, DbError> {
        let count = usize::from(u16_at(self.bytes, 10).ok_or_else(|| self.damaged())?);
        Ok((0..count).map(move |step| {
            let index = match order {
                Order::Ascending => step,
                Order::Descending => count - 1 - step,
            };
            HEADER + index * 16
        }))
    }

    /// The name and the value of the record whose element is at this offset. Fails if the page is
    /// not a leaf, or the record reaches beyond the page.
    pub(super) fn record_at(self, offset: usize) -> Result<(&'a [u8], &'a [u8]), DbError> {
        if !Page(self.bytes).is_leaf() {
            return Err(self.damaged());
        }
        leaf_element(self.bytes, offset).ok_or_else(|| self.damaged())
    }
}

impl Db {
    /// Visits a page and the pages under it. Returns `None` if the visitor has not stopped the walk.
    pub(super) fn walk<V: Visitor>(
        &self,
        node: Node<'_>,
        visitor: &mut V,
    ) -> Result<Option<V::Stop>, DbError> {
        if !Page(node.bytes).is_branch() {
            return visitor.leaf(node);
        }
        visitor.enter_branch(node)?;
        for offset in node.offsets(visitor.order())? {
            let child_id = u64_at(node.bytes, offset + 8).ok_or_else(|| node.damaged())?;
            let first_name = branch_element(node.bytes, offset).map(|(name, _)| name);
            match visitor.choose_child(first_name) {
                Choice::Read => {}
                Choice::Skip => continue,
                Choice::Stop(result) => return Ok(Some(result)),
                Choice::RejectBranch => return Err(node.damaged()),
            }
            // A damaged tree can have a cycle.
            if node.depth == MAX_DEPTH {
                return Err(node.damaged());
            }
            let bytes = self.page(child_id)?;
            let child = Node { bytes: &bytes, first_name, depth: node.depth + 1 };
            if let Some(result) = self.walk(child, visitor)? {
                return Ok(Some(result));
            }
        }
        visitor.leave_branch(node);
        Ok(None)
    }

    /// Reads a page together with its overflow pages.
    pub(super) fn page(&self, id: u64) -> Result<Vec<u8>, DbError> {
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
