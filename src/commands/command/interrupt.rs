//! The signals that end a command which has decrypted data in temporary files.

use std::path::PathBuf;

use etcd_operator_client::process::shutdown_signal;
use procfs_core::FromRead as _;
use procfs_core::process::Status;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::output::errln;

/// What a shell reports after Ctrl-C.
const INTERRUPTED: i32 = 130;
/// The work may create a file while its directory is being removed.
const REMOVAL_ATTEMPTS: u32 = 10;

/// Returns at SIGINT, SIGTERM or SIGHUP.
pub async fn interrupted() {
    tokio::select! {
        () = shutdown_signal() => {}
        () = hung_up() => {}
    }
}

/// From now on, each of those signals removes `dir` and ends the process. This is for work that
/// blocks for long, and so cannot wait for [`interrupted`] itself.
pub fn remove_when_interrupted(dir: PathBuf) {
    std::thread::spawn(move || {
        // Without a runtime no handler is installed, so the signals still end the process.
        let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
        runtime.block_on(interrupted());
        for _ in 0..REMOVAL_ATTEMPTS {
            let _ = std::fs::remove_dir_all(&dir);
        }
        errln!("etcd-operator: interrupted");
        std::process::exit(INTERRUPTED);
    });
}

/// Returns on SIGHUP, unless the process was started with that signal ignored, as by nohup.
async fn hung_up() {
    if Status::from_file("/proc/self/status").is_ok_and(|status| status.sigign & 1 == 0)
        && let Ok(mut hangup) = signal(SignalKind::hangup())
    {
        hangup.recv().await;
        return;
    }
    std::future::pending().await
}
