//! `recover retire`: fences this node's member.

use clap::Args;
use etcd_operator_command::output::outln;
use etcd_operator_recover::collect::collect;
use etcd_operator_recover::error::RecoverError;
use etcd_operator_recover::preconditions::check_quorum_lost;
use etcd_operator_recover::target::Target;

use super::request::Request;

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
            outln!("{} is already retired", report.node);
            return Ok(());
        }
        if report.removed {
            outln!(
                "the member on {} was removed from the cluster and cannot run again; there is \
                 nothing to retire",
                report.node
            );
            return Ok(());
        }
        let paths = self.target.paths();
        let mut request = Request::retire(&paths, &report);
        request.dry_run = self.dry_run;
        request.run(&["stop etcd".to_owned()]).await
    }
}
