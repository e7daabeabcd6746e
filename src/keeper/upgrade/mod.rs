//! Replaces the keeper in place while etcd keeps running. See `docs/design/rollout.md`.
//!
//! The order names the binary that should run, and the agent stages it as `bin/keeper.next`.
//!
//! 1. The old keeper runs the new binary's [`self_check`] in the same pod.
//! 2. It becomes the new binary with execve (`outgoing`). The PID stays the same, so the container
//!    keeps running and etcd remains its child.
//! 3. The new keeper adopts etcd (`incoming`). If it cannot, it executes `bin/keeper` again, which
//!    adopts etcd in the same way.
//! 4. After its `probation` the new keeper installs itself as `bin/keeper`, which the kubelet
//!    starts. A cold start therefore never uses a keeper that has not run on this node. If
//!    etcd or the API server is not served as before, it goes back as in step 3.
//!
//! Nothing in this module stops or signals etcd, whatever fails.

mod incoming;
mod outgoing;
mod probation;
pub mod self_check;

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use etcd_operator_node::contract::Paths;
pub use incoming::Startup;

use crate::args::KeeperArgs;
use crate::clock::{instant, sleep_blocking};
use crate::keeper::Keeper;
use crate::process::child::Exit;

/// The delay after an upgrade could not start for lack of disk space, memory or time.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The delay between attempts to roll back.
const ROLLBACK_RETRY: Duration = Duration::from_secs(1);

/// An event that has interrupted an upgrade, and that the caller must handle.
#[derive(Clone, Copy, Debug)]
pub enum Interruption {
    /// The keeper was told to exit.
    Terminated,
    EtcdExited(Exit),
}

impl Keeper {
    fn retry_upgrade_later(&mut self) {
        self.upgrade.retry_at = Some(instant() + RETRY_DELAY);
    }
}

/// Replaces this process with `binary`, keeping the arguments. It only returns on failure.
fn exec(binary: &Path) -> io::Error {
    Command::new(binary).args(std::env::args_os().skip(1)).exec()
}

/// Executes the old keeper, and retries forever.
///
/// This keeper cannot continue instead, because it would overwrite a state that it has not read, or
/// leave etcd unsupervised. etcd keeps serving in the meantime. The probes get no response, so the
/// kubelet restarts the container after 3 min.
fn roll_back(paths: &Paths) -> ! {
    loop {
        for binary in [paths.keeper(), paths.keeper_prev()] {
            let error = exec(&binary);
            tracing::error!(%error, path = %binary.display(), "cannot roll back; retrying");
        }
        sleep_blocking(ROLLBACK_RETRY);
    }
}

/// The file that holds the hash of the keeper that is on probation. A pod's `/dev/shm` outlasts its
/// containers, but not a reboot.
fn probation_marker(args: &KeeperArgs) -> PathBuf {
    format!("/dev/shm/keeper-on-probation{}", args.dir.to_string_lossy().replace('/', "-")).into()
}
