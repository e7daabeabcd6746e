//! `recover from-survivor`: rebuilds the cluster from the data of this node's member.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_command::output::outln;
use etcd_operator_node::contract::Source;
use etcd_operator_node::disk;
use etcd_operator_plan::survivor::compare;
use etcd_operator_plan::survivor::next_lineage;
use etcd_operator_recover::collect::collect;
use etcd_operator_recover::error::RecoverError;
use etcd_operator_recover::preconditions::{check_others_gone, check_quorum_lost, check_space};
use etcd_operator_recover::report::read_reports;
use etcd_operator_recover::target::Target;
use etcd_operator_types::inspection::Report;

use super::request::{RebuildFlags, Request};

#[derive(Args)]
pub(super) struct FromSurvivor {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    options: RebuildFlags,
    /// Report (`recover inspect -o json`) from another node that still has data; repeat for each.
    /// This node must have the most recent data.
    #[arg(long = "report", value_name = "FILE")]
    reports: Vec<PathBuf>,
    /// Continue although acknowledged writes may be missing from this node's data.
    #[arg(long)]
    may_lose_writes: bool,
}

impl FromSurvivor {
    pub(super) async fn run(self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        check_quorum_lost(&report)?;
        let own = report.own().ok_or_else(|| no_data(&report))?;
        let others = read_reports(&self.reports)?;
        self.check_most_recent(&report, &others)?;
        let paths = self.target.paths();
        check_others_gone(&paths, &report, &self.options.gone).await?;
        let data_dir = paths.member(&own.name);
        check_space(&paths, disk::size(&data_dir).map_err(RecoverError::file(&data_dir))?)?;

        let source = Source::Survivor {
            member: own.member_id.clone(),
            last_term: own.last_term,
            last_index: own.last_index,
        };
        let steps = [
            format!(
                "stop etcd; copy the data of member {} to {}",
                own.member_id,
                paths.recovery().display()
            ),
            format!(
                "replay its log there, up to term {} and index {}",
                own.last_term, own.last_index
            ),
        ];
        let lineage = next_lineage(&report, &others);
        Request::rebuild(&paths, &report, lineage, source, &self.options).run(&steps).await
    }

    /// Checks that this node has the most recent data, and that a possible loss is accepted.
    fn check_most_recent(&self, own: &Report, others: &[Report]) -> Result<(), RecoverError> {
        let all: Vec<Report> = others.iter().chain([own]).cloned().collect();
        let verdict = compare(&all);
        if verdict.survivor.as_ref() != Some(&own.node) {
            return Err(RecoverError::NotSurvivor(verdict.to_string()));
        }
        outln!("{verdict}");
        if !verdict.complete && !self.may_lose_writes {
            return Err(RecoverError::MayLoseWrites);
        }
        Ok(())
    }
}

fn no_data(report: &Report) -> RecoverError {
    let own = report.data.iter().find(|data| data.is_own);
    let why = own.map_or("there is no member data", |data| data.problem.as_str());
    let removed = if report.removed { "its member was removed from the cluster; " } else { "" };
    RecoverError::NoData(format!("{removed}{why}"))
}
