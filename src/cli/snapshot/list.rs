//! `snapshot list`: prints the backups in a directory.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_backup::Store;
use etcd_operator_backup::history::{Catalog, Damage, local_zone};
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::moment::warn;
use etcd_operator_command::output::{Format, errln};

use super::error::SnapshotError;
use super::rows::{NO_BACKUPS, Row, print, print_damage};

#[derive(Args)]
pub(super) struct List {
    /// The directory to list.
    dir: PathBuf,
    #[command(flatten)]
    identity: IdentityFlag,
    #[command(flatten)]
    format: Format,
}

impl List {
    pub(super) async fn run(&self) -> Result<(), SnapshotError> {
        let store = Store::directory(&self.dir)?.with_keys(self.identity.keys());
        let listing = store.list().await?;
        let mut catalog = Catalog::of(&store).await?;
        let is_continuous = !catalog.segments.is_empty();
        // Only the content of the files shows which windows can be had.
        let damage =
            if is_continuous { catalog.drop_damaged(&store).await? } else { Damage::default() };
        let intact = listing.backups.iter().filter(|backup| catalog.backups.contains(backup));
        print(self.format, &Vec::from_iter(intact.map(|backup| Row::of_backup(&self.dir, backup))));
        if is_continuous {
            print_windows(&catalog);
            print_damage(&damage);
            warn(&catalog);
        }
        if listing.backups.is_empty() {
            errln!("{}: {NO_BACKUPS}", self.dir.display());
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

fn print_windows(catalog: &Catalog) {
    for end in catalog.ends().iter().rev() {
        let window = end.window.describe(&local_zone());
        if end.is_abandoned {
            errln!(
                "restorable: {window}, of an abandoned history that ends at {}",
                end.moment.flag()
            );
        } else {
            errln!("restorable: {window}");
        }
    }
}
