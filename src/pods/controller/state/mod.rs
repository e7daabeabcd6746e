//! What the controller keeps between the reconciles of one cluster, by concern.
//!
//! All of it may be lost at any time. It is then observed again, which only makes steps later.
//!
//! Observations enter it in `cluster/remember.rs`. Apart from that, a function that acts records
//! what it has done, in the part that it is given.

mod connections;
mod health;
mod published;
mod reading;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use connections::{ClientKey, Connections, Credentials, READ_TIMEOUT};
use etcd_operator_api::cluster::Deadline;
use etcd_operator_client::clock;
use etcd_operator_etcd::dial::Dial;
use etcd_operator_plan::admission::Rejected;
use etcd_operator_plan::lifecycle::leadership::Silence;
use etcd_operator_plan::maintenance::comparison::Comparison;
use etcd_operator_plan::membership::confirm::Confirmations;
use etcd_operator_plan::{Gate, Observed, Plan, Preflight, RemoteClient, StallTimer, Step};
use etcd_operator_types::{HoldReason, MemberId, NodeName, Timestamp};
pub(crate) use health::Health;
pub(crate) use published::{Applied, GuardImage, Guards, Published};
pub(crate) use reading::{Listed, Reading};

use crate::nodes::NodeList;

/// A clock that is set back by less than this changes nothing.
const CLOCK_STEP: Duration = Duration::from_secs(1);
/// Failed drains are forgotten after this time, because the agent may be back.
const DRAIN_BACKOFF: Duration = Duration::from_secs(300);

pub(crate) struct ClusterState {
    /// The UID of the EtcdCluster. Another object of the same name is another cluster.
    pub(crate) uid: Option<String>,
    /// When the last reconcile started.
    last_reconcile: Timestamp,
    /// The term of the Lease in which this was observed.
    term: u64,
    pub(crate) connections: Connections,
    pub(crate) caches: Caches,
    pub(crate) health: Health,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) membership: Membership,
    pub(crate) pivot: Pivot,
    pub(crate) maintenance: Maintenance,
    pub(crate) steps: Steps,
    pub(crate) published: Published,
    pub(crate) reported: Reported,
}

impl ClusterState {
    pub(crate) fn new(dial: Arc<dyn Dial>, term: u64) -> Self {
        Self {
            uid: None,
            last_reconcile: Timestamp::EPOCH,
            term,
            connections: Connections::new(dial),
            caches: Caches::default(),
            health: Health::default(),
            lifecycle: Lifecycle { created: clock::now(), ..Lifecycle::default() },
            membership: Membership::default(),
            pivot: Pivot::default(),
            maintenance: Maintenance::default(),
            steps: Steps::default(),
            published: Published::default(),
            reported: Reported::default(),
        }
    }

    /// Forgets everything, because it was about another cluster.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.connections.dial.clone(), self.term);
    }

    /// Starts a reconcile. What was observed in an earlier term of the Lease is discarded, and so
    /// is everything if the clock was set back: a time in the future would stay recent for ever.
    pub(crate) fn start_reconcile(&mut self, term: u64, now: Timestamp) {
        let set_back = self.last_reconcile.since(now);
        if set_back > CLOCK_STEP {
            tracing::warn!(by = ?set_back, "the clock was set back; discarding observations");
        }
        if self.term != term || set_back > CLOCK_STEP {
            let repairs = std::mem::take(&mut self.maintenance.repairs);
            let connections = self.connections.reopened();
            *self = Self { connections, ..Self::new(self.connections.dial.clone(), term) };
            self.maintenance.repairs = repairs;
            self.maintenance.repairs.last_disarm.take_if(|at| *at > now);
        }
        self.last_reconcile = now;
        self.maintenance.repairs.defragmented.retain(|_, at| *at <= now);
        self.maintenance.repairs.disarmed.retain(|_, at| *at <= now);
        self.maintenance.repairs.leader_moved_at.take_if(|at| *at > now);
        self.maintenance.repairs.leader_returned_at.take_if(|at| *at > now);
    }
}

/// The results of reads that are too expensive for every reconcile.
#[derive(Default)]
pub(crate) struct Caches {
    pub(crate) nodes: Option<NodeList>,
    /// When the API server's feature gate `APIServerTracing` was last seen to be off.
    pub(crate) tracing_off_at: Option<Timestamp>,
    /// When no other EtcdCluster was last seen to be the datastore.
    pub(crate) unique_at: Option<Timestamp>,
    pub(crate) services: ServiceCache,
}

/// The last list of the Services in the operator's namespace.
#[derive(Default)]
pub(crate) struct ServiceCache {
    pub(crate) listed_at: Option<clock::Instant>,
    pub(crate) services: Vec<SelectingService>,
}

/// A Service that routes its cluster IPs to the pods that its selector matches.
#[derive(Clone)]
pub(crate) struct SelectingService {
    pub(crate) name: String,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) selector: BTreeMap<String, String>,
}

#[derive(Default)]
pub(crate) struct Lifecycle {
    /// When this state was created.
    pub(crate) created: Timestamp,
    /// Why the finalizer or the CA of a standalone cluster could not be written.
    pub(crate) forbidden: Option<String>,
    /// Since when a cluster has responded that could replace the silent one in the status.
    pub(crate) successor_since: Option<Timestamp>,
    pub(crate) etcd_silence: Option<Silence>,
    /// Since when something has been missing for the rollout of another image.
    pub(crate) preparing_since: Option<Timestamp>,
    /// A digest of what kubeadm changes, and since when it has had this value.
    pub(crate) kubeadm_change: Option<(u64, Timestamp)>,
}

