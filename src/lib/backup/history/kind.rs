//! Tells the snapshots of a continuous backup from the scheduled backups of the same name.
//!
//! An EtcdBackup can be deleted, and be created again as the other kind. Each kind's retention must
//! then leave the other kind's snapshots alone. A manifest says whether a recorder has asked for the
//! snapshot. See `legacy::kind` for those that do not.

use std::collections::BTreeSet;

use super::catalog::Catalog;
use super::legacy::kind::without_doubtful;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::{Backup, Store};

impl Catalog {
    /// The data objects of the snapshots that a continuous backup is shown to have taken.
    pub(super) fn recorded_objects<'a>(
        &self,
        snapshots: impl Iterator<Item = &'a Manifest>,
    ) -> BTreeSet<String> {
        let recorded =
            snapshots.filter(|snapshot| snapshot.is_recorded() || self.was_recording(snapshot));
        recorded.map(|snapshot| snapshot.object.clone()).collect()
    }
}

/// Those of these backups that no continuous backup can have taken.
pub(crate) async fn only_scheduled<'a>(
    store: &Store,
    mut backups: Vec<&'a Backup>,
) -> Result<Vec<&'a Backup>, Error> {
    backups.retain(|backup| !backup.manifest.is_recorded());
    without_doubtful(store, backups).await
}
