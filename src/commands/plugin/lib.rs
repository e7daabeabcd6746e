//! `kubectl etcd`. It uses only the Kubernetes API, because an administrator's machine may reach
//! neither etcd nor the nodes. It has none of the node's code, so it also builds for macOS.
//!
//! Each verb has a module with its flags and a `run`, which takes a `Session` and returns a `Verdict`,
//! the exit code. Verbs that change etcd only ask the controller, with an object or an `annotation`,
//! and then `wait` for its status. `at`, `history`, `undelete` and `revert` build on `past`.

mod annotation;
mod backup;
mod bindings;
mod defrag;
mod error;
mod format;
mod lease;
mod logs;
mod members;
mod merge_patch;
mod move_leader;
mod offsite;
mod past;
mod program;
mod recorders;
mod report;
mod restore;
mod revert;
mod rotate_ca;
mod session;
mod settings;
mod status;
mod stranded;
mod support_bundle;
mod trial_write;
mod undelete;
mod upgrade;
mod usage;
mod vacancy;
mod verdict;
mod wait;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use error::KubectlError;
use etcd_operator_command::runtime;
pub use program::{is_called_by_kubectl, run_program, with_help};
use session::ConnectionFlags;
use verdict::Verdict;

/// Flags and commands of `kubectl etcd`.
#[derive(Args)]
pub struct KubectlArgs {
    #[command(flatten)]
    connection: ConnectionFlags,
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
    #[command(after_long_help = "Exit codes:
  0  Listed
  1  The request failed or was refused
  2  Invalid usage
  3  No controller keeps the list current
  4  The list may be out of date, because the controller's report is late or etcd cannot be read")]
    Members(members::Members),
    /// Show what fills the database.
    ///
    /// It lists the resources, the namespaces, and the largest and busiest keys. It prints no values, and works while the database is full. It needs kubectl, and the
    /// permission to exec into the agents' pods.
    Usage(usage::ShowUsage),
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
    /// Set up the backup that survives the loss of all machines.
    ///
    /// It creates a continuous, encrypted backup in a bucket, with the control plane's keys and a
    /// weekly restore drill. It checks the bucket before it changes anything, and ends when a drill
    /// has passed. It then prints what to keep elsewhere, and how to rebuild. It is safe to run
    /// again.
    #[command(after_long_help = "Exit codes:
  0  The cluster survives the loss of all machines; with --dry-run or --manifests, all checks passed
  1  The request failed or was refused
  2  Invalid usage
  3  The backup is set up, but does not work or is not enough; the reason is printed
  4  Still in progress")]
    Offsite(offsite::Offsite),
    /// List the EtcdBackups, and what each can restore.
    Backups(backup::List),
    /// Replace the cluster's data with a backup.
    ///
    /// The Kubernetes API stays available while the backup is verified and the members on the other
    /// nodes are removed. It is then unavailable while etcd restarts, and returns with the data of the
    /// backup. The old data is archived on one node.
    #[command(after_long_help = "Exit codes:
  0  Restored; with --dry-run, all checks passed
  1  The request failed or was refused
  2  Invalid usage
  3  The restore failed or was cancelled; nothing was changed
  4  Still in progress")]
    Restore(restore::Restore),
    /// Run a command against the cluster as it was at a moment, read-only.
    ///
    /// A temporary API server shows the past from a pod on a control-plane node. The command gets its
    /// KUBECONFIG, and this exits with the command's exit code. Like `history` and `undelete`, it needs
    /// kubectl, and the permission to create pods with host paths in the operator's namespace.
    At(past::at::At),
    /// List what has changed, or the changes of one object.
    ///
    /// Without an object it groups bursts, leaves out routine such as Leases, Events and status, and
    /// prints the command that undoes each deletion.
    History(past::history::History),
    /// Bring back deleted objects with their dependents.
    ///
    /// It takes what `kubectl delete` takes, or a span of time. A namespace comes back with its
    /// content, a CustomResourceDefinition with its objects, and helm/NAME is an uninstalled Helm release. The plan is shown first. Nothing that exists is
    /// overwritten, so it is safe to run again.
    #[command(after_long_help = "Exit codes:
  0  Everything is back
  1  The request failed or was refused
  2  Invalid usage
  3  Something of the accident is missing, differs, or may be hidden by a gap; it is named")]
    Undelete(undelete::Undelete),
    /// Overwrite an object with its previous version, or with that of a moment.
    ///
    /// It shows the differences, and asks. It fails if the object has changed again meanwhile.
    #[command(after_long_help = "Exit codes:
  0  Reverted, or nothing differs
  1  The request failed or was refused; nothing was changed
  2  Invalid usage
  3  Written, but not exactly as it was, or a pod may be stuck; the cause is named")]
    Revert(revert::Revert),
    /// Transfer leadership to the member on a node.
    ///
    /// The transfer waits until no other change is in progress.
    #[command(after_long_help = "Exit codes:
  0  The member is the leader
  1  The request failed or was refused
  2  Invalid usage
  4  Timed out; what it waited for is printed")]
    MoveLeader(move_leader::MoveLeader),
    /// Defragment the members' databases, one at a time.
    ///
    /// The operator does this automatically when enough space can be reclaimed. This command does
    /// it regardless.
    #[command(after_long_help = "Exit codes:
  0  Done
  1  The request failed or was refused
  2  Invalid usage
  3  A defragmentation failed; the error is printed
  4  Still in progress")]
    Defrag(defrag::Defrag),
    /// Replace etcd's CA, and the keys of all members, relays and API servers.
    ///
    /// The new CA's key is created on a control-plane node, and is never in a Secret. Each member is
    /// restarted twice and each API server once, one at a time. The command ends by proving that each
    /// port refuses the old CA. If it is interrupted, run it again to continue. After a leak, close
    /// etcd's ports first. It is for pivoted clusters.
    #[command(after_long_help = "Exit codes:
  0  Replaced, and the old CA is refused; with --dry-run, all checks passed
  1  The request failed or was refused; nothing was changed
  2  Invalid usage
  3  A step or the backup has failed, or this run has no proof; the reason is printed
  4  Not finished; run the command again")]
    RotateCa(rotate_ca::RotateCa),
    /// Print a member's etcd log.
    Logs(logs::Logs),
    /// Collect diagnostics into a tar file. No Secrets are read.
    ///
    /// The file contains the EtcdClusters, EtcdMembers, EtcdBackups and EtcdRestores with their
    /// Events, the pods and logs of the controller, agents and members, the published endpoints,
    /// and versions. These include node names, addresses, object names and certificates, but no
    /// keys. Review the file before you share it.
    SupportBundle(support_bundle::SupportBundle),
}

