//! `recover retire`: fences this node's member.

use clap::Args;
use etcd_operator_command::console::Console;
use etcd_operator_command::output::say;
use etcd_operator_node::contract::Source;

use crate::collect::collect;
use crate::error::RecoverError;
use crate::follow::follow;
use crate::preconditions::check_quorum_lost;
use crate::request::{self, Lock};
use crate::target::Target;

#[derive(Args)]
pub(super) struct Retire {
    #[command(flatten)]
    target: Target,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

impl Retire {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        check_quorum_lost(&report)?;
        if report.is_retired {
            say!("{} is already retired", report.node);
            return Ok(());
        }
        if report.removed {
            say!(
                "the member on {} was removed from the cluster and cannot run again; there is \
                 nothing to retire",
                report.node
            );
            return Ok(());
        }
        let paths = self.target.paths();
        let _lock = Lock::acquire(&paths)?;
        request::check_keeper(&paths)?;
        let console = Console::Stdout;
        let verb = if self.dry_run { "would (dry run)" } else { "will" };
        let wait = "wait for a member of the recovered cluster; the data on this node is kept and \
                    never started again";
        console.list(&format!("The keeper on {} {verb}:", report.node), &["stop etcd", wait]);
        if self.dry_run {
            return Ok(());
        }
        let recovery = request::new(report.lineage.max(1) + 1, Source::Retire);
        request::submit(&paths, &recovery, &report, console)?;
        follow(&paths, &recovery, console).await?;
        request::forget(&paths);
        Ok(())
    }
}
