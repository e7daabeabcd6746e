//! `recover from-salvage`: a rebuild whose sources are what is left of this node's damaged data, and
//! the backups.

use clap::Args;
use etcd_operator_command::console::Console;

use super::flags::{ComparisonFlags, GoneFlag, SalvageFlags};
use crate::collect::collect;
use crate::error::RecoverError;
use crate::preconditions::check_others_gone;
use crate::procedure::{Rebuild, RebuildFlags};
use crate::target::Target;

#[derive(Args)]
pub(super) struct FromSalvage {
    #[command(flatten)]
    salvage: SalvageFlags,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    others: GoneFlag,
    #[command(flatten)]
    options: RebuildFlags,
    #[command(flatten)]
    comparison: ComparisonFlags,
}

impl FromSalvage {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let Self { salvage, target, others, options, comparison } = self;
        let report = collect(&target).await?;
        let paths = target.paths();
        let mut rebuild = Rebuild::begin(&paths, &report, options, Console::Stdout)?;
        rebuild.usable_files().map_err(RecoverError::NoData)?;
        rebuild.compare_with(&comparison.reports)?;
        // A salvage may take minutes, so this refusal comes first.
        check_others_gone(&paths, &report, &others.gone).await?;
        let SalvageFlags { backups, identity, bucket_ca, .. } = &salvage;
        rebuild.offer_salvage_and_backups(backups, identity, bucket_ca, &target).await?;
        let consent = Vec::from_iter(comparison.consent().into_iter().chain(salvage.consent()));
        rebuild.finish_with_flags(&consent, &others.gone).await
    }
}
