//! Opens backup files, and shows the progress of reading them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_backup::{Progress, Stage, Transfer};
use etcd_operator_client::clock;
use tokio::fs::File;

use super::error::SnapshotError;
use crate::output::TransferBar;

const REDRAW_INTERVAL: Duration = Duration::from_millis(500);

/// Opens a file, and returns it with its size.
pub(super) async fn open(path: &Path) -> Result<(File, u64), SnapshotError> {
    let file = File::open(path).await.map_err(SnapshotError::file(path))?;
    let size = file.metadata().await.map_err(SnapshotError::file(path))?.len();
    Ok((file, size))
}

/// The directory that holds a file.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

/// Shows the progress of `work` while it runs. `verb` names its first pass over the data; a second
/// pass verifies it.
pub(super) async fn with_bar<T>(verb: &'static str, work: impl AsyncFnOnce(&Progress) -> T) -> T {
    let progress = Arc::new(Progress::default());
    let bar = tokio::spawn(redraw(verb, Arc::clone(&progress)));
    let result = work(&progress).await;
    bar.abort();
    // The bar must be cleared before anything else is printed.
    let _ = bar.await;
    result
}

async fn redraw(verb: &'static str, progress: Arc<Progress>) {
    let mut bar = TransferBar::new();
    loop {
        clock::sleep(REDRAW_INTERVAL).await;
        let Transfer { stage, done, total } = progress.current();
        if total > 0 {
            bar.update(
                if matches!(stage, Stage::Reading) { verb } else { "verified" },
                done,
                total,
            );
        }
    }
}
