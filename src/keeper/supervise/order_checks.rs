//! What the order requests of a running etcd: a stop, a drain or a restart.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::{Duration, Instant};

use etcd_operator_node::contract::{NOT_DRAINED, Order, Restart, Run, Unless};
use etcd_operator_node::quorum::{self, Absence, QuorumError};
use etcd_operator_node::{identity, peers};
use etcd_operator_types::KeeperReason;
use tokio::task::JoinHandle;

use super::poller::Poller;
use super::stop::StopCause;
use crate::clock::instant;
use crate::keeper::Keeper;
use crate::process::running::{Running, comparable_flags};

/// How long the result of a quorum check stays valid. The loop normally picks it up within
/// [`crate::clock::Timing::order_poll`], but another step may have delayed that.
const QUORUM_CHECK_VALIDITY: Duration = Duration::from_millis(500);

/// The requests that wait for a quorum check.
pub struct OrderChecks {
    /// The ID of the drain that the order already had when the supervision started.
    initial_drain: Option<String>,
    /// The ID of the pending drain.
    drain: Option<String>,
    drain_quorum: Poller<QuorumCheck>,
    /// The ID of the pending restart.
    restart: Option<String>,
    restart_quorum: Poller<QuorumCheck>,
}

impl OrderChecks {
    pub fn new(keeper: &Keeper) -> Self {
        let drain = keeper.order.as_ref().and_then(|order| order.drain.as_ref());
        Self {
            initial_drain: drain.map(|drain| drain.id.clone()),
            drain: None,
            drain_quorum: Poller::new(keeper.args.timing.retry),
            restart: None,
            restart_quorum: Poller::new(keeper.args.timing.retry),
        }
    }
}

/// Whether the other voters are a quorum without this member.
struct QuorumCheck {
    result: Result<(), QuorumError>,
    finished: Instant,
}

impl QuorumCheck {
    fn is_stale(&self) -> bool {
        self.finished.elapsed() > QUORUM_CHECK_VALIDITY
    }
}

impl Keeper {
    /// Reacts to a new order: stops etcd if the order says so, and updates the pending drain.
    pub(super) fn apply_order(
        &mut self,
        running: &Running,
        checks: &mut OrderChecks,
    ) -> ControlFlow<StopCause> {
        let drain = self.pending_drain();
        // A drain takes precedence over a stop, so that a removal is always graceful.
        if let (None, Some(order)) = (&drain, &self.order) {
            match order.run {
                Run::Run => self.log_member_mismatch(order, running),
                Run::Wait => return Break(StopCause::Stop(KeeperReason::OrderedToWait)),
                Run::Stop => return Break(StopCause::Stop(KeeperReason::OrderedToStop)),
            }
        }
        if drain != checks.drain {
            checks.drain_quorum.restart();
            if self.file.state.message.starts_with(NOT_DRAINED) {
                self.file.state.message.clear();
                self.save("drain no longer pending");
            }
            checks.drain = drain;
        }
        Continue(())
    }

    /// A new member always has a new name. An order that contradicts the data is only logged, since
    /// it must not stop a healthy etcd.
    fn log_member_mismatch(&self, order: &Order, running: &Running) {
        if let Some(owner) = identity::newest(order, &self.file.state)
            && owner != running.owner
        {
            tracing::error!(
                ordered = %owner.member,
                running = %running.owner.member,
                "the desired state names a member other than the running one"
            );
        }
    }

    /// Starts the pending drain once the other voters can do without this member. The keeper checks
    /// that itself, because the request may be outdated.
    pub(super) async fn check_drain_request(
        &mut self,
        running: &Running,
        checks: &mut OrderChecks,
    ) -> ControlFlow<StopCause> {
        let Some(id) = &checks.drain else { return Continue(()) };
        // A drain that was already requested at the start may predate a power loss. There may then
        // be no controller to remove this member while it is down.
        let is_initial = checks.initial_drain == checks.drain;
        let absence = if is_initial { Absence::Temporary } else { Absence::Permanent };
        match checks.drain_quorum.poll(|| self.spawn_quorum_check(running, Some(absence))).await {
            Some(check) if check.is_stale() => checks.drain_quorum.restart(),
            Some(QuorumCheck { result: Ok(()), .. }) => return Break(StopCause::Drain(id.clone())),
            Some(QuorumCheck { result: Err(why), .. }) => self.postpone_drain(&why),
            None => {}
        }
        Continue(())
    }

    fn postpone_drain(&mut self, why: &QuorumError) {
        tracing::warn!(%why, "postponing the drain of etcd");
        let message = format!("{NOT_DRAINED}: {why}");
        if self.file.state.message != message {
            self.file.state.message = message;
            self.save("drain postponed");
        }
    }

    /// Stops etcd for a requested restart, once the request's condition allows it.
    pub(super) async fn check_restart_request(
        &mut self,
        running: &Running,
        checks: &mut OrderChecks,
    ) -> ControlFlow<StopCause> {
        let restart = if checks.drain.is_none() { self.pending_restart(running) } else { None };
        let id = restart.as_ref().map(|restart| restart.id.clone());
        if id != checks.restart {
            // A check that was started for another request does not apply to this one.
            checks.restart_quorum.restart();
            checks.restart = id;
        }
        let Some(restart) = restart else { return Continue(()) };
        let absence = match restart.unless {
            Unless::Never => None,
            Unless::QuorumLost => Some(Absence::Temporary),
        };
        match checks.restart_quorum.poll(|| self.spawn_quorum_check(running, absence)).await {
            Some(check) if check.is_stale() => checks.restart_quorum.restart(),
            Some(QuorumCheck { result: Ok(()), .. }) => {
                return Break(StopCause::Stop(KeeperReason::SettingsChanged));
            }
            Some(QuorumCheck { result: Err(why), .. }) => {
                tracing::warn!(%why, "postponing the restart of etcd with new settings");
            }
            None => {}
        }
        Continue(())
    }

    /// The order's restart request, unless it is done. If etcd already runs with the order's
    /// settings, the request is recorded as done.
    fn pending_restart(&mut self, running: &Running) -> Option<Restart> {
        let order = self.order.as_ref()?;
        let restart = order.restart.as_ref().filter(|r| !self.file.state.has_consumed(&r.id))?;
        if comparable_flags(order, &self.paths, self.version.as_ref()?) != running.flags {
            return Some(restart.clone());
        }
        self.consume_restart(&order.clone());
        self.save("restart not needed");
        None
    }

    /// Checks the other voters in the background. Without an `absence` the check always passes.
    fn spawn_quorum_check(
        &self,
        running: &Running,
        absence: Option<Absence>,
    ) -> JoinHandle<QuorumCheck> {
        let order = self.order.as_ref().unwrap_or(&running.order);
        let others = peers::other_endpoints(order, &self.file.state);
        let (pki, owner, timeout) = (self.paths.pki(), running.owner, self.args.timing.request);
        tokio::spawn(async move {
            let result = match absence {
                None => Ok(()),
                Some(absence) => {
                    quorum::check_without(&pki, &others, owner, absence, timeout).await
                }
            };
            QuorumCheck { result, finished: instant() }
        })
    }
}
