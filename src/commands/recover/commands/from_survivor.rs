//! `recover from-survivor`: a rebuild whose only source is the data of this node's member as it is.

use clap::Args;
use etcd_operator_command::console::Console;

use super::flags::{ComparisonFlags, GoneFlag};
use crate::collect::collect;
use crate::error::RecoverError;
use crate::procedure::{Rebuild, RebuildFlags};
use crate::target::Target;

#[derive(Args)]
pub(super) struct FromSurvivor {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    others: GoneFlag,
    #[command(flatten)]
    options: RebuildFlags,
    #[command(flatten)]
    comparison: ComparisonFlags,
}

impl FromSurvivor {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        let paths = self.target.paths();
        let mut rebuild = Rebuild::begin(&paths, &report, self.options, Console::Stdout)?;
        rebuild.compare_with(&self.comparison.reports)?;
        rebuild.offer_member();
        rebuild.finish_with_flags(self.comparison.consent().as_slice(), &self.others.gone).await
    }
}
