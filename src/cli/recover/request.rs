//! Writes a recovery request for the keeper, and follows it.

use clap::Args;
use etcd_operator_client::{clock, unique_id};
use etcd_operator_command::output::outln;
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{FORMAT, Paths, Recovery, Source};
use etcd_operator_node::files::{read, write};
use etcd_operator_node::{ARCHIVE_LIMIT, disk};
use etcd_operator_recover::error::RecoverError;
use etcd_operator_recover::preconditions::check_recovered_once;
use etcd_operator_recover::target::keeper_state;
use etcd_operator_types::inspection::Report;

use super::follow::follow;
use super::mode::keeper_runs_member;

/// The flags of the commands that rebuild the cluster.
#[derive(Args)]
pub(super) struct RebuildFlags {
    /// Address of another node of the cluster that is powered off, has lost its disk, or was fenced
    /// with `recover retire` (comma-separated or repeated).
    ///
    /// Every other member must be listed. A powered-off node must not start where it cannot reach
    /// this node, because two such nodes would form the old cluster again.
    #[arg(long = "gone", value_name = "ADDRESS", value_delimiter = ',')]
    pub(super) gone: Vec<String>,
    /// Continue although this node knows that the cluster was recovered on another node. Confirms
    /// that the other node is lost, with everything written there.
    #[arg(long)]
    recovered_node_is_lost: bool,
    /// Print what would be done, and exit.
    #[arg(long)]
    dry_run: bool,
}

/// A recovery that is about to be requested.
pub(super) struct Request<'a> {
    paths: &'a Paths,
    report: &'a Report,
    recovery: Recovery,
    /// Whether the steps are only printed.
    pub(super) dry_run: bool,
}

impl<'a> Request<'a> {
    /// A request to rebuild the cluster on this node, in a new lineage.
    pub(super) fn rebuild(
        paths: &'a Paths,
        report: &'a Report,
        lineage: u64,
        from: Source,
        flags: &RebuildFlags,
    ) -> Self {
        let recovery = Recovery {
            other_recovery_lost: flags.recovered_node_is_lost,
            ..recovery("recover", lineage, from)
        };
        Self { paths, report, recovery, dry_run: flags.dry_run }
    }

    /// A request to fence this node's member.
    pub(super) fn retire(paths: &'a Paths, report: &'a Report) -> Self {
        let recovery = recovery("retire", report.lineage.max(1) + 1, Source::Retire);
        Self { paths, report, recovery, dry_run: false }
    }

    /// Prints the steps, starting with `first_steps`. Unless this is a dry run, it then writes the
    /// request and follows it to its end.
    pub(super) async fn run(self, first_steps: &[String]) -> Result<(), RecoverError> {
        self.run_after(first_steps, async |_| Ok(())).await
    }

    /// Like [`Self::run`], but calls `prepare` with the request's ID just before it is written.
    pub(super) async fn run_after(
        self,
        first_steps: &[String],
        prepare: impl AsyncFnOnce(&str) -> Result<(), RecoverError>,
    ) -> Result<(), RecoverError> {
        self.print_steps(first_steps);
        if self.dry_run {
            return Ok(());
        }
        self.check_keeper()?;
        prepare(&self.recovery.id).await?;
        // The keeper rejects an old request, and preparing may have taken long.
        let recovery = Recovery { requested_at: clock::now(), ..self.recovery };
        let file = self.paths.recovery_request();
        write(&file, &recovery).map_err(RecoverError::file(&file))?;
        outln!(
            "requested as {}. The keeper starts after 10s without quorum and continues without \
             this command; `recover resume` follows it again",
            recovery.id
        );
        follow(self.paths, &recovery).await?;
        if recovery.from == Source::Retire {
            Ok(())
        } else {
            check_recovered_once(self.paths, self.report).await
        }
    }

    fn print_steps(&self, first_steps: &[String]) {
        let mut steps = first_steps.to_vec();
        if self.recovery.from == Source::Retire {
            steps.push(
                "wait for a member of the recovered cluster; the data on this node is kept and \
                 never started again"
                    .into(),
            );
        } else {
            steps.push(
                "create a new single-member cluster from it: new cluster ID, revision raised by at \
                 least 1,000,000,000, earlier revisions compacted".into(),
            );
            steps.push(format!("move the old data to {}", self.paths.archive().display()));
            steps.push(format!(
                "start etcd at {}, in lineage {}",
                self.report.own_endpoint, self.recovery.lineage
            ));
        }
        let verb = if self.dry_run { "would (dry run)" } else { "will" };
        outln!("The keeper on {} {verb}:", self.report.node);
        for (index, step) in steps.iter().enumerate() {
            outln!("  {}. {step}", index + 1);
        }
    }

    /// Checks that the keeper has no other request, and can archive the old data.
    fn check_keeper(&self) -> Result<(), RecoverError> {
        let Some(state) = keeper_state(self.paths) else { return Ok(()) };
        if !keeper_runs_member(&state) {
            return Err(RecoverError::NotAdopted);
        }
        if let Ok(Some(open)) = read::<Recovery>(&self.paths.recovery_request())
            && !state.consumed.contains(&open.id)
        {
            return Err(RecoverError::InProgress(open.id));
        }
        // The keeper would notice a full archive only after it has built the new data.
        if self.recovery.from != Source::Retire
            && let Some(order) = state.last_order
        {
            disk::fits_archive(self.paths, &order.member_name, ARCHIVE_LIMIT)?;
        }
        Ok(())
    }
}

fn recovery(id_prefix: &str, lineage: u64, from: Source) -> Recovery {
    Recovery {
        format: FORMAT,
        id: unique_id(id_prefix),
        lineage,
        from,
        other_recovery_lost: false,
        while_serving: false,
        restored: Vec::new(),
        boot_id: boot_id(),
        requested_at: clock::now(),
    }
}
