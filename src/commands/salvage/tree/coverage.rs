//! Tells the records that a compaction has removed from those that are lost.
//!
//! Records are ordered by their *names*: revision and sub-revision. They are only appended, and
//! only a compaction removes them. So two neighbours, in a tree of any age, prove that no record
//! between them still exists. Such a range of names is *covered*.
//!
//! ```text
//! leaves:  [4 9 12]  [6 7 8]  [20 21]
//! ```
//!
//! The first leaf covers 4 to 12, so the second is stale: 6, 7 and 8 were compacted away. Unless a
//! branch has the first and the third side by side, nothing covers 13 to 19. That is a *hole*.
//!
//! The salvage drops a record that was compacted away, because it could bring back a deleted key.
//! It reports each hole, and calls the result partial.

use super::link::Trees;
use crate::record::{Name, Record, Revisions};
use crate::scan::Pages;

/// Revision 1 is that of an empty cluster, and has no record.
const FIRST_WRITE: i64 = 2;

/// The ranges of names in which all records that still exist were found.
pub(crate) struct Coverage<'a> {
    pages: &'a Pages,
    /// The first names of all ranges, in order.
    starts: Vec<Name>,
    /// The last names of all ranges, in order.
    ends: Vec<Name>,
    /// The union of the ranges, in order.
    merged: Vec<Span>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    first: Name,
    last: Name,
}

/// One end of the bucket `key`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Boundary {
    /// No record lies beyond this one.
    At(Name),
    /// Records may be lost beyond those that were found.
    Unknown,
}

impl<'a> Coverage<'a> {
    pub(super) fn of(trees: &Trees<'a>) -> Self {
        let mut spans = covered_spans(trees);
        spans.sort_unstable();
        let merged = merge(&spans);
        spans.retain(|span| span.first < span.last);
        let starts = Vec::from_iter(spans.iter().map(|span| span.first));
        let mut ends = Vec::from_iter(spans.iter().map(|span| span.last));
        ends.sort_unstable();
        Self { pages: trees.pages, starts, ends, merged }
    }

    /// Whether some covered range spans a record's name without having the record, which proves
    /// that a compaction has removed it. `copies` are all occurrences of that name in the file.
    ///
    /// This is decided by counting. Each copy that has both neighbours lies strictly inside one
    /// range, that of its own leaf. Any further range around the name must lack the record. In the
    /// module's example, two ranges lie around 7, and only `[6 7 8]` has a copy.
    pub(crate) fn was_compacted_away(&self, copies: &[Record]) -> bool {
        let Some(name) = copies.first().map(Record::name) else { return false };
        let started = self.starts.partition_point(|start| *start < name);
        let ended = self.ends.partition_point(|end| *end <= name);
        let ranges_around = started - ended;
        let ranges_with_a_copy = copies.iter().filter(|copy| copy.has_both_neighbours).count();
        ranges_around > ranges_with_a_copy
    }

    /// Whether no record of the same revision is lost after this one.
    pub(crate) fn covers_rest_of_revision(&self, name: Name) -> bool {
        let started = self.merged.partition_point(|span| span.first <= name);
        let around = started.checked_sub(1).and_then(|index| self.merged.get(index));
        let is_very_last = self.merged.last().is_some_and(|span| span.last == name);
        is_very_last || around.is_some_and(|span| name.revision < span.last.revision)
    }

    /// The revisions up to the compaction that nothing covers, in order.
    pub(crate) fn holes(&self, start: Boundary, end: Boundary, compacted: i64) -> Vec<Revisions> {
        let after_compaction = Name::first_of(compacted + 1);
        let mut holes = Vec::new();

        let lowest = self.merged.first().map_or(after_compaction, |span| span.first);
        if start == Boundary::Unknown && lowest.revision > FIRST_WRITE {
            holes.push(Revisions { first: FIRST_WRITE, last: lowest.revision - 1 });
        }
        for (span, next) in self.merged.iter().zip(self.merged.iter().skip(1)) {
            let is_before_start = matches!(start, Boundary::At(first) if next.first <= first);
            if !is_before_start {
                holes.push(self.hole_between(span.last, next.first, compacted));
            }
        }
        if let Some(span) = self.merged.last()
            && end == Boundary::Unknown
            && span.last < after_compaction
        {
            holes.push(self.hole_between(span.last, after_compaction, compacted));
        }

        holes.retain(|hole| hole.first <= compacted);
        for hole in &mut holes {
            hole.last = hole.last.min(compacted);
        }
        holes
    }

    /// The revisions that may have lost records between two names.
    fn hole_between(&self, before: Name, after: Name, compacted: i64) -> Revisions {
        // The hole includes the revision of `before` if only a branch names that record, or if
        // further records of the same revision may have followed it.
        let records = self.pages.records_at(before.revision);
        let is_lost = records.iter().all(|record| record.name() != before);
        let may_have_more = before.sub_revision > 0 || before.revision == compacted;
        let first = if is_lost || may_have_more { before.revision } else { before.revision + 1 };
        let last = if after.sub_revision > 0 { after.revision } else { after.revision - 1 };
        Revisions { first: first.min(last), last }
    }
}

/// Each leaf, and each step from the last record of a child to the first one of the next child.
fn covered_spans(trees: &Trees<'_>) -> Vec<Span> {
    let leaves = trees.pages.leaves.iter();
    let mut spans = Vec::from_iter(leaves.map(|leaf| Span { first: leaf.first, last: leaf.last }));
    for (_, node) in trees.all() {
        for (child, next) in node.children.iter().zip(node.children.iter().skip(1)) {
            if let Some(end_of_child) = trees.child(child).and_then(|node| node.last) {
                spans.push(Span { first: end_of_child, last: next.first });
            }
        }
    }
    spans
}

fn merge(ordered: &[Span]) -> Vec<Span> {
    let mut merged = Vec::<Span>::new();
    for span in ordered {
        match merged.last_mut() {
            Some(open) if span.first <= open.last => open.last = open.last.max(span.last),
            Some(_) | None => merged.push(*span),
        }
    }
    merged
}
