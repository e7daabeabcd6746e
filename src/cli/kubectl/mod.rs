//! `kubectl etcd`. It uses only the Kubernetes API, because an administrator's machine may reach neither etcd nor the nodes.

mod api;
mod backup;
mod bundle;
mod led;
mod live;
mod logs;
mod overview;
mod restore;
mod screen;
mod status;
mod tar;
mod wish;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::clock;
use crate::output::errln;
use api::{Failure, Place};

/// Flags and commands of `kubectl etcd`.
#[derive(Args)]
pub struct KubectlArgs {
    #[command(flatten)]
    place: Place,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Show whether etcd is healthy, and what to do if it is not.
    ///
    /// Entries under "Warnings" do not affect the exit code.
    #[command(after_long_help = "Exit codes:
  0  Healthy
  1  The request failed or was refused
  2  Invalid usage
  3  Unhealthy; the reason and the next step are printed
  4  A change is in progress")]
    Status(status::Status),
    /// List the etcd members.
    Members(status::Members),
    /// Take a backup and wait until it is verified.
    ///
    /// The backup is stored on the nodes of two members and is kept until you delete it.
    #[command(after_long_help = "Exit codes:
  0  Verified
  1  The request failed or was refused
  2  Invalid usage
  3  The backup failed; the reason is printed, and the operator retries
  4  Still in progress")]
    Backup(backup::Take),
    /// List the EtcdBackups and the latest backup of each.
    Backups(backup::List),
    /// Replace the cluster's data with a backup.
    ///
    /// The Kubernetes API stays available while the backup is verified and the members on the other nodes are removed. It is then
    /// unavailable for some seconds and returns with the data of the backup. The old data is archived on one node.
    #[command(after_long_help = "Exit codes:
  0  Restored
  1  The request failed or was refused
  2  Invalid usage
  3  The restore failed or was cancelled; nothing was changed
  4  Still in progress")]
    Restore(restore::Restore),
    /// Transfer leadership to the member on a node.
    ///
    /// The transfer waits until no other change is in progress.
    #[command(after_long_help = "Exit codes:
  0  The member is the leader
  1  The request failed or was refused
  2  Invalid usage
  4  Timed out; what it waited for is printed")]
    MoveLeader(wish::MoveLeader),
    /// Defragment the members' databases, one at a time.
    ///
    /// The operator does this automatically when enough space can be reclaimed. This command does it regardless.
    #[command(after_long_help = "Exit codes:
  0  Done
  1  The request failed or was refused
  2  Invalid usage
  3  A defragmentation failed; the error is printed
  4  Still in progress")]
    Defrag(wish::Defrag),
    /// Print a member's etcd log.
    Logs(logs::Logs),
    /// Collect diagnostics into a tar file. No Secrets are read.
    ///
    /// The file contains the EtcdClusters, EtcdMembers, EtcdBackups and EtcdRestores with their Events, the pods and logs of the
    /// controller, agents and members, the published endpoints, and versions. These include node names, addresses, object names
    /// and certificates, but no keys. Review the file before you share it.
    SupportBundle(bundle::Bundle),
}

/// The outcome of a command. The exit codes and the variant names, which appear in JSON, are stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum Verdict {
    /// Healthy, or done.
    Well,
    /// In progress, with no fault.
    UnderWay,
    /// Needs attention.
    Unwell,
}

impl Verdict {
    fn exit_code(self) -> u8 {
        match self {
            Self::Well => 0,
            Self::Unwell => 3,
            Self::UnderWay => 4,
        }
    }
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main(args: KubectlArgs) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return crate::cli::fail(&format!("cannot start: {error}")),
    };
    match runtime.block_on(run(args)) {
        Ok(verdict) => ExitCode::from(verdict.exit_code()),
        Err(failure) => {
            errln!("kubectl etcd: {failure}");
            ExitCode::FAILURE
        }
    }
}

async fn run(KubectlArgs { place, verb }: KubectlArgs) -> Result<Verdict, Failure> {
    let here = place.connect().await?;
    match verb {
        Verb::Status(args) => args.run(&here).await,
        Verb::Members(args) => args.run(&here).await,
        Verb::Backup(args) => args.run(&here).await,
        Verb::Backups(args) => args.run(&here).await,
        Verb::Restore(args) => args.run(&here).await,
        Verb::MoveLeader(args) => args.run(&here).await,
        Verb::Defrag(args) => args.run(&here).await,
        Verb::Logs(args) => args.run(&here).await,
        Verb::SupportBundle(args) => args.run(&here).await,
    }
}

/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The state of an operation that a command waits for.
#[derive(Debug, PartialEq, Eq)]
enum Progress<T> {
    UnderWay(String),
    Over(T),
}

/// Polls for up to `timeout` seconds and prints each change. Returns `None` on timeout.
async fn follow<T>(
    timeout: u64,
    mut look: impl AsyncFnMut() -> Result<Progress<T>, Failure>,
) -> Result<Option<T>, Failure> {
    let began = clock::instant();
    let mut said = String::new();
    loop {
        match look().await? {
            Progress::Over(end) => return Ok(Some(end)),
            Progress::UnderWay(text) if text == said => {}
            Progress::UnderWay(text) => {
                errln!("{text}");
                said = text;
            }
        }
        if began.elapsed() >= Duration::from_secs(timeout) {
            return Ok(None);
        }
        clock::sleep(LOOK_EVERY).await;
    }
}

/// Prints to stdout. A closed pipe (`| head`) is not an error.
fn print(text: &str) {
    let _ = std::io::stdout().write_all(crate::output::printable(text).as_bytes());
}

fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    let text =
        serde_json::to_string_pretty(value).map_err(|error| Failure::Local(error.to_string()))?;
    print(&format!("{text}\n"));
    Ok(())
}

/// A duration in the largest unit that fits twice, like the ages that kubectl shows.
fn span(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3600),
        172_800.. => format!("{}d", seconds / 86_400),
    }
}

/// A timestamp for object names, to the second.
fn stamp(ms: u64) -> String {
    clock::rfc3339(ms).chars().filter(char::is_ascii_digit).take(14).collect()
}

/// The age of an RFC 3339 time, or `?` if it does not parse.
fn ago(time: &str, now_ms: u64) -> String {
    clock::parse_rfc3339(time).map_or_else(|| "?".into(), |at| span(now_ms.saturating_sub(at)))
}
