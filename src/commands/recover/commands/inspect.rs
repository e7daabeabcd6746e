//! `recover inspect`: prints this node's report, or compares the reports of several nodes.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use etcd_operator_command::output::{Format, Output, print, say, table};
use etcd_operator_command::runtime::{block_on, fail};
use etcd_operator_plan::survivor::compare;
use etcd_operator_types::inspection::{Data, Report};

use crate::certificates;
use crate::collect::collect;
use crate::error::RecoverError;
use crate::report::read_reports;
use crate::target::Target;

#[derive(Args)]
pub(super) struct Inspect {
    /// Reports to compare, from `recover inspect -o json`. Default: inspect this node.
    #[arg(value_name = "REPORT")]
    reports: Vec<PathBuf>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: Format,
}

impl Inspect {
    pub(super) fn run(&self) -> ExitCode {
        if self.reports.is_empty() {
            block_on(self.report_this_node())
        } else {
            self.compare_reports()
        }
    }

    async fn report_this_node(&self) -> Result<(), RecoverError> {
        let report = collect(&self.target).await?;
        match self.format.output {
            Output::Json => say!("{}", serde_json::to_string_pretty(&report)?),
            Output::Table => print_reports(std::slice::from_ref(&report)),
        }
        Ok(())
    }

    fn compare_reports(&self) -> ExitCode {
        let reports = match read_reports(&self.reports) {
            Ok(reports) => reports,
            Err(error) => return fail(&error.to_string()),
        };
        let verdict = compare(&reports);
        match self.format.output {
            Output::Json => say!("{}", serde_json::json!(verdict)),
            Output::Table => {
                print_reports(&reports);
                say!("\n{verdict}");
            }
        }
        if verdict.survivor.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn print_reports(reports: &[Report]) {
    let header = [
        "NODE",
        "DATA",
        "CLUSTER ID",
        "MEMBER ID",
        "LINEAGE",
        "LAST TERM",
        "LAST INDEX",
        "COMMIT",
        "REVISION",
        "MIB",
        "NOTE",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    for report in reports {
        rows.extend(report.data.iter().map(|data| row(report, data)));
    }
    print(&table(&rows));
    for report in reports {
        if report.data.is_empty() {
            say!("{}: no data of {}/{}", report.node, report.namespace, report.cluster);
        }
        let version =
            if report.etcd_version.is_empty() { "(unknown version)" } else { &report.etcd_version };
        say!(
            "{}: etcd {version}; keeper: {} {}: {}",
            report.node,
            report.phase,
            report.reason,
            report.message
        );
        say!("{}: {}", report.node, report.quorum_summary());
        say!("{}: certificates: {}", report.node, certificates::summary(&report.certificates));
    }
}

fn row(report: &Report, data: &Data) -> [String; 11] {
    let foreign = if data.is_own { "" } else { "not this node's member" };
    let notes: Vec<&str> =
        [foreign, &data.problem].into_iter().filter(|text| !text.is_empty()).collect();
    [
        report.node.clone(),
        data.name.clone(),
        data.cluster_id.clone(),
        data.member_id.clone(),
        report.lineage.to_string(),
        data.last_term.to_string(),
        data.last_index.to_string(),
        data.commit.to_string(),
        data.revision.to_string(),
        data.db_mib.to_string(),
        notes.join("; "),
    ]
}
