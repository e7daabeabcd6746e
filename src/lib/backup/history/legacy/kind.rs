//! A manifest without a descent does not say whether a recorder has asked for the snapshot. Only the
//! segments show that:
//!
//! | The snapshot's family (see `tag`) has | The snapshot is pruned by |
//! |---|---|
//! | A segment that was open when the snapshot was taken | A continuous backup |
//! | No segment | A scheduled backup |
//! | Only other segments | Neither |

use std::collections::BTreeSet;

use crate::error::Error;
use crate::history::catalog::Catalog;
use crate::history::listing::{offset, visit_from};
use crate::history::tag::{family_of, tag_of};
use crate::manifest::Manifest;
use crate::store::{Backup, Store};

impl Catalog {
    /// Whether a recorder of the snapshot's backup was running when the snapshot was taken.
    pub(in crate::history) fn was_recording(&self, snapshot: &Manifest) -> bool {
        let taken = etcd_operator_types::Timestamp::from_seconds(snapshot.taken.as_second());
        self.segments_of(&tag_of(snapshot)).any(|segment| {
            // An idle etcd keeps its revision, so then only the times order the two files.
            let had_begun = segment.after < snapshot.revision
                || segment.after == snapshot.revision && segment.from <= taken;
            had_begun && snapshot.revision <= segment.last && taken <= segment.until
        })
    }
}

/// Leaves out the backups without a descent whose family has a segment.
pub(in crate::history) async fn without_doubtful<'a>(
    store: &Store,
    mut backups: Vec<&'a Backup>,
) -> Result<Vec<&'a Backup>, Error> {
    let family_in_doubt =
        |backup: &&Backup| backup.manifest.descent.is_none().then(|| family_of(&backup.manifest));
    for family in BTreeSet::from_iter(backups.iter().filter_map(family_in_doubt)) {
        let mut has_segments = false;
        visit_from(store, &family, &offset(&family, 0), |_| has_segments = true).await?;
        if has_segments {
            backups.retain(|backup| family_in_doubt(backup).as_ref() != Some(&family));
        }
    }
    Ok(backups)
}
