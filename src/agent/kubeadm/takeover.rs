//! Stops kubeadm's etcd while the keeper waits for its data and the relay for its port. No step
//! needs the API, which may be served by this very etcd.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_node::contract::Takeover;
use etcd_operator_types::{KeeperReason, Timestamp};
use rustix::process::Signal;

use super::api_server::{self, ApiServer, ApiServerError};
use super::{Refusal, inspect};
use crate::args::AgentArgs;
use crate::context::MemberContext;
use crate::host::{files, processes, sockets};
use crate::member::seat::{self, RestartBlocked};
use crate::problem::Problem;
use crate::relay::Relay;
use crate::task::Task;

/// kubeadm's etcd is signalled only within this time after the keeper began to wait. The keeper
/// gives up after 30 s, and etcd may take 14 s to close its ports.
const SIGNAL_WINDOW: Duration = Duration::from_secs(10);
/// etcd drains its two listeners one after the other, for up to 7 s each.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(16);
/// The delay from the closing of the listeners to SIGKILL, in which the requests in flight finish.
/// etcd would keep its watches open for 7 s more.
const KILL_DELAY: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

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
    RelayUnhealthy,
    #[error("the other members are not a quorum: {0}")]
    Quorum(#[from] RestartBlocked),
    #[error("{0} processes look like kubeadm's etcd")]
    Processes(usize),
    #[error("the keeper is no longer waiting")]
    KeeperNotWaiting,
    #[error("cannot signal etcd: {0}; the agent needs hostPID and the capability KILL")]
    Signal(#[from] std::io::Error),
}

/// Starts the takeover if the keeper is waiting for it. Returns why the last attempt failed.
pub(super) fn reconcile(context: &MemberContext, task: &Task<()>) -> Option<String> {
    let id = &context.active_seat()?.order.adopt.as_ref()?.id;
    if is_keeper_waiting(context) {
        task.run(context, id, stop_etcd(context.clone()));
    }
    task.outcome(id)?.err().map(|error| format!("kubeadm's etcd was not stopped: {error}"))
}

fn is_keeper_waiting(context: &MemberContext) -> bool {
    let state = files::read_state(&context.paths()).unwrap_or_default();
    let since = state.kubeadm.as_ref().map_or(0, |keeper| keeper.since_ms);
    state.reason() == Some(KeeperReason::Adopting)
        && clock::now().since(Timestamp::from_millis(since)) < SIGNAL_WINDOW
}

async fn stop_etcd(context: MemberContext) -> Result<(), TakeoverError> {
    let (args, host) = (context.args(), &context.agent.host);
    let etcd = inspect(args)?.member;
    let port = Relay::new(args, context.cluster()).config()?.map(|config| config.port);
    let relay = host.relay_status(port.ok_or(TakeoverError::RelayUnhealthy)?).await;
    relay.and_then(|status| status.home).ok_or(TakeoverError::RelayUnhealthy)?;
    let seat = context.active_seat().ok_or(TakeoverError::KeeperNotWaiting)?;
    let request = seat.order.adopt.as_ref().ok_or(TakeoverError::KeeperNotWaiting)?;
    if !request.overruled {
        seat::others_are_a_quorum(&context, seat).await?;
    }
    let pids = processes::boot_etcds(&args.proc, etcd.client);
    let [pid] = pids[..] else { return Err(TakeoverError::Processes(pids.len())) };
    let addresses = [etcd.client, etcd.loopback];
    let listeners = listeners_at(args, &addresses)?;
    let connections = if ApiServer::read(args)?.uses_only(etcd.loopback) {
        let open = api_server::connections(&sockets::read(args)?, etcd.loopback);
        Some(open).filter(|open| *open > 0).ok_or(TakeoverError::NoClient)?
    } else {
        0
    };
    let takeover = Takeover { id: request.id.clone(), connections };
    files::write_json(&context.paths().takeover(), &takeover, files::SECRET)?;
    if !is_keeper_waiting(&context) {
        return Err(TakeoverError::KeeperNotWaiting);
    }
    tracing::info!(pid, "stopping kubeadm's etcd");
    host.signal(&args.proc, pid, etcd.client, Signal::TERM)?;
    let signalled = clock::instant();
    // The relay listens at the same address soon, so the sockets are told apart by their inodes.
    while signalled.elapsed() < DRAIN_TIMEOUT
        && listeners_at(args, &addresses)?.iter().any(|inode| listeners.contains(inode))
    {
        clock::sleep(POLL_INTERVAL).await;
    }
    tracing::info!(after = ?signalled.elapsed(), "kubeadm's etcd has closed its client ports");
    clock::sleep(KILL_DELAY).await;
    host.signal(&args.proc, pid, etcd.client, Signal::KILL)?;
    Ok(())
}

/// The inodes of the sockets that listen at these addresses.
fn listeners_at(args: &AgentArgs, addresses: &[SocketAddr]) -> Result<Vec<u64>, Problem> {
    let all = sockets::read(args)?;
    let listeners = addresses.iter().filter_map(|address| sockets::listener(&all, address));
    Ok(listeners.map(|socket| socket.inode).collect())
}
