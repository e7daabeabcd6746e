//! The keeper's state in memory, and the updates of it that several steps share.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_operator_etcd::client::Members;
use etcd_operator_node::binary::{HashedFile, OWN};
use etcd_operator_node::contract::{DrainStep, Order, Paths, State};
use etcd_operator_node::files::{Stamp, stamp};
use etcd_operator_node::lineage::Record;
use etcd_operator_node::order;
use etcd_operator_node::state_file::{StateFile, insert_unique};
use etcd_operator_types::url::strict_address;
use etcd_operator_types::{EtcdVersion, KeeperPhase, KeeperReason, MemberId};

use crate::args::KeeperArgs;
use crate::backoff::Backoff;
use crate::kubeadm::facts::Kubeadm;
use crate::probes::Health;
use crate::process::events::Events;

/// The keeper of one member.
pub struct Keeper {
    pub args: KeeperArgs,
    pub paths: Paths,
    pub file: StateFile,
    pub health: Arc<Health>,
    pub events: Events,
    /// The order that is in effect.
    pub order: Option<Order>,
    /// The version of the image's etcd, once it is known.
    pub version: Option<EtcdVersion>,
    /// The member that the order named when the state file was lost. It may have run on this node.
    pub unknown_history: Option<MemberId>,
    pub backoff: Backoff,
    pub upgrade: UpgradeTracker,
    pub kubeadm: Option<Kubeadm>,
    /// The ID of a pending recovery request, and when this process first saw it without a quorum.
    pub recovery_seen: Option<(String, Instant)>,
    order_stamp: Stamp,
    last_logged: Option<(KeeperPhase, KeeperReason)>,
}

/// What the keeper keeps in memory about in-place upgrades.
pub struct UpgradeTracker {
    pub own_binary: HashedFile,
    pub next_binary: HashedFile,
    pub probation: Option<Probation>,
    /// No upgrade is attempted before this time.
    pub retry_at: Option<Instant>,
    /// The hash of an unexpected `bin/keeper.next` that has already been logged.
    pub logged_mismatch: Option<String>,
}

/// What a new keeper has to show before it is installed.
pub struct Probation {
    /// The earliest time at which it ends.
    pub until: Instant,
    /// When the keeper gives up.
    pub deadline: Instant,
    /// The PID of the etcd that it has inherited, if one was running.
    pub inherited: Option<u32>,
    /// Whether the node's relay served an API server at its start, once that is known.
    pub had_api_server: Option<bool>,
}

/// What the main loop does after a step.
pub enum Next {
    /// Decide again immediately.
    Decide,
    /// Decide again after this time, or when the order changes.
    Idle(Duration),
    /// Exit the process.
    Exit(ExitCode),
}

impl Keeper {
    pub fn new(args: KeeperArgs, file: StateFile, health: Arc<Health>, events: Events) -> Self {
        let paths = args.paths();
        let upgrade = UpgradeTracker {
            own_binary: HashedFile::new(OWN.into()),
            next_binary: HashedFile::new(paths.keeper_next()),
            probation: None,
            retry_at: None,
            logged_mismatch: None,
        };
        Self {
            kubeadm: args
                .kubeadm
                .clone()
                .map(|kubeadm| Kubeadm::new(kubeadm, &paths.data, args.timing.stall)),
            args,
            paths,
            file,
            health,
            events,
            order: None,
            version: None,
            unknown_history: None,
            backoff: Backoff::default(),
            upgrade,
            recovery_seen: None,
            order_stamp: None,
            last_logged: None,
        }
    }

    /// Whether the order file has changed since it was last loaded.
    pub fn order_file_changed(&self) -> bool {
        stamp(&self.paths.order()) != self.order_stamp
    }

    /// Loads the order, and records the result in the state. Returns whether a different order is
    /// now in effect.
    pub fn load_order(&mut self) -> bool {
        let path = self.paths.order();
        // The stamp is taken first, so that a change during the read is noticed next time.
        self.order_stamp = stamp(&path);
        let state = &mut self.file.state;
        let loaded = order::load(&path, state);
        let refused = loaded.refused.map(|refusal| refusal.to_string());
        if let Some(why) = refused.as_ref().filter(|_| refused != state.order_refused) {
            tracing::warn!(why, "ignoring order.json");
        }
        state.order_refused = refused;
        if let (Some(order), None) = (&loaded.order, &state.order_refused) {
            accept(state, order);
        }
        let changed = loaded.order != self.order;
        self.order = loaded.order;
        changed
    }

