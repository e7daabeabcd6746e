//! Stops kubeadm's etcd while the keeper waits for its data and the relay for its port. No step
//! needs the API, which may be served by this very etcd.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_api::member::EtcdMember;
use etcd_operator_client::clock;
use etcd_operator_node::contract::{State, Takeover};
use etcd_operator_types::{KeeperReason, Timestamp};
use rustix::process::Signal;
use tokio::sync::Notify;

use super::api_server::{self, ApiServer, ApiServerError};
use super::{Refusal, Supported, inspect};
use crate::agent::Agent;
use crate::host::{files, processes, sockets};
use crate::job::Job;
use crate::member::seat::{self, RestartBlocked};
use crate::problem::Problem;
use crate::relay::Relay;
use crate::spec::active_seat;

/// How long after the keeper began to wait its etcd may be signalled. The keeper gives up after
/// 30 s, and etcd may take 14 s to close its ports.
const WINDOW: Duration = Duration::from_secs(10);
/// etcd drains its two listeners one after the other, for up to 7 s each.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(16);
/// The delay from the closing of the listeners to SIGKILL, in which the requests in flight finish.
/// etcd would keep its watches open for 7 s more.
const KILL_DELAY: Duration = Duration::from_millis(400);
const POLL: Duration = Duration::from_millis(20);

/// Why kubeadm's etcd was not stopped.
#[derive(Debug, thiserror::Error)]
enum TakeoverError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("{}", .0.message)]
    Node(#[from] Problem),
    #[error(transparent)]
    ApiServer(#[from] ApiServerError),
    #[error("the API server has no connection to etcd, so the takeover could not be verified")]
    NoClient,
    #[error("the relay is not healthy")]
    Relay,
    #[error("the other members are not a quorum: {0}")]
    Quorum(#[from] RestartBlocked),
    #[error("{0} processes look like kubeadm's etcd")]
    Processes(usize),
    #[error("the keeper is no longer waiting")]
    Late,
    #[error("cannot signal etcd: {0}; the agent needs hostPID and the capability KILL")]
    Signal(#[from] std::io::Error),
}

#[derive(Default)]
pub(crate) struct TakeoverJob(Job<(), TakeoverError>);

impl TakeoverJob {
    /// Starts the takeover if the keeper is waiting for it. Returns why the last attempt failed.
    pub(crate) fn reconcile(
        &self,
        agent: &Arc<Agent>,
        member: &Arc<EtcdMember>,
        changed: &Arc<Notify>,
    ) -> Option<String> {
        let id = &active_seat(member)?.order.adopt.as_ref()?.id;
        if is_awaited(agent, member) {
            self.0.ensure(agent, id, changed, || stop(Arc::clone(agent), Arc::clone(member)));
        }
        self.0.outcome(id)?.err().map(|error| format!("kubeadm's etcd was not stopped: {error}"))
    }
}

fn is_awaited(agent: &Agent, member: &EtcdMember) -> bool {
    let paths = agent.args.paths(&member.spec.cluster_name);
    let state: State = files::read_json(&paths.state()).ok().flatten().unwrap_or_default();
    let since = state.kubeadm.as_ref().map_or(0, |keeper| keeper.since_ms);
    state.reason() == Some(KeeperReason::Adopting)
        && clock::now().since(Timestamp::from_millis(since)) < WINDOW
}

/// Whether the node's member is run by a keeper at this moment.
pub(super) fn is_ours(agent: &Agent, found: &Supported) -> bool {
    let (proc, client) = (&agent.args.proc, found.member.client);
    processes::etcds(proc, client).len() > processes::boot_etcds(proc, client).len()
}

async fn stop(agent: Arc<Agent>, member: Arc<EtcdMember>) -> Result<(), TakeoverError> {
    let (args, host) = (&agent.args, &agent.host);
    let stock = inspect(args)?.member;
    let port = Relay::new(args, &member.spec.cluster_name).config()?.map(|config| config.port);
    let relay = host.relay_status(port.ok_or(TakeoverError::Relay)?).await;
    relay.and_then(|status| status.home).ok_or(TakeoverError::Relay)?;
    let seat = active_seat(&member).ok_or(TakeoverError::Late)?;
    let request = seat.order.adopt.as_ref().ok_or(TakeoverError::Late)?;
    if !request.overruled {
        seat::others_are_a_quorum(&agent, &member, seat).await?;
    }
    let pids = processes::boot_etcds(&args.proc, stock.client);
    let [pid] = pids[..] else { return Err(TakeoverError::Processes(pids.len())) };
    let addresses = [stock.client, stock.loopback];
    let listeners = listeners_at(&agent, &addresses)?;
    let connections = if ApiServer::read(args)?.uses_only(stock.loopback) {
        let open = api_server::connections(&sockets::read(args)?, stock.loopback);
        Some(open).filter(|open| *open > 0).ok_or(TakeoverError::NoClient)?
    } else {
        0
    };
    let takeover = Takeover { id: request.id.clone(), connections };
    files::write_json(&args.paths(&member.spec.cluster_name).takeover(), &takeover, files::SECRET)?;
    if !is_awaited(&agent, &member) {
        return Err(TakeoverError::Late);
    }
    tracing::info!(pid, "stopping kubeadm's etcd");
    host.signal(&args.proc, pid, stock.client, Signal::TERM)?;
    let signalled = clock::instant();
    // The relay listens at the same address soon, so the sockets are told apart by their inodes.
    while signalled.elapsed() < DRAIN_TIMEOUT
        && listeners_at(&agent, &addresses)?.iter().any(|inode| listeners.contains(inode))
    {
        clock::sleep(POLL).await;
    }
    tracing::info!(after = ?signalled.elapsed(), "kubeadm's etcd has closed its client ports");
    clock::sleep(KILL_DELAY).await;
    host.signal(&args.proc, pid, stock.client, Signal::KILL)?;
    Ok(())
}

fn listeners_at(agent: &Agent, addresses: &[SocketAddr]) -> Result<Vec<u64>, Problem> {
    let all = sockets::read(&agent.args)?;
    Ok(addresses
        .iter()
        .filter_map(|address| Some(sockets::listener(&all, address)?.inode))
        .collect())
}
