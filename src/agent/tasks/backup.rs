//! Backs up the node's member to a directory on the node, which is available even when the API and
//! all network stores are not.
//!
//! Backups run one at a time, and each run is tried once. A failure is reported, and the controller
//! decides whether and where to retry.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{BackupReport, BackupRequest, BackupTaken, EtcdMember};
use etcd_operator_backup::{
    self as backup, BackupSpace, DiskReserve, FailureReason, Owner, Retention, Store,
};
use etcd_operator_client::clock;
use etcd_operator_etcd::client::Tls;
use etcd_operator_types::ClusterId;
use tokio::sync::Notify;

use crate::agent::Agent;
use crate::host::files;
use crate::job::Job;
use crate::problem::Problem;
use crate::spec::active_seat;

/// The backups of one EtcdMember.
#[derive(Default)]
pub(crate) struct Backups {
    job: Job<BackupReport, Infallible>,
    /// The last report of each EtcdBackup, by its name.
    reports: BTreeMap<String, BackupReport>,
}

impl Backups {
    /// Starts the first request that has no report, and returns the reports of the others.
    pub(crate) fn reconcile(
        &mut self,
        agent: &Arc<Agent>,
        member: &EtcdMember,
        previous: &[BackupReport],
        changed: &Arc<Notify>,
    ) -> Vec<BackupReport> {
        let requests = &member.spec.backups;
        for request in requests {
            if let Some(Ok(report)) = self.job.outcome(&job_id(request)) {
                self.reports.insert(request.name.clone(), report);
            }
        }
        self.reports.retain(|name, _| requests.iter().any(|request| request.name == *name));
        // The reports of a previous agent count, so that each run is tried only once.
        for report in previous {
            if requests.iter().any(|request| report.is_of(request))
                && !self.reports.contains_key(&report.name)
            {
                self.reports.insert(report.name.clone(), report.clone());
            }
        }
        let report_of = |request: &BackupRequest| {
            self.reports.get(&request.name).filter(|report| report.is_of(request))
        };
        if let Some(request) = requests.iter().find(|request| report_of(request).is_none())
            && let Some(run) = Run::new(agent, member, request)
        {
            self.job.ensure(agent, &job_id(request), changed, || async { Ok(run.execute().await) });
        }
        requests.iter().filter_map(report_of).cloned().collect()
    }
}

fn job_id(request: &BackupRequest) -> String {
    format!("{}/{}", request.name, request.id)
}

#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("{}", .0.message)]
    Node(#[from] Problem),
    #[error("no client certificate yet: {0}")]
    NoCertificate(#[source] std::io::Error),
    #[error(transparent)]
    Backup(#[from] backup::Error),
}

impl RunError {
    fn reason(&self) -> FailureReason {
        match self {
            Self::Node(_) | Self::NoCertificate(_) => FailureReason::StoreUnavailable,
            Self::Backup(error) => error.reason(),
        }
    }
}

/// One run of an EtcdBackup.
struct Run {
    agent: Arc<Agent>,
    request: BackupRequest,
    cluster: String,
    cluster_id: Option<ClusterId>,
    lineage: i64,
    endpoint: String,
    pki: PathBuf,
    /// The backup directory in the agent's container.
    dir: PathBuf,
    dir_on_node: PathBuf,
}

impl Run {
    /// Returns `None` if the node has no member.
    fn new(agent: &Arc<Agent>, member: &EtcdMember, request: &BackupRequest) -> Option<Self> {
        let (spec, seat) = (&member.spec, active_seat(member)?);
        let paths = agent.args.paths(&spec.cluster_name);
        Some(Self {
            agent: Arc::clone(agent),
            request: request.clone(),
            cluster: spec.cluster_name.clone(),
            cluster_id: seat.order.cluster_id.as_deref().and_then(|id| id.parse().ok()),
            lineage: spec.lineage,
            endpoint: seat.order.client_url.clone(),
            pki: paths.pki(),
            dir: paths.backups().join(&request.name),
            dir_on_node: agent.args.node_paths(&spec.cluster_name).backups().join(&request.name),
        })
    }

    async fn execute(self) -> BackupReport {
        let _lock = self.agent.backup_lock.lock().await;
        let (name, id) = (self.request.name.clone(), self.request.id.clone());
        match self.take().await {
            Ok(taken) => BackupReport {
                name,
                id,
                taken: Some(taken),
                reason: String::new(),
                message: String::new(),
            },
            Err(error) => {
                let (reason, message) = (error.reason().to_string(), error.to_string());
                tracing::warn!(backup = %name, run = %id, reason, message, "backup failed");
                BackupReport { name, id, taken: None, reason, message }
            }
        }
    }

    async fn take(&self) -> Result<BackupTaken, RunError> {
        files::make_dir(&self.dir, 0o700)?;
        let tls = Tls::read(&self.pki).map_err(RunError::NoCertificate)?;
        let client =
            self.agent.host.dial().etcd(&self.endpoint, &tls).await.map_err(backup::Error::from)?;
        let store = Store::directory(&self.dir)?;
        let retention = Retention::new(
            usize::try_from(self.request.keep).unwrap_or(usize::MAX),
            self.request.max_age_seconds,
        );
        // Only the agent writes here, so unfinished files are left over from one that was killed.
        let owner = Owner { backup: &self.request.name, lineage: None };
        backup::prune(&store, owner, Retention::default(), None, clock::now()).await?;
        let request = backup::Request {
            backup: self.request.name.clone(),
            id: self.request.id.clone(),
            cluster: self.cluster.clone(),
            cluster_uid: self.request.cluster_uid.clone(),
            cluster_id: self.cluster_id,
            lineage: self.lineage,
            timeout: Duration::from_secs(u64::try_from(self.request.timeout_seconds).unwrap_or(0)),
            operator_version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let reserve =
            BackupSpace(DiskReserve::new(self.dir.clone(), self.agent.args.backup_reserve));
        let progress = backup::Progress::default();
        let take =
            || backup::take(client.as_ref(), &store, &reserve, &request, clock::now(), &progress);
        let mut taken = take().await;
        if taken.as_ref().is_err_and(|error| error.reason() == FailureReason::NoRoom) {
            // The retention may have been lowered, and pruning may be the only way to free space.
            backup::prune(&store, owner, retention, None, clock::now()).await?;
            taken = take().await;
        }
        let taken = taken?;
        let pruned = backup::prune(&store, owner, retention, Some(&taken.name), clock::now()).await;
        let path = self.dir_on_node.join(taken.name.data()).to_string_lossy().into_owned();
        Ok(backup::report(path, &taken, pruned))
    }
}
