//! Takes the member over from kubeadm's pod, and gives it back.

use std::net::SocketAddr;
use std::ops::ControlFlow::{self, Break, Continue};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_node::contract::{KubeadmState, Order};
use etcd_operator_node::disk;
use etcd_operator_node::kubeadm::Listeners;
use etcd_operator_node::render::{InitialCheck, Start};
use etcd_operator_node::state_file::insert_unique;
use etcd_operator_types::url::strict_address;
use etcd_operator_types::{KeeperPhase, KeeperReason};
use tokio::net::TcpStream;

use super::stop::{AfterStop, StopCause};
use crate::clock::{instant, now};
use crate::keeper::{Keeper, Next};
use crate::kubeadm::facts::{Kubeadm, request};
use crate::kubeadm::table::{self, Custody, Data, Holding, ManifestFact, Request};
use crate::probes::Readiness;
use crate::process::child::{Child, Environment, reap_orphans};
use crate::process::events::Event;
use crate::process::readiness::{self, Check, ReadinessWatch, Target};
use crate::process::running::Running;
use crate::start::table::Decision;

/// How often the keeper looks for kubeadm's etcd, while the member is down.
const POLL: Duration = Duration::from_millis(20);
/// How long the keeper's etcd may drain. It must be gone before the kubelet starts kubeadm's, which
/// would otherwise fail and wait for its backoff. The relays repeat the requests in flight.
const DRAIN: Duration = Duration::from_millis(400);
/// How long kubeadm's etcd may be gone after it has appeared.
const GONE_AFTER: Duration = Duration::from_secs(5);
/// How long kubeadm's etcd is awaited after a failed takeover. The kubelet's longest backoff is
/// 5 min.
const LONGEST_BACKOFF: Duration = Duration::from_secs(330);

impl Keeper {
    /// Returns `None` if the keeper is to run the member.
    pub(super) fn settle_custody(&mut self) -> Option<Next> {
        let kubeadm = self.kubeadm.as_mut()?;
        kubeadm.note_interrupted_trial(&self.file.state);
        let facts = kubeadm.facts(&self.paths, &self.file.state, self.order.as_ref());
        let (custody, names_other_data) =
            (table::decide(&facts), kubeadm.names_other_data(&self.paths));
        let trial_failure = kubeadm.trial_failure();
        kubeadm.was_stopped |= facts.manifest == ManifestFact::Absent;
        if (kubeadm.was_stopped || kubeadm.data_dir.is_moved()) && custody != Custody::Stop {
            tracing::info!("exiting, so that the data directory is mounted again");
            return Some(Next::Exit(ExitCode::SUCCESS));
        }
        let reason = match custody {
            Custody::Stop => {
                let detail = kubeadm.error.clone().unwrap_or_default();
                return Some(self.wait(
                    KeeperPhase::Waiting,
                    KeeperReason::ManifestMissing,
                    &detail,
                ));
            }
            Custody::Hold | Custody::Adopt => {
                // The request is recorded first, so that it is not carried out again after a
                // reboot.
                if custody == Custody::Adopt || facts.request == Request::Adopt {
                    self.consume_request();
                }
                if custody == Custody::Adopt {
                    // Without the relay on its port, the API server would have no etcd.
                    if let Err(error) = self.kubeadm.as_ref()?.mark_held(true) {
                        self.fail_request(format!("the keeper cannot signal the relay: {error}"));
                        return Some(Next::Decide);
                    }
                    self.kubeadm_state().is_on_trial = true;
                }
                self.set_holding(true);
                self.begin_trial();
                self.kubeadm.as_mut()?.failing_since.get_or_insert_with(instant);
                return names_other_data
                    .then(|| self.wait(KeeperPhase::Waiting, KeeperReason::ManifestMismatch, ""));
            }
            Custody::StandAside | Custody::Release => {
                let stalled = format!("the keeper could not run etcd: {}", self.file.state.message);
                self.consume_request();
                if facts.holding == Holding::Failed {
                    self.fail_request(trial_failure.unwrap_or(stalled));
                }
                self.set_holding(false);
                self.watch_stock();
                if facts.data == Data::Own {
                    KeeperReason::StoodAside
                } else {
                    KeeperReason::ForeignData
                }
            }
        };
        Some(self.wait(KeeperPhase::Waiting, reason, ""))
    }

