//! Links the leaves and branches of a file to trees.
//!
//! A branch names each child by a page ID, and that page may have been reused since, or never been
//! written. The page's header is valid either way. So a link counts only if the page starts with
//! the record's name (revision and sub-revision) that the branch expects, is one level lower, and
//! ends before the next child starts.
//!
//! For example, a branch says "page 8 starts at revision 40". If page 8 starts at 95, the child is
//! lost. The branch still shows that a record of revision 40 existed.
//!
//! `coverage` and `proof` conclude from the links what is lost. A false link can hide a loss, so
//! that a salvage with missing or deleted keys is called complete. A missed link can make it
//! partial.

use crate::record::Name;
use crate::scan::{Pages, Pointer};

/// No real tree of bbolt is this high. Stale pages can point at each other in a cycle, whose
/// heights would grow without this limit.
const MAX_HEIGHT: u8 = 12;

/// The place of a node in [`Trees`].
pub(super) type NodeId = usize;

/// All versions of the bucket `key` in a file. They share nodes.
pub(super) struct Trees<'a> {
    pub(super) pages: &'a Pages,
    /// The leaves and then the branches, each in the order of [`Pages`].
    nodes: Vec<Node>,
}

/// A leaf or a branch.
pub(super) struct Node {
    /// The name of the first record under it.
    pub(super) first: Name,
    /// The name of the last record under it, unless a page on the way there is lost or damaged.
    pub(super) last: Option<Name>,
    /// The highest name in the page itself.
    pub(super) highest: Name,
    /// A leaf has the height 0.
    pub(super) height: u8,
    pub(super) children: Vec<Child>,
    /// Whether all records under it are readable.
    pub(super) is_whole: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Child {
    /// The name of the first record under it, according to its parent.
    pub(super) first: Name,
    /// It is `None` if the page is lost.
    pub(super) node: Option<NodeId>,
}

impl<'a> Trees<'a> {
    pub(super) fn link(pages: &'a Pages) -> Self {
        let mut trees = Self { pages, nodes: unlinked_nodes(pages) };
        trees.link_by_first_name();
        trees.compute_heights();
        for id in trees.bottom_up() {
            trees.unlink_misplaced_children(id);
        }
        trees
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    pub(super) fn child(&self, child: &Child) -> Option<&Node> {
        self.get(child.node?)
    }

    pub(super) fn children(&self, id: NodeId) -> &[Child] {
        self.get(id).map_or(&[], |node| &node.children)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().enumerate()
    }

    /// All nodes, with children before their parents.
    pub(super) fn bottom_up(&self) -> Vec<NodeId> {
        let mut order = Vec::from_iter(0..self.nodes.len());
        order.sort_by_key(|id| self.get(*id).map(|node| node.height));
        order
    }

    pub(super) fn node_of_page(&self, page: u64) -> Option<NodeId> {
        let Pages { leaves, branches, .. } = self.pages;
        if let Ok(leaf) = leaves.binary_search_by_key(&page, |leaf| leaf.id) {
            return Some(leaf);
        }
        let branch = branches.binary_search_by_key(&page, |branch| branch.id).ok()?;
        Some(leaves.len() + branch)
    }

    /// The leaf that has the record at this offset of the file, perhaps in its overflow.
    pub(super) fn leaf_at(&self, offset: u64) -> Option<NodeId> {
        let page = offset / self.pages.page_size;
        self.pages.leaves.partition_point(|leaf| leaf.id <= page).checked_sub(1)
    }

    fn link_by_first_name(&mut self) {
        for (id, branch) in (self.pages.leaves.len()..).zip(&self.pages.branches) {
            let children = branch.children.iter().map(|pointer| self.follow(pointer)).collect();
            if let Some(node) = self.nodes.get_mut(id) {
                node.children = children;
            }
        }
    }

    fn follow(&self, pointer: &Pointer) -> Child {
        let first = pointer.first;
        let starts_right = |id: &NodeId| self.get(*id).is_some_and(|node| node.first == first);
        Child { first, node: self.node_of_page(pointer.page).filter(starts_right) }
    }

    /// Computes the heights, which pages do not store. Each round settles one more level.
    fn compute_heights(&mut self) {
        for _ in 1..MAX_HEIGHT {
            for id in self.pages.leaves.len()..self.nodes.len() {
                let children = self.children(id).iter().filter_map(|child| self.child(child));
                let below = children.map(|child| child.height).max().unwrap_or(0);
                if let Some(node) = self.nodes.get_mut(id) {
                    node.height = MAX_HEIGHT.min(below + 1);
                }
            }
        }
    }

    /// Unlinks the children of a branch that have the wrong height or overlap the next child, and
    /// then computes the branch's `last` and `is_whole`. Call it on the children first.
    fn unlink_misplaced_children(&mut self, id: NodeId) {
        let Some(branch) = self.get(id).filter(|node| node.height > 0) else { return };
        let mut children = branch.children.clone();
        for (number, child) in children.iter_mut().enumerate() {
            let Some(node) = self.child(child) else { continue };
            let end = node.last.unwrap_or(node.highest);
            let overlaps = branch.children.get(number + 1).is_some_and(|next| next.first <= end);
            if overlaps || node.height + 1 != branch.height {
                child.node = None;
            }
        }
        let last = children.last().and_then(|child| self.child(child)?.last);
        let is_whole =
            children.iter().all(|child| self.child(child).is_some_and(|node| node.is_whole));
        if let Some(branch) = self.nodes.get_mut(id) {
            *branch = Node { last, children, is_whole, ..*branch };
        }
    }
}

fn unlinked_nodes(pages: &Pages) -> Vec<Node> {
    let leaves = pages.leaves.iter().map(|leaf| Node {
        first: leaf.first,
        last: leaf.is_whole.then_some(leaf.last),
        highest: leaf.last,
        height: 0,
        children: Vec::new(),
        is_whole: leaf.is_whole,
    });
    let branches = pages.branches.iter().filter_map(|branch| {
        Some(Node {
            first: branch.children.first()?.first,
            last: None,
            highest: branch.children.last()?.first,
            height: 1,
            children: Vec::new(),
            is_whole: false,
        })
    });
    leaves.chain(branches).collect()
}
