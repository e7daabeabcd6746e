//! The program of `--boot-command`, which stops and starts a boot etcd that is not a pod. It is
//! called as `PROGRAM drain|kill|start`.
//!
//! This command may die at any time, so the program must guarantee the following. `drain` sends
//! SIGTERM and returns, and restarts boot etcd after 10 s unless `kill` follows. `kill` stops it
//! permanently. `start` starts it unless it is running or was killed.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_client::clock;
use futures::future::BoxFuture;

use super::error::PivotError;
use crate::progress::screen::Screen;

/// How long a call of the program may take.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// What the program is called with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Send SIGTERM, and restart boot etcd after 10 s unless `kill` follows.
    Drain,
    /// Stop boot etcd permanently.
    Kill,
    /// Start boot etcd, unless it is running or was killed.
    Start,
}

impl Verb {
    /// The argument for the program.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Kill => "kill",
            Self::Start => "start",
        }
    }
}

/// Why a [`BootCommand`] failed. Each implementation has errors of its own.
pub type BootCommandError = Box<dyn std::error::Error + Send + Sync>;

/// Stops and starts a boot etcd that is not a pod.
pub trait BootCommand: Send + Sync {
    /// Runs one step. The error is shown to the user.
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), BootCommandError>>;
}

/// Why a call of the program failed.
#[derive(Debug, thiserror::Error)]
enum ProgramError {
    #[error("cannot be run: {0}")]
    Spawn(#[source] io::Error),
    #[error(transparent)]
    Wait(#[from] io::Error),
    #[error("{0}")]
    Failed(ExitStatus),
    #[error("timed out after {}s", CALL_TIMEOUT.as_secs())]
    TimedOut,
}

/// The program of `--boot-command`.
pub(super) struct Program {
    path: PathBuf,
    /// The program writes to the terminal too.
    screen: Arc<Screen>,
}

impl Program {
    /// Checks that the file is executable.
    pub(super) fn at(path: &Path, screen: Arc<Screen>) -> Result<Self, PivotError> {
        use std::os::unix::fs::PermissionsExt as _;
        let usage = |why: &str| {
            PivotError::Usage(format!(
                "--boot-command {}: {why}; specify an executable file; its only argument will be \
                 drain, kill or start",
                path.display()
            ))
        };
        // The path is made absolute, because a bare name would be searched in PATH.
        let program = path.canonicalize().map_err(|error| usage(&error.to_string()))?;
        let metadata = program.metadata().map_err(|error| usage(&error.to_string()))?;
        if !metadata.is_file() || metadata.permissions().mode() & 0o111 == 0 {
            return Err(usage("it is not executable"));
        }
        Ok(Self { path: program, screen })
    }

    async fn run(&self, verb: Verb) -> Result<(), ProgramError> {
        let mut child = tokio::process::Command::new(&self.path)
            .arg(verb.as_str())
            .stdin(Stdio::null())
            .stdout(Stdio::from(std::io::stderr()))
            .stderr(Stdio::inherit())
            // A Ctrl-C is for this command: the process that restarts boot etcd after 10 s must not
            // receive it.
            .process_group(0)
            .spawn()
            .map_err(ProgramError::Spawn)?;
        match clock::within(CALL_TIMEOUT, child.wait()).await.transpose()? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(ProgramError::Failed(status)),
            None => {
                let _ = child.start_kill();
                Err(ProgramError::TimedOut)
            }
        }
    }
}

impl BootCommand for Program {
    fn call(&self, verb: Verb) -> BoxFuture<'_, Result<(), BootCommandError>> {
        Box::pin(async move {
            let result = self.screen.suspend(self.run(verb)).await;
            Ok(result.map_err(|why| format!("{} {}: {why}", self.path.display(), verb.as_str()))?)
        })
    }
}

#[cfg(test)]
mod tests;