#[derive(Default)]
pub(crate) struct Membership {
    pub(crate) learners: HashMap<MemberId, StallTimer>,
    /// The seats that have no member and are not ready for one.
    pub(crate) unprepared: HashMap<NodeName, StallTimer>,
    /// Why certificate requests are not signed, by the name of their EtcdMember.
    pub(crate) unsigned: BTreeMap<String, String>,
    pub(crate) data_loss: Confirmations<MemberId>,
    pub(crate) address_loss: Confirmations<NodeName>,
    /// When a lost member was last removed.
    pub(crate) lost_at: Option<Timestamp>,
    /// The corrupt member that was last removed. That could not be recorded during its alarm.
    pub(crate) corrupt: Option<MemberId>,
    pub(crate) failed_drains: FailedDrains,
}

impl Membership {
    pub(crate) fn unprepared_for(&self, node: &NodeName, now: Timestamp) -> Option<Duration> {
        self.unprepared.get(node).map(|progress| now.since(progress.since()))
    }
}

/// How often in a row each member's keeper has ignored a drain, and when it last did.
#[derive(Default)]
pub(crate) struct FailedDrains(HashMap<MemberId, (u32, Timestamp)>);

impl FailedDrains {
    pub(crate) fn count(&self, id: MemberId, now: Timestamp) -> u32 {
        let recent = self.0.get(&id).filter(|(_, last)| now.since(*last) < DRAIN_BACKOFF);
        recent.map_or(0, |(count, _)| *count)
    }

    /// When the last of the failures is forgotten.
    pub(crate) fn expiry(&self) -> Option<Timestamp> {
        self.0.values().map(|(_, last)| *last + DRAIN_BACKOFF).max()
    }

    pub(crate) fn add(&mut self, id: MemberId, now: Timestamp) {
        self.0.insert(id, (self.count(id, now) + 1, now));
    }

    pub(crate) fn remove(&mut self, id: MemberId) {
        self.0.remove(&id);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[derive(Default)]
pub(crate) struct Pivot {
    pub(crate) attempt: PivotAttempt,
    /// Since when boot etcd has been seen as signalled.
    pub(crate) signalled_since: Option<Timestamp>,
}

/// What an abort discards.
#[derive(Default)]
pub(crate) struct PivotAttempt {
    pub(crate) preflight: Option<PreflightRun>,
    /// Since when all new members have been listening, until the status records it.
    pub(crate) listening_since: Option<Timestamp>,
    /// The nonce of the request to count clients.
    pub(crate) count: Option<String>,
    pub(crate) gate: Option<GateCheck>,
}

pub(crate) struct PreflightRun {
    pub(crate) id: String,
    pub(crate) requested_at: Timestamp,
    /// What failed in the run that this one repeats.
    pub(crate) previous_failure: Option<Preflight>,
}

pub(crate) struct GateCheck {
    /// The members that were listed, sorted.
    pub(crate) members: Vec<MemberId>,
    pub(crate) result: Gate,
}

#[derive(Default)]
pub(crate) struct Maintenance {
    pub(crate) comparison: Option<Comparison>,
    /// When each member last read its database into the page cache, ahead of hashing it.
    pub(crate) cached_at: HashMap<MemberId, Timestamp>,
    /// When a corrupt member was last removed.
    pub(crate) removed_at: Option<Timestamp>,
    pub(crate) compaction: Option<Compaction>,
    pub(crate) repairs: Repairs,
}

/// The last compaction during a NOSPACE alarm.
pub(crate) struct Compaction {
    pub(crate) at: Timestamp,
    pub(crate) revision: i64,
}

/// What this process has done to etcd. It outlives the Lease, which an alarm makes expire.
#[derive(Default)]
pub(crate) struct Repairs {
    pub(crate) defragmented: BTreeMap<MemberId, Timestamp>,
    /// When each member's NOSPACE alarm was disarmed.
    pub(crate) disarmed: BTreeMap<MemberId, Timestamp>,
    /// When any alarm was last disarmed.
    pub(crate) last_disarm: Option<Timestamp>,
    /// When the leadership was last transferred from a member with a slow disk.
    pub(crate) leader_moved_at: Option<Timestamp>,
    /// When it was last transferred from a node without an API server.
    pub(crate) leader_returned_at: Option<Timestamp>,
    /// The node that an administrator has named as the leader, for as long as its member leads.
    pub(crate) chosen_leader: Option<NodeName>,
}

#[derive(Default)]
pub(crate) struct Steps {
    pub(crate) rejected: Option<Rejected>,
    pub(crate) backup: Option<PreChangeBackup>,
}

/// The last request for a pre-change backup.
pub(crate) struct PreChangeBackup {
    pub(crate) id: String,
    pub(crate) at: Timestamp,
    pub(crate) is_abandoned: bool,
}

/// What was last reported, so that it is not repeated.
#[derive(Default)]
pub(crate) struct Reported {
    pub(crate) event: String,
    pub(crate) service_error: String,
    pub(crate) guards_error: String,
    pub(crate) size_error: String,
    pub(crate) backup_error: String,
    pub(crate) clients: Vec<RemoteClient>,
    /// The reason for which the cluster is blocked, and since when.
    pub(crate) hold: Option<(HoldReason, Timestamp)>,
    /// The deadline of the last reconcile, and since when it has been the same.
    pub(crate) deadline: Option<(Deadline, Timestamp)>,
    /// The steps that were taken while no Event could be written, with what was observed then.
    pub(crate) backlog: Vec<(Step, Observed)>,
}

impl Reported {
    pub(crate) fn note_hold(&mut self, plan: &Plan, now: Timestamp) {
        let previous = self.hold.take();
        if let Plan::Hold { reason, .. } = plan {
            self.hold = previous.filter(|(before, _)| before == reason).or(Some((*reason, now)));
        }
    }
}
