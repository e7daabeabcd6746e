//! Releases up to 0.4.0 stored no tails. But each write implies its key's previous version, and that
//! must be the one which the earlier segments have.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use etcd_operator_etcd::overlap::Overlap;

use crate::history::segment::Entry;
use crate::history::tail::key_and_version;

/// The last version of each key, by the key's hash, in consecutive segments without a tail.
#[derive(Default)]
pub(in crate::history) struct Versions {
    last: HashMap<u64, i64>,
    hasher: RandomState,
}

impl Versions {
    pub(in crate::history) fn clear(&mut self) {
        self.last.clear();
    }

    /// Notes in `overlap` whether each write of the entry follows its key's last version.
    pub(in crate::history) fn note(&mut self, entry: &Entry, overlap: &mut Overlap) {
        for event in &entry.events {
            let (key, version) = key_and_version(event);
            let previous = self.last.insert(self.hasher.hash_one(key), version);
            if let Some(previous) = previous.filter(|_| version > 0) {
                overlap.compare(entry.revision, &previous, &(version - 1));
            }
        }
    }
}
