//! `etcd-operator adopt` and `release`. For an adopted etcd the controller does the work, and
//! continues without them. The release of a cluster of `boot` runs on its nodes.

pub mod adopt;
mod cleanup;
mod discover;
mod error;
mod failed_check;
mod follow;
mod goal;
mod local;
mod nodes;
mod pivoted;
pub mod release;
pub mod stand_ins;

use std::process::ExitCode;

use etcd_operator_client::process::shutdown_signal;
use etcd_operator_command::runtime;

use self::error::KubeadmError;
pub use self::follow::grace_period;

const EXIT_CODES: &str = "Exit codes:
  0    Complete
  1    A request or a step on the node failed
  2    Invalid flag or file
  3    Blocked, or a member's change was rolled back
  4    Timed out; the operator continues
  6    Refused; nothing was changed
  130  Interrupted; the operator continues without this command";

fn run(
    name: &str,
    if_interrupted: KubeadmError,
    work: impl Future<Output = Result<(), KubeadmError>>,
) -> ExitCode {
    runtime::command(name, async {
        tokio::select! {
            result = work => result.map(|()| 0),
            () = shutdown_signal() => Err(if_interrupted),
        }
    })
}
