//! `recover from-salvage`: rebuilds the cluster from what is left of this node's damaged data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use etcd_operator_backup::history::Catalog;
use etcd_operator_backup::{Store, remove_partial};
use etcd_operator_client::clock;
use etcd_operator_command::identity::IdentityFlag;
use etcd_operator_command::output::{outln, printable};
use etcd_operator_node::contract::{Paths, Source};
use etcd_operator_plan::survivor::next_lineage;
use etcd_operator_recover::collect::collect;
use etcd_operator_recover::error::RecoverError;
use etcd_operator_recover::preconditions::{check_others_gone, check_quorum_lost, check_space};
use etcd_operator_recover::target::Target;
use etcd_operator_salvage::{Error, Input, Report as Salvaged, salvage};
use etcd_operator_types::inspection::Report;

use super::from_snapshot::{check_staged, prepare_directory};
use super::request::{RebuildFlags, Request};
use crate::snapshot::unpack_newest;

/// A keeper that finds no damage in the database tries etcd again and again, each time briefly.
const LOCK_ATTEMPTS: u32 = 30;

#[derive(Args)]
pub(super) struct FromSalvage {
    /// Go on if the result is partial.
    #[arg(long)]
    accept_partial: bool,
    #[command(flatten)]
    identity: IdentityFlag,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    options: RebuildFlags,
}

impl FromSalvage {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        check_quorum_lost(&report)?;
        let own = report.data.iter().find(|it| it.is_own).filter(|_| !report.removed);
        let own =
            own.ok_or_else(|| RecoverError::NoData("it has no member of the cluster".into()))?;
        let paths = self.target.paths();
        check_others_gone(&paths, &report, &self.options.gone).await?;
        check_space(&paths, own.db_mib << 20)?;
        if !self.options.gone.is_empty() {
            outln!(
                "Note: this node's log ends at term {} and index {}. Writes that only other nodes \
                 have are lost; `recover inspect` shows their logs",
                own.last_term,
                own.last_index
            );
        }
        let (dir, backup) = (paths.member(&own.name), newest_backup(&paths, &report).await);
        let helped = backup.as_ref().map(|it| format!(", with the backup in {}", it.display()));
        let steps = [format!(
            "take what this command salvages from {}{}",
            dir.display(),
            helped.unwrap_or_default()
        )];
        let stage = async |id: &str| {
            prepare_directory(&paths)?;
            let snapshot = paths.snapshot_to_recover(id);
            let salvaged = self.salvage(&Input::of(&dir), backup.as_deref(), &snapshot).await?;
            outln!("{}", printable(&format!("The result is {salvaged}")));
            let checked = match salvaged.complete || self.accept_partial {
                true => check_staged(&paths, &report, &snapshot, salvaged.bytes).await,
                false => Err(RecoverError::Partial),
            };
            checked.inspect_err(|_| drop(std::fs::remove_file(&snapshot)))
        };
        let lineage = next_lineage(&report, &[]);
        let request = Request::rebuild(&paths, &report, lineage, Source::Snapshot, &self.options);
        request.run_after(&steps, stage).await
    }

    async fn salvage(
        &self,
        input: &Input,
        backup: Option<&Path>,
        out: &Path,
    ) -> Result<Salvaged, RecoverError> {
        let mut lock = input.lock();
        for _ in 1..LOCK_ATTEMPTS {
            if matches!(lock, Err(Error::InUse(_))) {
                clock::sleep(Duration::from_millis(500)).await;
                lock = input.lock();
            }
        }
        let _lock = lock?;
        // Whatever has the extension `part` is removed by the next recovery.
        let work = out.with_file_name("salvage.part");
        std::fs::create_dir(&work).map_err(RecoverError::file(&work))?;
        let mut plain = Some(work.join("backup.db")).filter(|_| backup.is_some());
        if let Some((source, file)) = backup.zip(plain.as_ref())
            && let Err(why) = unpack_newest(source, self.identity.keys(), file).await
        {
            outln!("Note: the backup is not used: {why}");
            plain = None;
        }
        let salvaged = salvage(input, plain.as_deref(), out);
        remove_partial(&work);
        Ok(salvaged?)
    }
}

/// The directory on this node whose newest moment is the latest one of this etcd cluster.
async fn newest_backup(paths: &Paths, report: &Report) -> Option<PathBuf> {
    let mut all = Vec::new();
    for dir in std::fs::read_dir(paths.backups()).ok()?.flatten().map(|it| it.path()) {
        let Ok(store) = Store::directory(&dir) else { continue };
        let Ok(catalog) = Catalog::of(&store).await else { continue };
        if catalog.backups.last().is_some_and(|it| it.manifest.cluster_id == report.cluster_id) {
            all.extend(catalog.windows().pop().map(|window| (window.last, dir)));
        }
    }
    all.into_iter().max().map(|(_, dir)| dir)
}
