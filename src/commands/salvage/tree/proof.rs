//! Proves that a record from before the last compaction was its key's last record at that
//! compaction. Without this proof, a record in a stale page could bring back a deleted key.
//!
//! A file has one tree for each commit whose pages remain. A *node* is a leaf or a branch of such a
//! tree. A *root page* is a commit's list of buckets, and points at the *top* node of its tree.
//!
//! Say that `a` was put at revision 5 and deleted at 8, and a compaction at 10 has removed both:
//!
//! ```text
//! older tree:  [4 5] [lost] [11]
//! newer tree:  [lost] [6 9] [11]
//! ```
//!
//! Each bracket is a leaf with the revisions of its records. The put is found and the tombstone is
//! not. Yet nothing seems lost at 8, because the leaf `[6 9]` spans it. So pages of several trees
//! prove nothing together.
//!
//! A compaction removes a key's records in order, its tombstone last, so the tree that has the put
//! has the tombstone too. A record is therefore proven in one of two ways:
//!
//! - One tree is *unbroken* from the record: no page is lost between the record and the first
//!   revision after the compaction. Any later record of the key would then have been found.
//! - A root page from after the compaction leads to the record, so the compaction has kept it.
//!
//! The proof goes up the trees to find the unbroken nodes, adds what the root pages say, finds the
//! bucket's first record, and then passes all this down to the leaves, where records are looked up.
//!
//! A key without proof is kept, but reported as possibly deleted or changed, which makes the
//! salvage partial. A proven key is kept without a warning.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::coverage::Boundary;
use super::link::{Child, Node, NodeId, Trees};
use crate::record::Record;

/// What the trees of a file prove about the keyspace at a compaction.
pub(crate) struct Proof<'a> {
    trees: &'a Trees<'a>,
    compacted: i64,
    /// The nodes whose own subtree has lost no page from its first record to beyond the compaction,
    /// or to the end of the bucket.
    unbroken: HashSet<NodeId>,
    /// The nodes to whose right some tree goes on, without a lost page, to beyond the compaction or
    /// to the end of the bucket.
    unbroken_after: HashSet<NodeId>,
    /// The nodes under a root page from after the compaction.
    kept_by_compaction: HashSet<NodeId>,
    /// The nodes that a root page names as the top of the bucket.
    tops: HashSet<NodeId>,
    /// The nodes that may belong to the current tree even if their records precede `start`. See
    /// [`Self::find_start`].
    may_precede_start: HashSet<NodeId>,
    /// Where the bucket seems to start. See [`Self::contradicts_start`].
    pub(crate) start: Boundary,
    pub(crate) end: Boundary,
}

impl<'a> Proof<'a> {
    pub(super) fn of(trees: &'a Trees<'a>, compacted: i64) -> Self {
        let mut proof = Self {
            trees,
            compacted,
            unbroken: HashSet::new(),
            unbroken_after: HashSet::new(),
            kept_by_compaction: HashSet::new(),
            tops: HashSet::new(),
            may_precede_start: HashSet::new(),
            start: Boundary::Unknown,
            end: Boundary::Unknown,
        };
        let bottom_up = trees.bottom_up();
        for &id in &bottom_up {
            if proof.is_unbroken_by_itself(id) {
                proof.unbroken.insert(id);
            }
        }
        proof.follow_roots();
        proof.find_start();
        for &id in bottom_up.iter().rev() {
            proof.pass_on_to_children(id);
        }
        proof
    }

    /// Whether a later record of the same key, up to the compaction, would have been found.
    pub(crate) fn rules_out_lost_successor(&self, record: &Record) -> bool {
        let Some(leaf) = self.trees.leaf_at(record.offset) else { return false };
        self.unbroken.contains(&leaf)
            || self.is_whole(leaf) && self.unbroken_after.contains(&leaf)
            || self.kept_by_compaction.contains(&leaf)
    }

    /// Whether a key's last record may still be in the bucket although it precedes `start`. The
    /// caller then distrusts `start`, and drops no key because of it.
    pub(crate) fn contradicts_start(&self, record: &Record) -> bool {
        self.trees.leaf_at(record.offset).is_some_and(|leaf| self.may_precede_start.contains(&leaf))
    }

    /// Whether all records under a node are readable, wherever the compaction lies.
    fn is_whole(&self, id: NodeId) -> bool {
        self.trees.get(id).is_some_and(|node| node.is_whole)
    }

    /// Whether reading a node's records from left to right gets beyond the compaction before it
    /// meets a lost page. `unbroken` must already be known for the node's children.
    fn is_unbroken_by_itself(&self, id: NodeId) -> bool {
        let Some(node) = self.trees.get(id) else { return false };
        if node.height == 0 {
            return node.highest.revision > self.compacted;
        }
        let mut walks = node.children.iter().map(|child| self.walk_through(child));
        walks.find(|walk| *walk != Walk::GoesOn) == Some(Walk::PassesCompaction)
    }

