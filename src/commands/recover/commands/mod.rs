//! The command line of `etcd-operator recover`. `guided` is the command without a subcommand.

mod flags;
mod from_salvage;
mod from_snapshot;
mod from_survivor;
mod guided;
mod inspect;
mod outcome;
mod renew_certs;
mod restart;
mod retire;
mod status;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use etcd_operator_command::runtime::{block_on, block_on_code, exit_code};

/// `etcd-operator recover …`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_long_help = "Exit codes:
  0  The cluster is recovered, has a quorum, or would be recovered (--dry-run)
  1  The recovery was refused or declined, or has failed
  2  Invalid usage
  3  The cluster is recovered, but this node's API server may still serve the earlier data")]
pub struct RecoverArgs {
    #[command(subcommand)]
    command: Option<RecoverCommand>,
    #[command(flatten)]
    guided: guided::Guided,
}

#[derive(Subcommand)]
enum RecoverCommand {
    /// Report the etcd data on this node, or compare the reports of several nodes. Changes nothing.
    ///
    /// Without arguments, shows which member's data is on this node and how far its log reaches.
    /// Given the `-o json` reports of several nodes, shows which node has the most recent data and
    /// whether acknowledged writes may be lost.
    Inspect(inspect::Inspect),
    /// When quorum is permanently lost, recover the cluster from this node's data.
    ///
    /// Every entry of the member's log is kept.
    FromSurvivor(from_survivor::FromSurvivor),
    /// When this node's data is damaged, recover the cluster from what is left of it.
    ///
    /// It joins a backup of the same history with the member's log, and otherwise salvages the
    /// database. Use it when no member with intact data is left.
    FromSalvage(from_salvage::FromSalvage),
    /// When all data is lost, recover the cluster on this node from a backup or snapshot.
    FromSnapshot(from_snapshot::FromSnapshot),
    /// Fence this node's member, so that its old data never serves again.
    ///
    /// Run this on every other reachable node before you recover the cluster. The data is kept, and
    /// the node waits for a new member of the recovered cluster.
    Retire(retire::Retire),
    /// Renew the certificates of this node's member and relay with the CA key.
    ///
    /// Run this on each node of a cluster whose certificates have expired. No data is lost.
    RenewCerts(renew_certs::RenewCerts),
    /// Restart programs of this node's control plane, or its member of etcd. Needs no API.
    ///
    /// The command ends their processes, and the kubelet starts them again. It does not check the
    /// quorum: if the cluster is serving, restart etcd only while all other members are healthy.
    Restart(restart::Restart),
    /// Follow a recovery whose command was interrupted, and print the next steps.
    ///
    /// The keeper continues the recovery whether or not this is run.
    Resume(status::Resume),
    /// Show the state of the last recovery on this node.
    Status(status::Status),
}

/// Runs the command and returns its exit code.
pub fn main(args: RecoverArgs) -> ExitCode {
    // The files hold Secrets, so only their owner may read them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let Some(command) = args.command else { return block_on_code(args.guided.run()) };
    match command {
        RecoverCommand::Inspect(args) => args.run(),
        RecoverCommand::FromSurvivor(args) => block_on(args.run()),
        RecoverCommand::FromSalvage(args) => block_on(args.run()),
        RecoverCommand::FromSnapshot(args) => block_on(args.run()),
        RecoverCommand::Retire(args) => block_on(args.run()),
        RecoverCommand::RenewCerts(args) => exit_code(args.run()),
        RecoverCommand::Restart(args) => block_on(args.run()),
        RecoverCommand::Resume(args) => block_on(args.run()),
        RecoverCommand::Status(args) => exit_code(args.run()),
    }
}
