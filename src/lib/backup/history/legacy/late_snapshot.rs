//! Releases up to 0.4.0 began no new history when etcd had gone back. So a snapshot that was taken
//! after a window's end may contradict the window.

use std::path::Path;

use crate::error::Error;
use crate::history::catalog::Catalog;
use crate::history::chain::Chain;
use crate::history::fold::FoldError;
use crate::history::tag::SeriesId;
use crate::history::timeline::reached;
use crate::history::window::Window;
use crate::space::DiskReserve;
use crate::store::Store;

/// Checks that a window's last snapshot is of the same history as its segments. Temporary files go
/// beside `out`.
///
/// # Errors
/// When the two differ, or the store fails.
pub async fn check_late_snapshot(
    store: &Store,
    catalog: &Catalog,
    window: &Window,
    out: &Path,
    space: &DiskReserve,
) -> Result<(), Error> {
    let Some(chain) = catalog.chain_of_late_snapshot(window) else { return Ok(()) };
    let staged = match chain.stage(store, out, space).await {
        Ok(staged) => staged,
        Err(FoldError::Other(error)) if store.is_outage(&error) => return Err(error),
        // A snapshot that cannot be read contradicts nothing.
        Err(_) => return Ok(()),
    };
    match staged.check().await {
        Err(FoldError::Base(why)) => Err(Error::Damaged(format!(
            "{} {why}. That snapshot is the later one, so name its file for the newest data",
            chain.snapshot.name.data()
        ))),
        Ok(()) | Err(FoldError::Other(_)) => Ok(()),
    }
}

impl Catalog {
    /// The last snapshot that was taken after a window's end and yet has an earlier revision, with the
    /// segment that has this revision. Either etcd has gone back, or a clock.
    fn chain_of_late_snapshot(&self, window: &Window) -> Option<Chain> {
        let history = self.series_of_tag(&window.tag)?;
        let late = self.backups.iter().filter(|backup| {
            SeriesId::of(&backup.manifest) == history
                && backup.manifest.revision < window.last
                && reached(backup) > window.until
        });
        let snapshot = late.max_by_key(|backup| &backup.name)?;
        let revision = snapshot.manifest.revision;
        Some(Chain::new(snapshot, &self.cover(&window.tag, revision - 1, revision)?, revision))
    }
}
