//! Runs etcdutl and temporary etcds on scratch data, for recoveries and restore tests.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::log::{MAX_MESSAGE, last_error};
use etcd_operator_node::files::{PathError, at};
use etcd_operator_node::render::tls_flags;

use super::child::{Child, Environment, Exit, reap_orphans};
use super::events::{Event, Events};
use super::readiness::{self, Check};
use crate::clock::instant;

/// How long etcd may take to apply its log and become ready. A database of 8 GiB on a slow disk
/// takes minutes.
const READY_TIMEOUT: Duration = Duration::from_secs(1800);
/// How often a tool is checked.
pub const POLL: Duration = Duration::from_millis(100);

/// Why a tool did not finish its work.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The keeper was told to exit, which is not a failure of the work.
    #[error("terminated")]
    Terminated,
    #[error(transparent)]
    Io(#[from] PathError),
    #[error("etcdutl snapshot restore: {0}{1}")]
    Restore(Exit, String),
    #[error("etcd failed to start on a copy of the data: {0}{1}")]
    Start(Exit, String),
    #[error(
        "etcd on a copy of the data was not ready within {seconds} s{0}",
        seconds = READY_TIMEOUT.as_secs()
    )]
    NotReady(String),
}

/// A child whose output goes to a log file.
pub struct Tool {
    child: Child,
    log: PathBuf,
}

impl Tool {
    pub fn spawn(binary: &Path, args: &[String], log: PathBuf) -> Result<Self, ToolError> {
        // An earlier exit must not be mistaken for this child's.
        reap_orphans();
        let output = File::create(&log).map_err(at(&log))?;
        let child = Child::spawn(binary, args, Some(output), Environment::WithoutFlags)
            .map_err(at(binary))?;
        Ok(Self { child, log })
    }

    /// Waits until an etcd passes the check on its metrics port.
    pub async fn wait_until_ready(
        &self,
        events: &mut Events,
        check: Check,
        metrics_port: u16,
    ) -> Result<(), ToolError> {
        let deadline = instant() + READY_TIMEOUT;
        loop {
            match events.next(instant() + POLL).await {
                Event::Terminate => {
                    self.kill(events).await;
                    return Err(ToolError::Terminated);
                }
                Event::ChildExited => {
                    if let Some(exit) = self.child.reap() {
                        return Err(ToolError::Start(exit, self.log_tail()));
                    }
                }
                Event::Timeout => {}
            }
            if readiness::is_ready(metrics_port, check).await {
                return Ok(());
            }
            if instant() >= deadline {
                self.kill(events).await;
                return Err(ToolError::NotReady(self.log_tail()));
            }
        }
    }

    /// Waits for at most [`POLL`]. Kills the tool if the keeper is told to exit.
    pub async fn pause(&self, events: &mut Events) -> Result<(), ToolError> {
        if events.next(instant() + POLL).await == Event::Terminate {
            self.kill(events).await;
            return Err(ToolError::Terminated);
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits for the exit.
    pub async fn stop(&self, events: &mut Events) -> Result<Exit, ToolError> {
        self.child.terminate();
        self.wait(events).await
    }

    /// The last error in its output, or else the last line, as the suffix of a message.
    pub fn log_tail(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let last_line = || {
            let line = text.lines().rev().find(|line| !line.trim().is_empty())?;
            Some(line.chars().take(MAX_MESSAGE).collect())
        };
        last_error(&text).or_else(last_line).map(|line| format!(": {line}")).unwrap_or_default()
    }

    async fn wait(&self, events: &mut Events) -> Result<Exit, ToolError> {
        loop {
            if let Some(exit) = self.child.reap() {
                return Ok(exit);
            }
            self.pause(events).await?;
        }
    }

    async fn kill(&self, events: &mut Events) {
        self.child.kill();
        while self.child.reap().is_none() {
            events.next(instant() + POLL).await;
        }
    }
}

/// Where a temporary etcd listens.
pub struct Listen {
    pub peer_url: String,
    pub client_url: String,
    /// A port on loopback.
    pub metrics_port: u16,
}

impl Listen {
    /// The flags of a temporary etcd that is the only member of its cluster.
    pub fn flags(&self, name: &str, data_dir: &Path, pki: &Path) -> Vec<String> {
        let Self { peer_url, client_url, metrics_port } = self;
        let mut flags = vec![
            format!("--name={name}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}"),
            format!("--initial-cluster={name}={peer_url}"),
            "--logger=zap".to_owned(),
            "--log-outputs=stderr".to_owned(),
        ];
        flags.extend(tls_flags(pki));
        flags
    }
}

/// The arguments of `etcdutl snapshot restore` for a cluster of one member.
pub struct SnapshotRestore<'a> {
    pub snapshot: &'a Path,
    pub name: &'a str,
    pub peer_url: &'a str,
    pub token: &'a str,
    pub data_dir: &'a Path,
    pub extra_args: Vec<String>,
}

impl SnapshotRestore<'_> {
    /// Runs the etcdutl that is next to the binary `etcd`.
    pub async fn run(
        self,
        events: &mut Events,
        etcd: &Path,
        log: PathBuf,
    ) -> Result<(), ToolError> {
        let Self { snapshot, name, peer_url, token, data_dir, extra_args } = self;
        let mut args = vec![
            "snapshot".to_owned(),
            "restore".to_owned(),
            snapshot.display().to_string(),
            format!("--name={name}"),
            format!("--initial-cluster={name}={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster-token={token}"),
            format!("--data-dir={}", data_dir.display()),
        ];
        args.extend(extra_args);
        // The images of 3.5 that Kubernetes builds have no etcdutl. Their etcdctl has this command.
        let [etcdutl, etcdctl] = ["etcdutl", "etcdctl"].map(|name| etcd.with_file_name(name));
        let program = if !etcdutl.exists() && etcdctl.exists() { etcdctl } else { etcdutl };
        let tool = Tool::spawn(&program, &args, log)?;
        let exit = tool.wait(events).await?;
        if exit.is_success() { Ok(()) } else { Err(ToolError::Restore(exit, tool.log_tail())) }
    }
}

/// Removes the scratch data of an earlier attempt, if there is any.
pub fn remove_scratch_dir(dir: &Path) -> Result<(), PathError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(at(dir)),
    }
}