/// Runs the command and returns its exit code.
pub fn main(args: KubectlArgs) -> ExitCode {
    runtime::command("kubectl etcd", run(args))
}

async fn run(KubectlArgs { connection, verb }: KubectlArgs) -> Result<u8, KubectlError> {
    let session = connection.connect().await?;
    let verdict = match verb {
        Verb::At(args) => return args.run(&session).await,
        Verb::History(args) => args.run(&session).await,
        Verb::Undelete(args) => args.run(&session).await,
        Verb::Revert(args) => args.run(&session).await,
        Verb::Status(args) => args.run(&session).await,
        Verb::Members(args) => args.run(&session).await,
        Verb::Usage(args) => args.run(&session).await,
        Verb::Backup(args) => args.run(&session).await,
        Verb::Offsite(args) => args.run(&session).await,
        Verb::Backups(args) => args.run(&session).await,
        Verb::Restore(args) => args.run(&session).await,
        Verb::MoveLeader(args) => args.run(&session).await,
        Verb::Defrag(args) => args.run(&session).await,
        Verb::RotateCa(args) => args.run(&session).await,
        Verb::Logs(args) => args.run(&session).await,
        Verb::SupportBundle(args) => args.run(&session).await,
    };
    verdict.map(Verdict::exit_code)
}
