//! `etcd-operator doctor`: diagnoses any etcd without the Kubernetes API, and repairs what is safe.
//!
//! `local` finds the etcd on this machine, and `access` the endpoints and credentials. `cluster`,
//! `node` and `faults` observe. The planner's `diagnosis` decides, `screen` prints, and `fix` acts.

mod access;
mod cluster;
mod error;
mod faults;
mod fix;
mod local;
mod logs;
mod node;
mod screen;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use etcd_operator_plan::diagnosis::{Facts, Finding, Severity, diagnose};

use self::access::{Access, EtcdctlFlags};
use self::cluster::Cluster;
use self::error::DoctorError;
use self::fix::FixFlags;
use self::local::{Local, Machine};
use crate::output::Output;
use crate::runtime;

/// How long the members are watched, at the least and if they sync rarely.
const WINDOW: std::ops::RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(5);
const UNHEALTHY: u8 = 3;

/// Find out what is wrong with any etcd, without an installation or the Kubernetes API.
///
/// Run it as root on a machine of etcd, where it needs no flags, or anywhere with etcdctl's flags
/// and variables. It changes nothing without --fix.
#[derive(Args)]
#[command(after_long_help = "Exit codes:
  0  Healthy; there may be advice
  1  The command or a repair failed
  2  Invalid usage
  3  Unhealthy; the findings are printed")]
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
#[must_use]
pub fn main(args: DoctorArgs) -> ExitCode {
    // A snapshot holds Secrets, so only its owner may read it.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    runtime::command("etcd-operator doctor", run(args))
}

async fn run(args: DoctorArgs) -> Result<u8, DoctorError> {
    let machine = Machine::inspect(&args.root, args.etcdctl.port());
    let access = Access::new(&args.etcdctl, &machine)?;
    let snapshots = machine.path(&args.fix.snapshot_dir);
    let mut doctor = Doctor { cluster: Cluster::new(access), machine, snapshots };
    let mut facts = doctor.examine().await;
    facts.declared_dead = args.fix.dead_members(&facts)?;
    let mut findings = diagnose(&facts);
    let show = |doctor: &Doctor, facts: &Facts, findings: &[Finding]| {
        screen::Report {
            facts,
            findings,
            id: doctor.cluster.id,
            source: &doctor.cluster.access.source,
        }
        .print(args.output);
    };
    // With --fix, JSON is printed once, at the end.
    let is_fixing = args.fix.fix && findings.iter().any(|it| it.repair.is_some());
    if !is_fixing || args.output == Output::Table {
        show(&doctor, &facts, &findings);
    }
    if is_fixing {
        args.fix.repair(&mut doctor, &facts, &findings).await?;
        facts = doctor.examine().await;
        findings = diagnose(&facts);
        show(&doctor, &facts, &findings);
    } else if args.fix.fix && args.output == Output::Table {
        crate::output::say!("\nThere is nothing that --fix repairs.");
    }
    Ok(if is_healthy(&findings) { 0 } else { UNHEALTHY })
}

fn is_healthy(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.severity == Severity::Advice)
}

struct Doctor {
    machine: Machine,
    cluster: Cluster,
    /// Where `--fix` saves its snapshots.
    snapshots: PathBuf,
}

impl Doctor {
    /// Everything that the diagnosis needs.
    async fn examine(&mut self) -> Facts {
        let mut facts = self.cluster.observe(WINDOW, self.machine.etcd.as_ref()).await;
        if self.cluster.access.is_local || self.local().is_some() {
            node::examine(&self.machine, &self.cluster, &self.snapshots, &mut facts).await;
        }
        facts
    }

    /// The etcd on this machine, if it belongs to the cluster.
    fn local(&self) -> Option<&Local> {
        self.machine.etcd.as_ref().filter(|local| self.cluster.includes(local))
    }
}