    /// Reports what the keeper is doing in the state file, the readiness probe and the log.
    pub fn publish(&mut self, phase: KeeperPhase, reason: KeeperReason, detail: &str) {
        let message = match detail {
            "" => reason.message().to_owned(),
            detail => format!("{} ({detail})", reason.message()),
        };
        if self.last_logged != Some((phase, reason)) {
            tracing::info!(?phase, ?reason, message, "keeper");
            self.last_logged = Some((phase, reason));
        }
        self.health.set_text(format!("{phase} {reason}: {message}"));
        let state = &mut self.file.state;
        (state.phase, state.reason, state.message) = (phase, reason.to_string(), message);
        self.save("keeper phase");
    }

    /// Publishes why etcd is not running, and waits for the next decision.
    pub fn wait(&mut self, phase: KeeperPhase, reason: KeeperReason, detail: &str) -> Next {
        self.publish(phase, reason, detail);
        Next::Idle(self.args.timing.retry)
    }

    /// Saves the state and logs a failure. Returns whether the state is on disk.
    pub fn save(&mut self, what: &'static str) -> bool {
        let result = self.file.save();
        if let Err(error) = &result {
            tracing::error!(%error, what, "cannot write the state file");
        }
        result.is_ok()
    }

    /// Records that the keeper exits because it was told to.
    pub fn terminate(&mut self) -> Next {
        // A requested exit is not a failure of a keeper on probation, so its upgrade is repeated.
        if self.end_probation() {
            self.file.state.upgrade = None;
        }
        self.publish(KeeperPhase::Stopped, KeeperReason::Terminated, "");
        Next::Exit(ExitCode::SUCCESS)
    }

    /// Records the members' client URLs. The order's endpoints may all be down at the next start.
    pub fn record_endpoints(&mut self, list: &Members) {
        // A release counts these, and an adopted member may advertise more than one.
        let each = if self.kubeadm.is_some() { 1 } else { usize::MAX };
        let urls = list.members.iter().flat_map(|it| it.client_urls.iter().take(each).cloned());
        let mut endpoints: Vec<String> = urls.filter(|url| strict_address(url).is_some()).collect();
        endpoints.sort();
        endpoints.dedup();
        if !endpoints.is_empty() {
            self.file.state.known_endpoints = endpoints;
        }
    }

    /// Records that a recovery on another node has superseded this node's cluster.
    pub fn record_successor(&mut self, record: &Record) {
        let state = &mut self.file.state;
        state.superseded_by = Some(record.clone());
        for id in &record.supersedes {
            insert_unique(&mut state.superseded_clusters, id);
        }
    }

    /// Records the order's restart request as done, because etcd runs with the order's settings.
    pub fn consume_restart(&mut self, order: &Order) {
        if let Some(restart) = &order.restart {
            let consumed = &mut self.file.state.consumed;
            // Sequences only increase, so an earlier request never returns.
            consumed.retain(|id| !id.starts_with("restart-"));
            insert_unique(consumed, &restart.id);
        }
    }

    /// Records the result of the drain that is in progress, if there is one.
    pub fn finish_drain(&mut self, result: DrainStep) {
        let state = &mut self.file.state;
        if let Some(drain) = state.drain.as_mut().filter(|d| d.step == DrainStep::Signalled) {
            drain.step = result;
            insert_unique(&mut state.consumed, &drain.id);
        }
    }
}

fn accept(state: &mut State, order: &Order) {
    if state.last_order.as_deref() != Some(order) {
        tracing::info!(
            lineage = order.lineage,
            sequence = order.sequence,
            run = ?order.run,
            "accepted a new desired state"
        );
    }
    // A later recovery on this node must supersede all earlier clusters. Its data may come from the
    // very first one, and then has no record of the others.
    if let Some(previous) = state.last_order.as_ref().and_then(|last| last.cluster_id.as_ref()) {
        insert_unique(&mut state.superseded_clusters, previous);
    }
    state.superseded_clusters.retain(|id| order.cluster_id.as_ref() != Some(id));
    (state.order_lineage, state.order_sequence) = (order.lineage, order.sequence);
    state.last_order = Some(Box::new(order.clone()));
}