    fn walk_through(&self, child: &Child) -> Walk {
        match child.node {
            _ if child.first.revision > self.compacted => Walk::PassesCompaction,
            Some(id) if self.unbroken.contains(&id) => Walk::PassesCompaction,
            Some(id) if self.is_whole(id) => Walk::GoesOn,
            Some(_) | None => Walk::MeetsLostPage,
        }
    }

    /// Notes the top of each root page's tree, whether that tree is from after the compaction, and
    /// whether it reaches the end of the bucket.
    ///
    /// If nothing was written after the compaction, no tree goes beyond it. A tree then counts as
    /// unbroken if it reaches the end of the bucket.
    fn follow_roots(&mut self) {
        let pages = self.trees.pages;
        // A record's *name* is its key in bbolt: its revision and sub-revision. This is the highest
        // name that any page of the file mentions, even if the record itself is lost.
        let highest = pages.highest_name();
        for root in &pages.roots {
            let Some(top) = root.top_of_keys.and_then(|page| self.trees.node_of_page(page)) else {
                continue;
            };
            self.tops.insert(top);
            let is_after_compaction = root.finished_compaction >= self.compacted;
            if is_after_compaction {
                self.kept_by_compaction.insert(top);
            }
            // The highest record that was found need not be the bucket's last. If it is of revision
            // 7 and the compaction was at 10, the pages with 8 to 10 may be lost, and an old tree
            // that ends at 7 would look complete. That is ruled out if the root page is from after
            // the compaction, if the file is a verified backup, or if the highest record reaches
            // the compaction.
            let can_trust_end =
                is_after_compaction || pages.is_backup() || highest.revision >= self.compacted;
            // `node.last` names the last record of the whole subtree, and is `None` if a page on
            // the way there is lost or damaged. `node.highest` would not do: it covers only the
            // node's own page, so in a branch it names the first record of the last child.
            if can_trust_end && self.trees.get(top).is_some_and(|node| node.last == Some(highest)) {
                self.end = Boundary::At(highest);
                self.unbroken_after.insert(top);
                if self.is_whole(top) {
                    self.unbroken.insert(top);
                }
            }
        }
    }

    /// Finds the first record of the bucket: the first of the unbroken tree that starts lowest.
    /// Records are only appended, so a record before the start of a whole tree was compacted away,
    /// and the caller drops its key. Choosing the lowest start drops the fewest keys.
    ///
    /// The danger is to mistake a subtree for a whole tree. A root page names its top only by a
    /// page ID, which cannot be checked, and a stale root page may name a page that has been
    /// reused:
    ///
    /// ```text
    ///           A             the true top, which may be lost
    ///         /   \
    ///        B     C          a stale root page points at C
    ///    [4 5]     [9 11]
    /// ```
    ///
    /// The bucket seems to start at 9, although 4 and 5 still exist. Such records lie under a node
    /// that is higher than the supposed top (A), or as high and to its left (B). Those nodes go
    /// into `may_precede_start`, and if a key's last record is under one, the caller distrusts the
    /// start.
    fn find_start(&mut self) {
        let trees = self.trees;
        let branches = trees.all().filter(|(_, node)| node.height > 0);
        let leftmost = branches.map(|(_, branch)| branch.first).min();
        // The root page may be lost, so a branch that starts before all others may be a top too.
        let may_be_top = |id: NodeId, node: &Node| {
            self.tops.contains(&id) || node.height > 0 && Some(node.first) == leftmost
        };
        let candidates =
            trees.all().filter(|(id, node)| self.unbroken.contains(id) && may_be_top(*id, node));
        let Some((_, top)) = candidates.min_by_key(|(_, node)| (node.first, Reverse(node.height)))
        else {
            return;
        };
        self.start = Boundary::At(top.first);
        // A backup has no stale root page, so its top is the true one.
        if trees.pages.is_backup() {
            return;
        }
        for (id, node) in trees.all() {
            let may_be_left_sibling = node.height == top.height && node.highest < top.first;
            if node.height > top.height || may_be_left_sibling {
                self.may_precede_start.insert(id);
            }
        }
    }

    /// Passes what is known of a node down to its children. Call it on all of the node's parents
    /// first.
    fn pass_on_to_children(&mut self, id: NodeId) {
        let children = self.trees.children(id);
        for inherited in [&mut self.kept_by_compaction, &mut self.may_precede_start] {
            if inherited.contains(&id) {
                inherited.extend(children.iter().filter_map(|child| child.node));
            }
        }
        // Go from right to left, and track whether the tree is unbroken to the right of each child.
        let mut is_rest_unbroken = self.unbroken_after.contains(&id);
        for child in children.iter().rev() {
            if is_rest_unbroken {
                self.unbroken_after.extend(child.node);
            }
            match self.walk_through(child) {
                Walk::PassesCompaction => is_rest_unbroken = true,
                Walk::MeetsLostPage => is_rest_unbroken = false,
                Walk::GoesOn => {}
            }
        }
    }
}

/// What happens first when the records under a child are read from left to right.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Walk {
    PassesCompaction,
    MeetsLostPage,
    /// Neither happens, so the next child decides.
    GoesOn,
}
