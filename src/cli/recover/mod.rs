//! `etcd-operator recover`: recovery on a node while the Kubernetes API is down. It reads the node's files, queries the members,
//! and writes a request for the keeper to carry out. It needs no agent.

mod begin;
mod certificates;
mod compare;
mod renew;
mod report;
mod secret;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use etcd_operator_node::contract::Paths;

use crate::cli::{block_on, fail};
use crate::output::{Format, Output, outln, table};
pub use certificates::Certificate;
pub use compare::{Verdict, compare};
pub use report::{Data, Report, inspect};

/// `etcd-operator recover …`.
#[derive(Args)]
pub struct RecoverArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Report the etcd data on this node, or compare the reports of several nodes. Changes nothing.
    ///
    /// Without arguments, shows which member's data is on this node and how far its log reaches. Given the `-o json` reports of
    /// several nodes, shows which node has the most recent data and whether acknowledged writes may be lost.
    Inspect(Inspect),
    /// Rebuild the cluster from this node's data, after quorum is permanently lost.
    ///
    /// Every entry of the member's log is kept.
    FromSurvivor(begin::FromSurvivor),
    /// Rebuild the cluster on this node from a backup or snapshot, after all data is lost.
    FromSnapshot(begin::FromSnapshot),
    /// Fence this node's member, so that its old data never serves again.
    ///
    /// Run this on every other reachable node before you rebuild the cluster. The data is kept, and the node waits for a new
    /// member of the recovered cluster.
    Retire(begin::Retire),
    /// Renew the certificates of this node's member and relay with the CA key.
    ///
    /// Run this on each node of a cluster whose certificates have expired. No data is lost.
    RenewCerts(renew::RenewCerts),
    /// Follow a recovery whose command was interrupted, and print the next steps.
    ///
    /// The keeper continues the recovery whether or not this is run.
    Resume(begin::Resume),
    /// Show the state of the last recovery on this node.
    Status(begin::Status),
}

/// Selects the cluster and its directories on this node.
#[derive(Args)]
struct Here {
    /// Name of the EtcdCluster.
    #[arg(long, default_value = "kube-etcd", value_name = "NAME")]
    cluster: String,
    /// Namespace of the EtcdCluster.
    #[arg(long, default_value = "kube-system")]
    namespace: String,
    /// Name of this node. Default: its host name.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Directory for the operator's state and keys.
    #[arg(
        long,
        env = "ETCD_OPERATOR_ROOT",
        default_value = "/var/lib/etcd-operator",
        value_name = "DIR"
    )]
    operator_root: PathBuf,
    /// Directory for etcd's data.
    #[arg(
        long,
        env = "ETCD_OPERATOR_DATA_ROOT",
        default_value = "/var/lib/etcd",
        value_name = "DIR"
    )]
    data_root: PathBuf,
}

impl Here {
    fn paths(&self) -> Paths {
        Paths::new(&self.operator_root, &self.data_root, &self.namespace, &self.cluster)
    }

    async fn inspect(&self) -> Result<Report, String> {
        let node = self.node.clone().unwrap_or_else(host_name);
        inspect(&self.paths(), &node, &self.namespace, &self.cluster).await
    }
}

#[derive(Args)]
struct Inspect {
    /// Reports to compare, from `recover inspect -o json`. Default: inspect this node.
    #[arg(value_name = "REPORT")]
    reports: Vec<PathBuf>,
    #[command(flatten)]
    here: Here,
    #[command(flatten)]
    format: Format,
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: RecoverArgs) -> ExitCode {
    // The files hold Secrets, so only their owner may read them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    match args.what {
        What::Inspect(args) => look(&args),
        What::FromSurvivor(args) => block_on(args.run()),
        What::FromSnapshot(args) => block_on(args.run()),
        What::Retire(args) => block_on(args.run()),
        What::RenewCerts(args) => args.run().map_or_else(|why| fail(&why), |()| ExitCode::SUCCESS),
        What::Resume(args) => block_on(args.run()),
        What::Status(args) => args.run(),
    }
}

fn look(args: &Inspect) -> ExitCode {
    if args.reports.is_empty() {
        return block_on(async {
            let report = args.here.inspect().await?;
            match args.format.output {
                Output::Json => outln!(
                    "{}",
                    serde_json::to_string_pretty(&report).map_err(|error| error.to_string())?
                ),
                Output::Table => print_reports(std::slice::from_ref(&report)),
            }
            Ok::<_, String>(())
        });
    }
    let reports = match read_reports(&args.reports) {
        Ok(reports) => reports,
        Err(why) => return fail(&why),
    };
    let verdict = compare(&reports);
    match args.format.output {
        Output::Json => outln!("{}", serde_json::json!(verdict)),
        Output::Table => {
            print_reports(&reports);
            outln!("\n{}", verdict.words());
        }
    }
    if verdict.survivor.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn read_reports(files: &[PathBuf]) -> Result<Vec<Report>, String> {
    let read = |path: &PathBuf| {
        let text = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        Report::read(&text).map_err(|why| format!("{}: {why}", path.display()))
    };
    files.iter().map(read).collect()
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn print_reports(reports: &[Report]) {
    let mut rows = vec![
        [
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
        ]
        .map(str::to_owned),
    ];
    for report in reports {
        let note = |data: &Data| {
            let own = if data.is_own { "" } else { "not this node's member" };
            [own, data.problem.as_str()]
                .iter()
                .filter(|text| !text.is_empty())
                .copied()
                .collect::<Vec<_>>()
                .join("; ")
        };
        rows.extend(report.data.iter().map(|data| {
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
                note(data),
            ]
        }));
    }
    print!("{}", table(&rows));
    for report in reports {
        if report.data.is_empty() {
            outln!("{}: no data of {}/{}", report.node, report.namespace, report.cluster);
        }
        let version =
            if report.etcd_version.is_empty() { "(unknown version)" } else { &report.etcd_version };
        outln!(
            "{}: etcd {version}; keeper: {} {}: {}",
            report.node,
            report.phase,
            report.reason,
            report.message
        );
        outln!("{}: {}", report.node, report.quorum_words());
        outln!("{}: certificates: {}", report.node, certificates::words(&report.certificates));
    }
}
