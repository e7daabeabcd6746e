//! A *tail* is the digests of the last revisions up to some point. Comparing two tails shows
//! whether a segment continues the file before it, or etcd was restored in between.
//!
//! A segment's header has the tail that precedes the segment, for readers. An encrypted segment also
//! has the outline of its own end in the clear, for a restarted recorder, which cannot decrypt it.
//!
//! If two tails differ, a recorder begins a new history, which needs a new snapshot, and a restore
//! refuses to join the two files. A difference that is missed mixes the writes of two histories.

use bytes::Bytes;
use etcd_operator_etcd::client::Event;
use etcd_operator_etcd::db::{Field, KeyValue};
use etcd_operator_etcd::overlap::Overlap;
use etcd_operator_types::Sha256;
use prost::Message as _;

/// The number of revisions in a tail. One would not do: two histories may end in the same deletion.
pub(super) const TAIL_LENGTH: i64 = 16;

/// What the digest of a revision covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    /// The whole records.
    Content,
    /// The records without their values, so that the digest cannot confirm a guess of a value.
    Outline,
}

/// An event's record without the value, and without the revision, which a stored deletion lacks.
/// Stored digests cover exactly these fields.
fn outline_of(event: &Event) -> KeyValue {
    const FIELDS: [Field; 4] = [Field::Key, Field::Created, Field::Version, Field::Lease];
    KeyValue::decode_fields(&event.record, &FIELDS).unwrap_or_default()
}

/// The key of an event, and how often that key has been written. A deletion has the version 0.
pub(super) fn key_and_version(event: &Event) -> (Bytes, i64) {
    let outline = outline_of(event);
    (outline.key, outline.version)
}

/// The digest of one revision. It is the same for the events of a watch and the records of a database.
pub(super) fn digest(events: &[Event], detail: Detail) -> u32 {
    let mut hasher = Sha256::default();
    for event in events {
        hasher.update([u8::from(event.is_deletion)]);
        if event.is_deletion || detail == Detail::Outline {
            hasher.update(outline_of(event).encode_to_vec());
        } else {
            hasher.update(&event.record);
        }
    }
    hasher.finalize().first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// The digests of consecutive revisions. There may be none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tail {
    /// The revision of the last digest.
    pub(super) last: i64,
    pub(super) digests: Vec<u32>,
}

impl Tail {
    /// Appends a revision. If it is not the next one, the tail starts again with it.
    pub(super) fn push(&mut self, revision: i64, digest: u32) {
        if revision != self.last + 1 {
            self.digests.clear();
        }
        self.last = revision;
        self.digests.push(digest);
        self.digests.drain(..self.digests.len().saturating_sub(TAIL_LENGTH as usize));
    }

    /// Each revision with its digest, newest first.
    pub(super) fn revisions(&self) -> impl Iterator<Item = (i64, u32)> {
        (0..=self.last).rev().zip(self.digests.iter().rev().copied())
    }

    pub(super) fn digest_of(&self, wanted: i64) -> Option<u32> {
        self.revisions().find_map(|(revision, digest)| (revision == wanted).then_some(digest))
    }

    /// Compares the revisions that both tails have.
    pub(super) fn overlap(&self, later: &Self) -> Overlap {
        let mut overlap = Overlap::default();
        for (revision, digest) in self.revisions() {
            if let Some(other) = later.digest_of(revision) {
                overlap.compare(revision, &digest, &other);
            }
        }
        overlap
    }

    /// The digests as words, for the header of an encrypted file.
    pub(super) fn to_note(&self) -> Vec<String> {
        self.digests.iter().map(|digest| format!("{digest:08x}")).collect()
    }

    /// Reverses [`Self::to_note`]. A damaged note has no digests.
    pub(super) fn from_note(last: i64, note: &[String]) -> Self {
        let digests: Option<_> =
            note.iter().map(|word| u32::from_str_radix(word, 16).ok()).collect();
        Self { last, digests: digests.unwrap_or_default() }
    }
}

/// The last revisions that a watch has received, in both details.
#[derive(Clone, Default)]
pub(super) struct Tails {
    pub(super) content: Tail,
    pub(super) outline: Tail,
}

impl Tails {
    pub(super) fn push(&mut self, revision: i64, events: &[Event]) {
        self.content.push(revision, digest(events, Detail::Content));
        self.outline.push(revision, digest(events, Detail::Outline));
    }

    pub(super) fn in_detail(&self, detail: Detail) -> &Tail {
        match detail {
            Detail::Content => &self.content,
            Detail::Outline => &self.outline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_depends_on_the_key_and_not_on_the_value_or_its_length() {
        let of = |record: &[u8], detail| {
            digest(&[Event { is_deletion: false, record: record.into() }], detail)
        };
        let secret = b"\x0a\x01k\x2a\x07hunter2";
        let other_value = b"\x0a\x01k\x2a\x01x";
        let other_key = b"\x0a\x01l\x2a\x07hunter2";
        assert_eq!(of(secret, Detail::Outline), of(other_value, Detail::Outline));
        assert_ne!(of(secret, Detail::Outline), of(other_key, Detail::Outline));
        assert_ne!(of(secret, Detail::Content), of(other_value, Detail::Content));
    }
}
