//! One reconcile of one EtcdMember: it applies the spec to the node, and returns what it observes
//! there as the status. The steps are independent: a failure is reported, and the others still run.

mod api_servers;
mod node_files;

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::{EtcdMember, EtcdMemberStatus, KubeadmStatus, SnapshotStatus};
use etcd_operator_api::relay::RelayStatus;
use etcd_operator_client::clock;
use kube::ResourceExt as _;
use tokio::sync::Notify;

use self::api_servers::ApiServerTracker;
use self::node_files::{Outcome, Scan};
use crate::agent::Agent;
use crate::args::AgentArgs;
use crate::boot::{self, BootJobs};
use crate::error::AgentError;
use crate::host::sockets;
use crate::job::Job;
use crate::kubeadm::ArchiveJob;
use crate::kubeadm::takeover::TakeoverJob;
use crate::member::seat;
use crate::problem::{Problem, ProblemReason};
use crate::relay;
use crate::snapshot::{self, SnapshotError};
use crate::spec::{active_seat, member_address};
use crate::tasks::backup::Backups;
use crate::tasks::drill::DrillJob;
use crate::tasks::preflight::PreflightJob;
use crate::tasks::restore::RestoreJob;
use crate::tasks::wal_check::WalCheck;
use crate::validate::validate;

/// The keeper's files change without an event, so the agent polls them.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while clients are counted or boot etcd is drained.
const FAST_INTERVAL: Duration = Duration::from_millis(500);

/// Reconciles one EtcdMember, and holds the state between its reconciles.
pub(crate) struct Reconciler {
    agent: Arc<Agent>,
    /// Triggers the next reconcile.
    pub(crate) changed: Arc<Notify>,
    /// The last nonce, and the `status.clockMs` that was reported with it.
    nonce: Option<(String, i64)>,
    boot: BootJobs,
    preflight: PreflightJob,
    snapshot: Job<SnapshotStatus, SnapshotError>,
    backups: Backups,
    restore: RestoreJob,
    drill: DrillJob,
    wal_check: WalCheck,
    takeover: TakeoverJob,
    archive: ArchiveJob,
    api_servers: ApiServerTracker,
    relay: Option<RelayStatus>,
    kubeadm: Option<KubeadmStatus>,
    direct_clients: Option<Vec<String>>,
}

