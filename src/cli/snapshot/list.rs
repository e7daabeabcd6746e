//! `snapshot list`: prints the backups in a directory.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_backup::Store;
use etcd_operator_backup::history::{Catalog, local_zone};
use etcd_operator_command::moment::warn;
use etcd_operator_command::output::{Format, errln};

use super::error::SnapshotError;
use super::rows::{Row, print};

#[derive(Args)]
pub(super) struct List {
    /// The directory to list.
    dir: PathBuf,
    #[command(flatten)]
    format: Format,
}

impl List {
    pub(super) async fn run(&self) -> Result<(), SnapshotError> {
        let store = Store::directory(&self.dir)?;
        let listing = store.list().await?;
        let rows: Vec<Row> =
            listing.backups.iter().map(|backup| Row::of_backup(&self.dir, backup)).collect();
        print(self.format, &rows);
        let catalog = Catalog::of(&store).await?;
        if !catalog.segments.is_empty() {
            for window in catalog.windows() {
                errln!("restorable: {}", window.describe(&local_zone()));
            }
            warn(&catalog);
        }
        for (name, error) in &listing.damaged {
            errln!("{}: {error}", self.dir.join(name.data()).display());
        }
        for name in &listing.unfinished {
            errln!(
                "{}: no manifest; the backup is incomplete or in progress",
                self.dir.join(name.data()).display()
            );
        }
        Ok(())
    }
}
