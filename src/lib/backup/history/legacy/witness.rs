//! The recorders of releases up to 0.4.0 sometimes resumed without comparing etcd with the store, and
//! their segments have no tails for a reader to compare. So a chain across such a joint must lead to the
//! next snapshot.

use std::path::Path;
use std::time::Duration;

use crate::encryption::note_of;
use crate::error::Error;
use crate::history::catalog::Catalog;
use crate::history::chain::{Chain, Witness};
use crate::history::fold::FoldError;
use crate::history::segment::Reader;
use crate::history::tag::tag_of;
use crate::history::timeline::reached;
use crate::space::DiskReserve;
use crate::store::Store;

/// A snapshot that a restarted recorder has asked for is expected within this time.
const SNAPSHOT_AFTER_RESTART: Duration = Duration::from_secs(300);

impl Catalog {
    /// The first snapshot after the last point at which a recorder has resumed within a chain.
    pub(in crate::history) fn witness_of(&self, chain: &Chain) -> Option<Witness> {
        let base = &chain.snapshot;
        let tag = tag_of(&base.manifest);
        let resumptions = self.resumptions(&tag, base.manifest.revision..chain.revision);
        let joint = resumptions.last()?.after;
        let mut later = self.backups_of(&tag).skip_while(|backup| backup.name != base.name).skip(1);
        let snapshot = later.find(|backup| backup.manifest.revision >= joint)?.clone();
        Some(Witness {
            chain: self.chain(base, snapshot.manifest.revision)?,
            snapshot,
            resumptions,
        })
    }
}

impl Witness {
    /// Fails if the snapshot contradicts the chain.
    pub(in crate::history) async fn confirm(
        &self,
        store: &Store,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<(), FoldError> {
        match self.compare(store, out, space).await {
            // A damaged witness says nothing about the chain. Damage to the chain's own files is
            // found when they are staged and folded.
            Err(FoldError::Other(Error::Damaged(_))) => Ok(()),
            result => result,
        }
    }

    /// Compares the chain with the snapshot, unless each of its joints has a tail for the fold to check.
    async fn compare(
        &self,
        store: &Store,
        out: &Path,
        space: &DiskReserve,
    ) -> Result<(), FoldError> {
        for segment in &self.resumptions {
            let plain = segment.decrypt(store.get(&segment.name()).await?, &store.keys)?;
            let has_tail = !Reader::open(segment, &plain)?.follows.digests.is_empty();
            if !has_tail {
                return self.chain.compare_with(&self.snapshot, store, out, space).await;
            }
        }
        Ok(())
    }
}

impl Chain {
    /// The chain for a node that downloads only one snapshot, and so cannot ask a witness. Up to 0.4.0,
    /// an encrypted recorder resumed without a comparison, and then took a snapshot. A chain across such
    /// a joint starts at that snapshot instead, which has the earlier revisions unless it was compacted.
    ///
    /// # Errors
    /// When a segment cannot be read.
    pub async fn for_bundle(mut self, store: &Store) -> Result<Self, Error> {
        let Some(witness) = self.witness.take() else { return Ok(self) };
        let taken = reached(&witness.snapshot);
        for resumed in witness.resumptions.iter().rev() {
            let is_restart =
                resumed.is_encrypted && taken.since(resumed.from) <= SNAPSHOT_AFTER_RESTART;
            if is_restart && note_of(&store.get(&resumed.name()).await?).is_empty() {
                self.segments.retain(|segment| segment.after >= resumed.after);
                return Ok(Self { snapshot: witness.snapshot.clone(), ..self });
            }
        }
        Ok(self)
    }
}