impl Reconciler {
    pub(crate) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            changed: Arc::new(Notify::new()),
            nonce: None,
            boot: BootJobs::default(),
            preflight: PreflightJob::default(),
            snapshot: Job::default(),
            backups: Backups::default(),
            restore: RestoreJob::default(),
            drill: DrillJob::default(),
            wal_check: WalCheck::default(),
            takeover: TakeoverJob::default(),
            archive: ArchiveJob::default(),
            api_servers: ApiServerTracker::default(),
            relay: None,
            kubeadm: None,
            direct_clients: None,
        }
    }

    /// Reconciles once. It never fails as a whole: failures are reported in the status.
    #[tracing::instrument(name = "reconcile", skip_all, fields(member = %member.name_any()))]
    pub(crate) async fn reconcile(&mut self, member: &Arc<EtcdMember>) -> EtcdMemberStatus {
        let previous = member.status.clone().unwrap_or_default();
        let clock_ms = self.clock_at_nonce(member, &previous);
        let (mut status, problems) = match validate(member) {
            Ok(()) => self.apply(member, &previous).await,
            // An invalid spec does not invalidate what was reported before.
            Err(problem) => (previous, vec![problem]),
        };
        status.clock_ms = clock_ms;
        status.observed_nonce.clone_from(&member.spec.nonce);
        status.observed_generation = member.metadata.generation;
        status.agent_version = env!("CARGO_PKG_VERSION").to_owned();
        status.agent_binary = self.agent.hashes.own_if_cached().map(str::to_owned);
        report_problems(&mut status, &problems);
        status
    }

    pub(crate) fn requeue_after(&self, member: &EtcdMember) -> Duration {
        let is_urgent = !member.spec.count_clients.is_empty() || self.boot.is_draining();
        if is_urgent { FAST_INTERVAL } else { INTERVAL }
    }

    async fn apply(
        &mut self,
        member: &Arc<EtcdMember>,
        previous: &EtcdMemberStatus,
    ) -> (EtcdMemberStatus, Vec<Problem>) {
        let scan = if self.api_servers.is_scan_due() { Scan::Full } else { Scan::Quick };
        let boot = boot::Context::new(&self.agent, &member.spec.cluster_name, &self.changed);
        let Outcome { mut status, mut problems, leftover_gib, api_servers, restore, drill } =
            self.sync_files(member, previous, &boot, scan).await;

        status.leftover_gib = leftover_gib.unwrap_or(previous.leftover_gib);
        status.boot = member.spec.boot.as_ref().map(|spec| self.boot.reconcile(&boot, spec));
        status.address_gone =
            member_address(member).is_some_and(|ip| !self.agent.host.has_address(ip));
        status.api_servers = self.api_servers.update(api_servers, &previous.api_servers);
        self.relay.clone_from(&status.relay);
        self.kubeadm.clone_from(&status.kubeadm);
        match scan {
            Scan::Full => self.direct_clients.clone_from(&status.direct_clients),
            Scan::Quick => status.direct_clients.clone_from(&self.direct_clients),
        }
        problems.extend(count_connections(&self.agent.args, member, &mut status).err());

        let (agent, changed) = (&self.agent, &self.changed);
        status.preflight =
            self.preflight.reconcile(agent, member, previous.preflight.as_ref(), changed);
        problems.extend(self.take_snapshot(member, &mut status).err());
        status.restore = self.restore.reconcile(agent, member, restore, changed);
        status.drill = self.drill.reconcile(agent, member, drill, changed);
        status.backups = self.backups.reconcile(agent, member, &previous.backups, changed);
        if let Some(kubeadm) = status.kubeadm.as_mut().filter(|kubeadm| kubeadm.installed) {
            let failure = self.takeover.reconcile(agent, member, changed);
            if let Some(why) = failure.filter(|_| !kubeadm.failure.is_empty()) {
                kubeadm.failure = why;
            }
            self.archive.reconcile(agent, agent.args.paths(&member.spec.cluster_name), changed);
        }
        problems.extend(self.check_wal(member, &mut status).err());
        (status, problems)
    }

    /// Runs the steps that use the disk, after the network requests that they depend on.
    async fn sync_files(
        &self,
        member: &Arc<EtcdMember>,
        previous: &EtcdMemberStatus,
        boot: &boot::Context,
        scan: Scan,
    ) -> Outcome {
        let last_relay = self.relay.as_ref().or(previous.relay.as_ref());
        let relay = relay::fetch_status(&self.agent, member, last_relay).await;
        let quorum = seat::check_quorum(&self.agent, member).await;
        let (agent, member, boot_pki) =
            (Arc::clone(&self.agent), Arc::clone(member), boot.pki.clone());
        let kubeadm = self.kubeadm.clone().or_else(|| previous.kubeadm.clone());
        let span = tracing::Span::current();
        // A disk can stall for seconds, which must not block timers and connections.
        let task = tokio::task::spawn_blocking(move || {
            let _span = span.enter();
            node_files::sync(&agent, &member, boot_pki, scan, quorum.as_ref(), relay, kubeadm)
        });
        task.await.unwrap_or_else(|error| {
            let message = format!("the reconcile was interrupted: {error}; see the agent's log");
            Outcome {
                problems: vec![Problem::new(ProblemReason::NodeFiles, message)],
                ..Outcome::default()
            }
        })
    }

    /// The node's clock when the current nonce was first seen. It is stable, so that a steady state
    /// causes no status writes.
    fn clock_at_nonce(&mut self, member: &EtcdMember, previous: &EtcdMemberStatus) -> i64 {
        let nonce = &member.spec.nonce;
        let clock_ms = match &self.nonce {
            Some((last, clock_ms)) if last == nonce => return *clock_ms,
            // A restarted agent keeps the value that was reported for the same nonce.
            None if previous.observed_nonce == *nonce && previous.clock_ms != 0 => {
                previous.clock_ms
            }
            _ => i64::try_from(clock::now().as_millis()).unwrap_or(i64::MAX),
        };
        self.nonce = Some((nonce.clone(), clock_ms));
        clock_ms
    }

    /// Takes the requested pre-change snapshot of the node's member.
    fn take_snapshot(
        &self,
        member: &EtcdMember,
        status: &mut EtcdMemberStatus,
    ) -> Result<(), Problem> {
        let Some(seat) = active_seat(member) else { return Ok(()) };
        let Some(id) = &seat.snapshot else { return Ok(()) };
        let cluster = &member.spec.cluster_name;
        self.snapshot.ensure(&self.agent, id, &self.changed, || {
            let request = snapshot::Request {
                id: id.clone(),
                cluster: cluster.clone(),
                source: snapshot::Source::Member,
                endpoint: seat.order.client_url.clone(),
                pki: self.agent.args.paths(cluster).pki(),
            };
            snapshot::take(Arc::clone(&self.agent), request)
        });
        let outcome = self.snapshot.outcome(id).transpose();
        status.snapshot =
            outcome.map_err(|error| Problem::new(ProblemReason::NodeFiles, error.to_string()))?;
        Ok(())
    }

    /// Completes a successful image check with whether that etcd reads the member's log.
    fn check_wal(
        &mut self,
        member: &EtcdMember,
        status: &mut EtcdMemberStatus,
    ) -> Result<(), Problem> {
        if let (Some(seat), Some(check)) = (&member.spec.seat, &mut status.image_check)
            && !check.version.is_empty()
        {
            let (cluster, name) = (&member.spec.cluster_name, &seat.order.member_name);
            check.reads_log = self.wal_check.reconcile(
                &self.agent,
                cluster,
                name,
                &check.version,
                &self.changed,
            )?;
        }
        Ok(())
    }
}

