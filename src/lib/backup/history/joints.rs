//! Checks that a snapshot and the segments after it are of one history, which means that etcd was
//! not restored between them. Each of these files is a *piece*, and two pieces meet at a *joint*.
//!
//! The last revisions of each piece are remembered, and compared with every later piece that has
//! them too, as entries or in its header.
//!
//! For example, a snapshot ends at revision 100, and the next segment's header has the digests of
//! revisions 85 to 100 (its *tail*). If the two disagree on revision 99, etcd has used that number
//! for two different writes, and the segment must not be applied to the snapshot.
//!
//! There may be nothing to compare at a joint, for example after a compaction. The result is then
//! [`Relation::Unknown`]. A restore accepts that, and relies on the comparison that the recorder
//! made before it gave the segment its tag.

use std::collections::BTreeMap;

use etcd_operator_etcd::client::Event;
use etcd_operator_etcd::overlap::{Overlap, Relation};

use super::legacy::versions::Versions;
use super::segment::{Entry, Reader, Segment};
use super::tail::{Detail, TAIL_LENGTH, digest};
use crate::error::Error;

/// What the pieces that were read so far have in common.
#[derive(Default)]
pub(super) struct Joints {
    digests: BTreeMap<i64, u32>,
    overlap: Overlap,
    /// The highest revision of a segment.
    reached: i64,
    versions: Versions,
}

impl Joints {
    /// Notes all events that a piece has at a revision.
    pub(super) fn note(&mut self, revision: i64, events: &[Event]) {
        self.note_digest(revision, digest(events, Detail::Content));
    }

    fn note_digest(&mut self, revision: i64, digest: u32) {
        if let Some(earlier) = self.digests.insert(revision, digest) {
            self.overlap.compare(revision, &earlier, &digest);
        }
    }

    /// Notes one record that a snapshot has of an entry's revision. A compaction may have removed
    /// the others.
    pub(super) fn note_record(&mut self, entry: &Entry, record: &[u8]) {
        let is_in_entry = entry.events.iter().any(|event| event.record == record);
        // `compare` notes whether two pieces agree. Here the question is whether each has the
        // record: the snapshot does (`true`), so they agree only if the entry has it too.
        self.overlap.compare(entry.revision, &true, &is_in_entry);
    }

    /// Visits the revisions of a decrypted segment, and returns how it relates to the earlier pieces.
    pub(super) fn read<E: From<Error>>(
        &mut self,
        segment: &Segment,
        plain: &[u8],
        mut visit: impl FnMut(&mut Self, Entry) -> Result<(), E>,
    ) -> Result<Relation, E> {
        let reader = Reader::open(segment, plain)?;
        self.digests = self.digests.split_off(&(segment.after - TAIL_LENGTH));
        for (revision, digest) in reader.follows.revisions() {
            self.note_digest(revision, digest);
        }
        let has_tail = !reader.follows.digests.is_empty();
        if has_tail || segment.after > self.reached {
            self.versions.clear();
        }
        reader.visit(|entry| {
            let is_near_end = entry.revision > segment.last - TAIL_LENGTH;
            if is_near_end || self.digests.contains_key(&entry.revision) {
                self.note(entry.revision, &entry.events);
            }
            if !has_tail && entry.revision > self.reached {
                self.versions.note(&entry, &mut self.overlap);
            }
            visit(self, entry)
        })?;
        self.reached = self.reached.max(segment.last);
        Ok(self.overlap.relation(segment.after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::segment::Encoder;
    use crate::history::tail::Tail;
    use crate::history::timeline::tests::segment;

    fn put(version: u8) -> Vec<Event> {
        vec![Event { is_deletion: false, record: vec![0x0a, 1, b'k', 0x20, version] }]
    }

    /// Reads a segment in which revision 8 writes version 3, and then one with revision 9.
    fn relation(follows: &Tail, version: u8) -> Relation {
        let mut joints = Joints::default();
        let mut read = |revision, follows, events| {
            let name = segment("a", [revision - 1, revision, 0, 0]);
            let mut encoder = Encoder::new(&name, follows, None).unwrap();
            encoder.add(&Entry { revision, time: 0, events, leases: Vec::new() }).unwrap();
            joints.read::<Error>(&name, &encoder.finish().unwrap(), |_, _| Ok(())).unwrap()
        };
        let none = Tail::default();
        read(8, &none, put(3));
        read(9, follows, put(version))
    }

    #[test]
    fn a_segment_continues_only_what_its_header_names() {
        let after =
            |version| Tail { last: 8, digests: vec![digest(&put(version), Detail::Content)] };
        assert_eq!(relation(&after(3), 4), Relation::Continues);
        assert_eq!(relation(&after(2), 4), Relation::Diverged { revision: 8 });
    }

    #[test]
    fn without_a_tail_the_versions_of_the_keys_show_another_history() {
        assert_eq!(relation(&Tail::default(), 4), Relation::Continues);
        assert_eq!(relation(&Tail::default(), 2), Relation::Diverged { revision: 9 });
    }
}
