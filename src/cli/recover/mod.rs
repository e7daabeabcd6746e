//! `etcd-operator recover`: recovery on a node while the Kubernetes API is down. It reads the
//! node's files, queries the members, and writes a request for the keeper to carry out. It needs no
//! agent.

mod follow;
mod from_salvage;
mod from_snapshot;
mod from_survivor;
mod inspect;
mod mode;
mod renew_certs;
mod request;
mod retire;
mod status;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use etcd_operator_command::runtime::{block_on, exit_code};
use etcd_operator_recover::error::RecoverError;

use crate::snapshot::SnapshotError;

/// `etcd-operator recover …`.
#[derive(Args)]
pub struct RecoverArgs {
    #[command(subcommand)]
    command: RecoverCommand,
}

#[derive(Subcommand)]
enum RecoverCommand {
    /// Report the etcd data on this node, or compare the reports of several nodes. Changes nothing.
    ///
    /// Without arguments, shows which member's data is on this node and how far its log reaches.
    /// Given the `-o json` reports of several nodes, shows which node has the most recent data and
    /// whether acknowledged writes may be lost.
    Inspect(inspect::Inspect),
    /// Rebuild the cluster from this node's data, after quorum is permanently lost.
    ///
    /// Every entry of the member's log is kept.
    FromSurvivor(from_survivor::FromSurvivor),
    /// Rebuild the cluster from what is left of this node's damaged data.
    ///
    /// It joins the newest backup on this node with the member's log, and otherwise salvages the
    /// database. Use it when no member with intact data is left.
    FromSalvage(from_salvage::FromSalvage),
    /// Rebuild the cluster on this node from a backup or snapshot, after all data is lost.
    FromSnapshot(from_snapshot::FromSnapshot),
    /// Fence this node's member, so that its old data never serves again.
    ///
    /// Run this on every other reachable node before you rebuild the cluster. The data is kept, and
    /// the node waits for a new member of the recovered cluster.
    Retire(retire::Retire),
    /// Renew the certificates of this node's member and relay with the CA key.
    ///
    /// Run this on each node of a cluster whose certificates have expired. No data is lost.
    RenewCerts(renew_certs::RenewCerts),
    /// Follow a recovery whose command was interrupted, and print the next steps.
    ///
    /// The keeper continues the recovery whether or not this is run.
    Resume(status::Resume),
    /// Show the state of the last recovery on this node.
    Status(status::Status),
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: RecoverArgs) -> ExitCode {
    // The files hold Secrets, so only their owner may read them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    match args.command {
        RecoverCommand::Inspect(args) => args.run(),
        RecoverCommand::FromSurvivor(args) => block_on(args.run()),
        RecoverCommand::FromSalvage(args) => block_on(args.run()),
        RecoverCommand::FromSnapshot(args) => block_on(args.run()),
        RecoverCommand::Retire(args) => block_on(args.run()),
        RecoverCommand::RenewCerts(args) => exit_code(args.run()),
        RecoverCommand::Resume(args) => block_on(args.run()),
        RecoverCommand::Status(args) => exit_code(args.run()),
    }
}

impl From<SnapshotError> for RecoverError {
    fn from(error: SnapshotError) -> Self {
        Self::Snapshot(Box::new(error))
    }
}