    /// Keeps the member from kubeadm's pod if the keeper has a reason not to run it. `None` stands
    /// for a recovery.
    pub(super) fn note_decision(&mut self, decision: Option<Decision>) {
        let Some(kubeadm) = &mut self.kubeadm else { return };
        // Foreign data is the result of a restore by hand, and kubeadm may add another member in
        // place of a removed one.
        let is_failing = matches!(
            decision,
            Some(
                Decision::Start(_)
                    | Decision::Wait(KeeperReason::ForeignData)
                    | Decision::Stop(KeeperReason::MemberRemoved)
            )
        );
        kubeadm.failing_since.take_if(|_| !is_failing);
    }

    /// Stops etcd if the manifest is gone, the data is replaced, the member is to be released, or
    /// its takeover has failed.
    pub(super) fn check_custody(&mut self, running: &Running) -> ControlFlow<StopCause> {
        let Some(kubeadm) = &mut self.kubeadm else { return Continue(()) };
        let (order, state) = (self.order.as_ref(), &self.file.state);
        let facts = match request(order, state) {
            // Only a release depends on the data, which is costly to read.
            Request::Release => kubeadm.facts(&self.paths, state, order),
            request => table::Facts {
                manifest: kubeadm.manifest(),
                holding: kubeadm.trial_failure().map_or(Holding::Yes, |_| Holding::Failed),
                request,
                data: Data::Own,
            },
        };
        // Writes that are acknowledged from now on would be lost at the next cold start.
        if kubeadm.names_other_data(&self.paths) {
            return Break(StopCause::Stop(KeeperReason::ManifestMismatch));
        }
        if kubeadm.data_dir.is_moved()
            || running.was_ready && kubeadm.data_dir.is_member_replaced(running.etcd.pid())
        {
            tracing::warn!("etcd's data was moved away while it ran");
            return Break(StopCause::Stop(KeeperReason::ForeignData));
        }
        // A keeper that was upgraded beside its running etcd has no earlier reading of the file.
        let is_unreadable = kubeadm.error.is_some();
        kubeadm.was_stopped |= facts.manifest == ManifestFact::Absent && !is_unreadable;
        if running.was_ready {
            kubeadm.failing_since = None;
        }
        let is_serving = self.health.readiness() == Readiness::Ready;
        let state = self.kubeadm_state();
        if state.is_serving != is_serving {
            (state.is_serving, state.since_ms) = (is_serving, now().as_millis());
            self.save("etcd's readiness");
        }
        match table::decide(&facts) {
            Custody::Stop if is_unreadable => Continue(()),
            Custody::Stop => Break(StopCause::Stop(KeeperReason::ManifestMissing)),
            Custody::Release => Break(StopCause::Release),
            Custody::StandAside if facts.holding == Holding::Failed => Break(StopCause::Release),
            Custody::Hold | Custody::Adopt | Custody::StandAside => Continue(()),
        }
    }

    /// Waits until the agent has stopped kubeadm's etcd. That frees its locks a moment before its
    /// ports.
    pub(super) async fn await_data(&mut self, order: &Order) -> Next {
        self.publish(KeeperPhase::Waiting, KeeperReason::Adopting, "");
        let deadline = instant() + self.args.timing.retry;
        while instant() < deadline {
            if disk::lock(&self.paths.data).is_ok() && !is_listening(order).await {
                break;
            }
            if self.pause().await == AfterStop::Terminate {
                return self.terminate();
            }
        }
        Next::Decide
    }

    /// Gives the member to kubeadm's pod. Takes it back if that does not become ready, unless the
    /// keeper's own takeover has failed.
    pub(super) async fn release(&mut self, running: &Running) -> Next {
        // This comes first, because the agent replaces the pod of a keeper that has nothing to do.
        self.publish(KeeperPhase::Waiting, KeeperReason::Releasing, "");
        self.consume_request();
        let failure = self.kubeadm.as_ref().and_then(Kubeadm::trial_failure);
        let may_take_back = failure.is_none();
        // It is on disk before anything else happens, so that no reboot leads to another attempt.
        if let Some(why) = failure {
            self.fail_request(why);
        }
        self.set_holding(false);
        let mut after = self.drain_briefly(&running.etcd).await;
        self.file.state.etcd_pid = None;
        let mut private = self.start_private(&running.order);
        let patience = if may_take_back { self.args.timing.release } else { LONGEST_BACKOFF };
        let mut deadline = instant() + patience;
        while after == AfterStop::Decide {
            if is_listening(&running.order).await {
                deadline = instant() + GONE_AFTER;
                if let Some(etcd) = private.take() {
                    after = self.drain_briefly(&etcd).await;
                }
                let target = Target::kubeadms(&running.order, &self.paths);
                if readiness::query(target, Check::Serving).await == Readiness::Ready {
                    break;
                }
            } else if instant() >= deadline {
                if may_take_back {
                    self.set_holding(true);
                    self.fail_request(
                        "kubeadm's etcd pod did not become ready; see its log".into(),
                    );
                }
                break;
            }
            private.take_if(|etcd| etcd.reap().is_some());
            if self.events.next(instant() + POLL).await == Event::Terminate {
                after = AfterStop::Terminate;
            }
        }
        if let Some(etcd) = private {
            self.drain_briefly(&etcd).await;
        }
        self.finish_stop(after)
    }

