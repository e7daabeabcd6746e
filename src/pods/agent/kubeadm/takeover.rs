//! Stops kubeadm's etcd while the keeper waits for its data and the relay for its port. No step
//! needs the API, which may be served by this very etcd.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use etcd_operator_api::member::KubeadmStatus;
use etcd_operator_client::clock;
use etcd_operator_node::contract::{Paths, Takeover};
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
/// How many requests in a row must fail to stop kubeadm's etcd before the takeover counts as
/// failed. A busy machine can explain fewer.
const ATTEMPTS: usize = 3;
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
    #[error("cannot signal etcd: {0}; the agent needs hostPID and the capability KILL")]
    Signal(#[from] std::io::Error),
}

/// The takeovers on this node. The controller repeats one that ends without a failure.
#[derive(Default)]
pub(super) struct Takeovers {
    task: Task<Attempt>,
    /// The last requests in a row for which kubeadm's etcd could not be stopped.
    obstacles: BTreeSet<String>,
}

impl Takeovers {
    /// Starts the takeover if the keeper is waiting for it, and reports why it has failed.
    pub(super) fn reconcile(&mut self, context: &MemberContext, status: &mut KubeadmStatus) {
        let Some(request) = context.active_seat().and_then(|seat| seat.order.adopt.as_ref()) else {
            return;
        };
        if is_keeper_waiting(context) {
            self.task.run(context, &request.id, stop_etcd(context.clone()));
        }
        match self.task.outcome(&request.id) {
            None | Some(Ok(Attempt::TooLate)) => {}
            Some(Ok(Attempt::Stopped)) => self.obstacles.clear(),
            // The keeper has given up, and this error is the better explanation.
            Some(Err(error)) if !status.failure.is_empty() => {
                status.failure = format!("kubeadm's etcd was not stopped: {error}");
                self.obstacles.clear();
            }
            Some(Err(error)) => self.note_obstacle(&context.paths(), &request.id, &error),
        }
    }

    fn note_obstacle(&mut self, paths: &Paths, request: &str, error: &str) {
        if !self.obstacles.insert(request.to_owned()) {
            return;
        }
        tracing::warn!(%error, "kubeadm's etcd was not stopped");
        // With this file the keeper records a failure, which outlasts the agent and a reboot.
        let takeover = Takeover { id: request.to_owned(), connections: 1 };
        if self.obstacles.len() >= ATTEMPTS
            && let Err(problem) = files::write_json(&paths.takeover(), &takeover, files::SECRET)
        {
            tracing::warn!(error = problem.message, "cannot record the failed takeover");
        }
    }
}

#[derive(Clone, Copy)]
enum Attempt {
    Stopped,
    /// The keeper might give up before etcd has stopped, so etcd was not signalled.
    TooLate,
}

fn is_keeper_waiting(context: &MemberContext) -> bool {
    let state = files::read_state(&context.paths()).unwrap_or_default();
    let since = state.kubeadm.as_ref().map_or(0, |keeper| keeper.since_ms);
    state.reason() == Some(KeeperReason::Adopting)
        && clock::now().since(Timestamp::from_millis(since)) < SIGNAL_WINDOW
}

async fn stop_etcd(context: MemberContext) -> Result<Attempt, TakeoverError> {
    let args = context.args();
    let host = &context.agent.host;
    let etcd = inspect(args)?.member;
    let port = Relay::new(args, context.cluster()).config()?.map(|config| config.port);
    let relay = host.relay_status(port.ok_or(TakeoverError::RelayUnhealthy)?).await;
    relay.and_then(|status| status.home).ok_or(TakeoverError::RelayUnhealthy)?;
    let Some(seat) = context.active_seat() else { return Ok(Attempt::TooLate) };
    let Some(request) = &seat.order.adopt else { return Ok(Attempt::TooLate) };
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
        tracing::warn!("too late to stop kubeadm's etcd; waiting for another request");
        // Without this file, the keeper knows that nothing was stopped.
        files::remove(&context.paths().takeover())?;
        return Ok(Attempt::TooLate);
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
    Ok(Attempt::Stopped)
}

/// The inodes of the sockets that listen at these addresses.
fn listeners_at(args: &AgentArgs, addresses: &[SocketAddr]) -> Result<Vec<u64>, Problem> {
    let all = sockets::read(args)?;
    let listeners = addresses.iter().filter_map(|address| sockets::listener(&all, address));
    Ok(listeners.map(|socket| socket.inode).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_obstacle_that_lasts_for_three_requests_is_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::of(dir.path().into(), dir.path().into());
        std::fs::create_dir(dir.path().join("agent")).unwrap();
        let mut takeovers = Takeovers::default();
        let fails = |request| {
            takeovers.note_obstacle(&paths, request, "no quorum");
            paths.takeover().exists()
        };
        assert_eq!(["1", "1", "1", "2", "3"].map(fails), [false, false, false, false, true]);
    }
}