/// Fails if a mounted directory was deleted on the node.
pub(crate) fn check_mounts(args: &AgentArgs) -> Result<(), AgentError> {
    let mounts = [&args.static_pod_path, &args.data_root, &args.operator_root];
    let adopted = args.adopted_data();
    let mut mounts = mounts.into_iter().chain(&adopted);
    let Some(path) = mounts.find(|path| is_deleted(path)) else { return Ok(()) };
    tracing::error!(
        path = %path.display(),
        "the directory was deleted or re-created, and this container still mounts the old one; \
         exiting so that the kubelet mounts the new one"
    );
    Err(AgentError::DirectoryDeleted(path.clone()))
}

/// Whether a directory was deleted, and is reachable only through a mount or an open handle.
fn is_deleted(directory: &Path) -> bool {
    std::fs::metadata(directory).is_ok_and(|metadata| metadata.nlink() == 0)
}

fn count_connections(
    args: &AgentArgs,
    member: &EtcdMember,
    status: &mut EtcdMemberStatus,
) -> Result<(), Problem> {
    let spec = &member.spec;
    if spec.count_clients.is_empty() && spec.count_operator_connections.is_empty() {
        return Ok(());
    }
    let all = sockets::read(args)?;
    status.clients = sockets::clients(&all, &parse_addresses(&spec.count_clients));
    status.operator_connections = sockets::operator_connections(
        &all,
        &parse_addresses(&spec.count_operator_connections),
        args.controller_uid,
        &sockets::own_inodes(&args.proc),
    );
    Ok(())
}

/// Validation has ensured that all of them parse.
fn parse_addresses(list: &[String]) -> Vec<SocketAddr> {
    list.iter().filter_map(|address| address.parse().ok()).collect()
}

/// Reports the reason of the first problem, and the messages of all.
fn report_problems(status: &mut EtcdMemberStatus, problems: &[Problem]) {
    status.problem = problems.first().map(|problem| problem.reason.to_string()).unwrap_or_default();
    status.problem_message =
        problems.iter().map(|problem| problem.message.as_str()).collect::<Vec<_>>().join("; ");
}

#[cfg(test)]
mod tests;
