//! `etcd-operator doctor`: diagnoses any etcd without the Kubernetes API, and repairs what is safe.
//!
//! The crate `doctor` observes, the planner's `diagnosis` decides, `screen` prints, and `fix` acts.

mod error;
mod fix;
mod screen;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use etcd_operator_command::output::{Output, say};
use etcd_operator_command::runtime;
use etcd_operator_doctor::Doctor;
use etcd_operator_plan::diagnosis::Verdict;

use self::error::DoctorError;
use self::fix::{FixFlags, Repaired};
use self::screen::Report;
use crate::etcdctl::EtcdctlFlags;

const UNHEALTHY: u8 = 3;

/// Find out what is wrong with any etcd, and repair it. Start here.
///
/// It needs neither an installation nor the Kubernetes API. Run it as root on a machine of etcd,
/// where it needs no flags, or anywhere with etcdctl's flags and variables. It changes nothing without --fix.
#[derive(Args)]
#[command(after_long_help = "Exit codes:
  0  Healthy; there may be advice
  1  The command or a repair failed
  2  Invalid usage
  3  Unhealthy, or unknown; the findings and what was not checked are printed")]
pub struct DoctorArgs {
    /// Output format.
    #[arg(short, long, short_alias = 'w', alias = "write-out", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Directory at which the machine's file system is mounted, such as /host in `kubectl debug`.
    #[arg(long, default_value = "/", value_name = "DIR")]
    root: PathBuf,
    #[command(flatten)]
    fix: FixFlags,
    #[command(flatten)]
    etcdctl: EtcdctlFlags,
}

/// Runs the command and returns its exit code.
pub fn main(args: DoctorArgs) -> ExitCode {
    // A snapshot holds Secrets, so only its owner may read it.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    runtime::command("etcd-operator doctor", run(args))
}

async fn run(args: DoctorArgs) -> Result<u8, DoctorError> {
    if args.etcdctl.names_nothing() {
        return Err(DoctorError::NoEndpoint);
    }
    let given = args.etcdctl.given();
    let find = async || Doctor::new(&args.root, &given, &args.fix.snapshot_dir).await;
    let mut doctor = find().await?;
    let mut facts = doctor.examine().await;
    facts.declared_dead = args.fix.dead_members(&facts)?;
    let mut report = Report::new(facts, doctor.source());
    // With --fix, JSON is printed once, at the end.
    let is_fixing = args.fix.fix && report.findings.iter().any(|finding| finding.repair.is_some());
    if !is_fixing || args.output == Output::Table {
        report.print(args.output);
    }
    if is_fixing {
        let repaired = args.fix.repair(&mut doctor, &report.facts, &report.findings).await?;
        if repaired == Repaired::AsNewCluster {
            doctor = find().await?;
        }
        report = Report::new(doctor.examine().await, doctor.source());
        report.print(args.output);
    } else if args.fix.fix && args.output == Output::Table {
        say!("\nThere is nothing that --fix repairs.");
    }
    Ok(if report.verdict == Verdict::Healthy { 0 } else { UNHEALTHY })
}
