//! Up to release 0.5.0, only a continuous backup began a new history after a restore by hand. So the
//! revisions of the other backups order nothing.

use std::collections::BTreeSet;

use crate::history::catalog::Catalog;
use crate::history::tag::tag_of;
use crate::manifest::{ClusterLineage, Manifest};

impl Catalog {
    /// The lineages in which a restore by hand is known to begin a new history.
    pub(in crate::history) fn lineages_in_order(&self) -> BTreeSet<ClusterLineage> {
        let notices_restores = |manifest: &&Manifest| {
            manifest.history > 0
                || manifest.descent.is_some()
                || self.segments_of(&tag_of(manifest)).next().is_some()
        };
        self.manifests().filter(notices_restores).map(Manifest::cluster_lineage).collect()
    }
}
