//! The API objects, as far as the planner needs them. The controller writes the specs and the
//! agents the statuses. `changed_at` delays an order until the agent's watch has delivered it.

use std::collections::BTreeMap;

use etcd_operator_plan::rollout::preparation::Requests;
use etcd_operator_plan::rollout::settings::{MemberSettings, RestartRequest};
use etcd_operator_plan::{BootDrain, KeeperView, MemberId, Snapshot, Spec, Tombstone};

use crate::Ms;
use crate::bootstrap::BootstrapState;
use crate::pods::{Pod, PodOrder, PodStatus};
use crate::relays::reports::RelayObject;

/// The API's content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Api {
    /// The EtcdCluster's spec.
    pub spec: Spec,
    /// The settings of etcd that the spec wants, as a number.
    pub settings: u8,
    /// The pod that the spec wants.
    pub pod: Pod,
    /// The bootstrap of a cluster without boot etcd.
    pub bootstrap: Option<BootstrapState>,
    /// The number of intents. A disruptive step compares and swaps it.
    pub version: u64,
    /// EtcdMembers with the role Member.
    pub seats: Vec<SeatObject>,
    /// Boot etcd's EtcdMember.
    pub boot: BootObject,
    /// When the preflight was requested.
    pub preflight_at: Option<Ms>,
    /// Nodes (by index) that answered preflight.
    pub preflight_answers: Vec<usize>,
    /// The relays that agents have reported, by node.
    pub(crate) relays: BTreeMap<usize, RelayObject>,
    /// Since when clients are to be counted.
    pub count_at: Option<Ms>,
    /// Per node (by index): the counts that its agent reported last.
    pub counts: Vec<Option<Counted>>,
    /// Per node (by index): when a learner of it was evicted last.
    pub evicted: Vec<Option<Ms>>,
    /// The number of evictions from each node since it last had a voter.
    pub evictions: Vec<u32>,
}

/// What one agent counted on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counted {
    /// Each API server's connections to boot etcd; empty on other nodes.
    pub to_boot: Vec<u32>,
    /// Connections to the member on this node, per API server; empty if it doesn't listen.
    pub to_member: Vec<u32>,
    /// Since when the member listens.
    pub listening_since: Option<Ms>,
}

/// A seat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SeatObject {
    /// Its node, by index.
    pub node: usize,
    /// When its spec changed.
    pub changed_at: Ms,
    /// The member ID in the order.
    pub ordered: Option<MemberId>,
    /// The peer URL in its order.
    pub peer_url: String,
    /// Whether its keeper may bootstrap the cluster.
    pub is_permitted: bool,
    /// The settings in its order.
    pub settings: u8,
    /// An order to restart etcd with them.
    pub restart: Option<Restart>,
    /// The settings with which its etcd runs, as the agent reported.
    pub runs_with: Option<u8>,
    /// The last restart that its keeper has finished, as the agent reported.
    pub restarted: Option<u64>,
    /// The pod in its order.
    pub pod: PodOrder,
    /// The image that its agent is to check.
    pub requests: Requests<Pod>,
    /// What the agent reported about the pod.
    pub pod_status: Option<PodStatus>,
    /// What the agent reported about the keeper.
    pub keeper: KeeperView,
}

impl SeatObject {
    /// Its settings, as the planner's rules take them.
    pub(crate) fn member_settings(&self) -> MemberSettings<u8> {
        let restart = match self.restart {
            None => RestartRequest::None,
            Some(restart) if self.restarted == Some(restart.id) => RestartRequest::Done,
            Some(_) => RestartRequest::Open,
        };
        MemberSettings {
            ordered: self.settings,
            running: self.runs_with,
            restart,
            // The keeper's delay in reading its order is not modelled.
            has_old_ca: false,
            is_order_read: true,
            is_etcd_running: self.runs_with.is_some(),
            is_keeper_current: true,
        }
    }
}

/// An order to restart etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Restart {
    /// Its unique ID.
    pub id: u64,
    /// The number of faults before the observation on which it is based.
    pub faults_seen: u64,
}

/// Boot etcd's EtcdMember.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BootObject {
    /// Whether its agent finds its process.
    pub found: bool,
    /// The state of its snapshot.
    pub snapshot: Snapshot,
    /// The request for a drain in the spec.
    pub drain_order: Option<DrainOrder>,
    /// The agent's last report, with the ID of its request.
    pub drain_report: Option<(u64, BootDrain)>,
    /// The state of its tombstone.
    pub tombstone: Tombstone,
    /// When its spec changed.
    pub changed_at: Ms,
}

/// A request to drain boot etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DrainOrder {
    /// Its unique ID.
    pub id: u64,
    /// The attempt, counted from 1.
    pub attempt: u32,
}

impl BootObject {
    /// Combines request and report as the controller does. The report on a withdrawn request counts
    /// only if the signal was sent or the process is gone.
    #[must_use]
    pub fn drain(&self) -> BootDrain {
        match (self.drain_order, self.drain_report) {
            (_, Some((_, fact @ (BootDrain::Gone | BootDrain::Signalled { .. })))) => fact,
            (Some(order), Some((id, report))) if id == order.id => report,
            (Some(order), _) => BootDrain::Ordered { attempt: order.attempt },
            (None, _) => BootDrain::None,
        }
    }
}
