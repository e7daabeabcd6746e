//! Checks that the etcd of a new image can read the write-ahead log of this node's member.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_operator_etcd::wal::{self, WalError};
use etcd_operator_node::render::parse_version;
use etcd_operator_types::MinorVersion;
use tokio::sync::Notify;

use crate::agent::Agent;
use crate::job::Job;
use crate::problem::{Problem, ProblemReason};

/// The first version that cannot read the v2 requests that etcd 3.5 writes to its log.
const WITHOUT_V2: MinorVersion = MinorVersion(3, 7);

#[derive(Debug, thiserror::Error)]
enum WalCheckError {
    #[error("reading the write-ahead log: {0}")]
    Read(#[from] WalError),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// The check for one EtcdMember.
#[derive(Default)]
pub(crate) struct WalCheck {
    job: Job<bool, WalCheckError>,
    /// The member and version that passed. A later snapshot cannot change that result.
    passed: Option<String>,
}

impl WalCheck {
    /// Whether etcd `version` reads the member's log, once that is known. A negative result is
    /// checked again when the log starts at another snapshot.
    pub(crate) fn reconcile(
        &mut self,
        agent: &Agent,
        cluster: &str,
        member_name: &str,
        version: &str,
        changed: &Arc<Notify>,
    ) -> Result<Option<bool>, Problem> {
        let subject = format!("{member_name} {version}");
        if self.passed.as_ref() == Some(&subject) {
            return Ok(Some(true));
        }
        let data_dir = agent.args.paths(cluster).member(member_name);
        let id = format!("{subject} {}", newest_snapshot(&data_dir));
        self.job.ensure(agent, &id, changed, || is_readable(version.to_owned(), data_dir));
        let Some(outcome) = self.job.outcome(&id) else { return Ok(None) };
        let readable =
            outcome.map_err(|error| Problem::new(ProblemReason::NodeFiles, error.to_string()))?;
        self.passed = readable.then_some(subject);
        Ok(Some(readable))
    }
}

async fn is_readable(version: String, data_dir: PathBuf) -> Result<bool, WalCheckError> {
    if parse_version(&version).is_none_or(|version| version.minor() < WITHOUT_V2) {
        return Ok(true);
    }
    let log = data_dir.join("member/wal");
    if !log.exists() {
        // The member has lost its data, or never had any.
        return Ok(true);
    }
    Ok(!tokio::task::spawn_blocking(move || wal::has_v2_requests(&log)).await??)
}

/// The name of the member's newest raft snapshot. etcd does not read the log before it.
fn newest_snapshot(data_dir: &Path) -> String {
    let names = std::fs::read_dir(data_dir.join("member/snap")).into_iter().flatten().flatten();
    let names = names
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.ends_with(".snap"));
    names.max().unwrap_or_default()
}
