//! `etcd-operator snapshot`: saves, lists, verifies and restores backups without the Kubernetes
//! API.

mod error;
mod get;
mod list;
mod moment;
mod read;
mod restore;
mod rows;
mod save;
mod usage;
mod verify;

use std::process::ExitCode;

use clap::{Args, Subcommand};

pub(crate) use self::moment::{To, parse_moment};
pub(crate) use self::read::with_bar;
use crate::runtime::block_on;

/// `etcd-operator snapshot …`.
#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Subcommand)]
enum SnapshotCommand {
    /// Save a backup of the member at an endpoint, and verify it.
    Save(save::Save),
    /// List the backups in a directory, oldest first.
    List(list::List),
    /// Verify the integrity of backups or snapshots. Exits with 1 if any is damaged.
    Verify(verify::Verify),
    /// Show what fills a backup, a snapshot or a member's database. No values are printed.
    Usage(usage::ShowUsage),
    /// Extract a backup to a plain snapshot, as `etcdutl snapshot restore` expects it.
    Get(get::Get),
    /// Restore a backup into a new data directory, for an etcd that you run yourself.
    ///
    /// To restore a cluster that the operator manages, use `kubectl etcd restore`, or `recover
    /// from-snapshot` if the Kubernetes API is down.
    Restore(restore::Restore),
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: SnapshotArgs) -> ExitCode {
    // The files hold Secrets, so only their owner may read them.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    block_on(async {
        match args.command {
            SnapshotCommand::Save(save) => save.run().await,
            SnapshotCommand::List(list) => list.run().await,
            SnapshotCommand::Verify(verify) => verify.run().await,
            SnapshotCommand::Usage(usage) => usage.run().await,
            SnapshotCommand::Get(get) => get.run().await,
            SnapshotCommand::Restore(restore) => restore.run().await,
        }
    })
}
