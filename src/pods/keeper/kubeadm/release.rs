//! Gives a running member back to kubeadm's pod.

use std::time::Duration;

use etcd_operator_node::contract::{Order, Paths};
use etcd_operator_node::kubeadm::Listeners;
use etcd_operator_node::render::{InitialCheck, Start};
use etcd_operator_types::{KeeperPhase, KeeperReason};

use super::Kubeadm;
use super::facts::is_in_environment;
use super::runner::{consume_request, fail_request};
use super::takeover::{POLL, is_peer_port_open};
use crate::clock::instant;
use crate::keeper::{Keeper, Next};
use crate::process::child::{Child, Environment};
use crate::process::events::Event;
use crate::process::readiness::{self, Check, Target};
use crate::process::running::Running;

/// How long the keeper's etcd may drain. It must be gone before the kubelet starts kubeadm's, which
/// would otherwise fail and wait for its backoff. The relays repeat the requests in flight.
const DRAIN: Duration = Duration::from_millis(400);
/// kubeadm's etcd counts as failed if it has opened its peer port, and closed it for this long.
const GONE_AFTER: Duration = Duration::from_secs(5);
/// How long the keeper waits for kubeadm's etcd if it may not take the member back. The kubelet's
/// longest backoff is 5 min.
const LONGEST_BACKOFF: Duration = Duration::from_secs(330);

impl Kubeadm {
    /// Stops etcd and waits for kubeadm's. Takes the member back if that does not become ready,
    /// unless the keeper's own takeover has failed or the release is local.
    pub(super) async fn release(&mut self, keeper: &mut Keeper, running: &Running) -> Next {
        // This comes first, because the agent replaces the pod of a keeper that has nothing to do.
        keeper.publish(KeeperPhase::Waiting, KeeperReason::Releasing, "");
        consume_request(keeper);
        let failure = self.trial_failure();
        let may_take_back = failure.is_none() && !keeper.paths.released_flag().exists();
        // The failure is saved before etcd stops, so that a reboot does not repeat the takeover.
        if let Some(why) = failure {
            fail_request(keeper, why);
        }
        self.set_held(keeper, false);
        let mut next = keeper.stop_etcd(&running.etcd, DRAIN).await;
        keeper.file.state.etcd_pid = None;
        let mut private = self.start_private_etcd(keeper, &running.order);
        let timeout = if may_take_back { keeper.args.timing.release } else { LONGEST_BACKOFF };
        let mut deadline = instant() + timeout;
        let of_kubeadm = self.with_manifest_urls(&running.order);
        while next == Next::Decide {
            if let Some(etcd) = private.take_if(|etcd| self.must_stop(&keeper.paths, etcd)) {
                next = keeper.stop_etcd(&etcd, DRAIN).await;
            }
            if is_peer_port_open(&of_kubeadm).await {
                deadline = instant() + GONE_AFTER;
                if let Some(etcd) = private.take() {
                    next = keeper.stop_etcd(&etcd, DRAIN).await;
                }
                let target = Target::with_fallback(&of_kubeadm, &keeper.paths);
                if readiness::is_ready(target, Check::Serving).await {
                    break;
                }
            } else if instant() >= deadline {
                if may_take_back {
                    self.set_held(keeper, true);
                    let why = "kubeadm's etcd pod did not become ready; see its log";
                    fail_request(keeper, why.into());
                }
                break;
            }
            if keeper.events.next(instant() + POLL).await == Event::Terminate {
                next = Next::Terminate;
            }
            // The wait may have consumed its SIGCHLD, for which `stop_etcd` would wait for ever.
            private.take_if(|etcd| etcd.reap().is_some());
        }
        if let Some(etcd) = private
            && keeper.stop_etcd(&etcd, DRAIN).await == Next::Terminate
        {
            next = Next::Terminate;
        }
        keeper.record_stop();
        next
    }

    /// Whether an administrator has stopped the member or replaced its data. Further writes would
    /// be lost.
    fn must_stop(&mut self, paths: &Paths, etcd: &Child) -> bool {
        let manifest = self.manifest();
        self.is_removed(manifest) || self.data_mismatch(paths, etcd.pid()).is_some()
    }

    /// Keeps the member running on loopback ports until kubeadm's etcd is there, if the quorum may
    /// depend on it. The kubelet needs the API to replace the stand-in. After a failed takeover the
    /// health of the other members is unknown.
    fn start_private_etcd(&self, keeper: &Keeper, order: &Order) -> Option<Child> {
        let state = &keeper.file.state;
        let has_failed = state.kubeadm.as_ref().is_some_and(|state| state.failure.is_some());
        // The list may still be empty soon after etcd's start. That counts as a small cluster.
        if !has_failed && state.known_endpoints.len() > 2 {
            return None;
        }
        let (version, start) = (keeper.version.as_ref()?, Start::Data(InitialCheck::Off));
        let arguments = self.arguments(0);
        let flags = arguments.render(order, version, &start, Listeners::Private, is_in_environment);
        Child::spawn(&keeper.args.etcd, &flags.ok()?, None, Environment::Inherited)
            .inspect_err(|error| tracing::error!(%error, "cannot start etcd"))
            .ok()
    }
}