    /// The kubelet needs the API to replace the stand-in, so a member without which there is no
    /// quorum keeps serving until kubeadm's etcd is there. So does one whose takeover has failed,
    /// because nobody has checked the other members then.
    fn start_private(&self, order: &Order) -> Option<Child> {
        // The list is empty until the first poll after etcd's start has succeeded.
        let state = &self.file.state;
        let has_failed = state.kubeadm.as_ref().is_some_and(|state| state.failure.is_some());
        let is_needed = has_failed || state.known_endpoints.len() <= 2;
        let kubeadm = self.kubeadm.as_ref().filter(|_| is_needed)?;
        let start = Start::Data(InitialCheck::Off);
        let flags = kubeadm.flags(order, self.version.as_ref()?, &start, Listeners::Private, 0);
        Child::spawn(&self.args.etcd, &flags.ok()?, None, Environment::Inherited)
            .inspect_err(|error| tracing::error!(%error, "cannot start etcd"))
            .ok()
    }

    async fn drain_briefly(&mut self, etcd: &Child) -> AfterStop {
        etcd.terminate();
        self.wait_for_exit(etcd, Some(instant() + DRAIN)).await
    }

    async fn pause(&mut self) -> AfterStop {
        match self.events.next(instant() + POLL).await {
            Event::Terminate => return AfterStop::Terminate,
            Event::ChildExited => reap_orphans(),
            Event::Timeout => {}
        }
        AfterStop::Decide
    }

    /// The node's quorum guard asks the keeper whether the member is ready, also while kubeadm's
    /// pod runs it.
    fn watch_stock(&mut self) {
        if let (Some(kubeadm), Some(order)) = (&mut self.kubeadm, &self.order) {
            let (target, interval) =
                (Target::kubeadms(order, &self.paths), self.args.timing.ready_poll);
            let start = || ReadinessWatch::start(target, interval, Arc::clone(&self.health));
            kubeadm.stock_readiness.get_or_insert_with(start);
        }
    }

    fn kubeadm_state(&mut self) -> &mut KubeadmState {
        self.file.state.kubeadm.get_or_insert_default()
    }

    fn set_holding(&mut self, holds: bool) {
        let state = self.kubeadm_state();
        let is_change = state.holds != holds;
        if is_change {
            state.since_ms = now().as_millis();
        }
        (state.holds, state.is_serving) = (holds, false);
        state.is_on_trial &= holds;
        if holds {
            state.findings.clear();
        }
        if is_change {
            self.save("who runs the member");
        }
        if let Some(kubeadm) = &mut self.kubeadm {
            // The failure is logged, and each decision tries again.
            let _ = kubeadm.mark_held(holds);
            kubeadm.trial.take_if(|_| !holds);
            kubeadm.stock_readiness.take_if(|_| holds);
            kubeadm.failing_since.take_if(|_| !holds);
        }
    }

    fn consume_request(&mut self) {
        let Some(order) = &self.order else { return };
        let state = &mut self.file.state;
        let mut requests = order.adopt.iter().chain(&order.release);
        if let Some(request) = requests.find(|request| !state.has_consumed(&request.id)) {
            // Sequences only increase, so an earlier request never returns.
            state.consumed.retain(|id| !id.starts_with("adopt-") && !id.starts_with("release-"));
            insert_unique(&mut state.consumed, &request.id);
            state.kubeadm.get_or_insert_default().failure = None;
            self.save("request carried out");
        }
    }

    fn fail_request(&mut self, why: String) {
        tracing::error!("{why}");
        self.kubeadm_state().failure = Some(why);
        self.save("request failed");
    }
}

/// Whether another etcd has the member's peer port.
async fn is_listening(order: &Order) -> bool {
    let connect = |address: SocketAddr| tokio::time::timeout(DRAIN, TcpStream::connect(address));
    match strict_address(&order.etcd.peer_url) {
        Some(address) => matches!(connect(address).await, Ok(Ok(_))),
        None => false,
    }
}
