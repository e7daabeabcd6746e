//! The planner's input. Each value was read in this reconcile, or is `Unknown`.

mod boot;
mod etcd;
mod kubeadm;
mod obstacle;
mod persistence;
mod seat;
mod space;

use std::time::Duration;

pub use boot::{Boot, BootDrain, BootHost, ClientCounts, Gate, RemoteClient, Snapshot, Tombstone};
pub use etcd::{Downgrade, Etcd, EtcdHealth, ListedMember, NOBODY, Stores, Unreachable};
use etcd_operator_types::{HoldReason, MemberId, NodeName, Timestamp};
pub use kubeadm::{AdoptionState, Backup, Goal, Kubeadm, KubeadmNode};
pub use obstacle::Obstacle;
pub use persistence::Persistence;
pub use seat::{Address, KeeperBinary, KeeperView, RunsWith, Seat, is_data_lost};
pub(crate) use space::LONGEST_DEFRAGMENTATION;
pub use space::{Database, Defragment, Space};

use crate::StepRules;

/// Everything that one reconcile has observed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observed {
    /// The time of the observation. Only differences matter.
    pub now: Timestamp,
    /// [`crate::Mode::step_rules`].
    pub step_rules: StepRules,
    /// The EtcdCluster's spec.
    pub spec: Spec,
    /// Nodes that may carry a member.
    pub nodes: Vec<Node>,
    /// The nodes that may not, although a user might expect a member there.
    pub ineligible_nodes: Vec<(NodeName, Obstacle)>,
    /// The EtcdMembers with the role Member.
    pub seats: Vec<Seat>,
    /// Boot etcd.
    pub boot: Boot,
    /// The bootstrap of a cluster without boot etcd.
    pub founding: Founding,
    /// etcd's member list.
    pub etcd: Etcd,
    /// The clients of boot etcd and of the new members.
    pub clients: ClientCounts,
    /// The last result of the checks before boot etcd's removal.
    pub gate: Gate,
    /// Checks on the nodes before anything is changed.
    pub preflight: Preflight,
    /// How long a lagging learner may make no progress before it is evicted.
    pub learner_timeout: Duration,
    /// How long a voter and its node must be down before another node replaces it.
    pub replace_after: Duration,
    /// [`crate::RollOutTimers::timeout`].
    pub roll_out_timeout: Duration,
    /// Whether etcd accepts a learner while a voter is down, as it does since 3.5.30 and 3.6.11.
    pub adds_while_voter_down: bool,
    /// How many learners a sole voter may be given at once: at most `--max-learners`, and one if
    /// its database is large.
    pub learners_at_once: usize,
    /// Why the spec must not be rolled out.
    pub roll_out_refused: Option<String>,
    /// Which pod failed to start and was rolled back, if the spec still wants it.
    pub rolled_back: Option<String>,
    /// How far the preparation for a new image is.
    pub roll_out: Preparation,
    /// Whether etcd was told to convert its data for an older version.
    pub downgrade: Downgrade,
    /// The API servers that the agents have found.
    pub api_servers: Vec<ApiServer>,
    /// Whether there are API servers, each uses a relay, and the members have no other such client.
    pub all_relayed: bool,
    /// The members that the CORRUPT alarms name, or [`NOBODY`].
    pub alarmed: Vec<MemberId>,
    /// The result of a recent comparison of the members' hashes.
    pub stores: Stores,
    /// When this controller last transferred the leadership from a member with a slow disk.
    pub leader_moved_at: Option<Timestamp>,
    /// When this controller last transferred the leadership from a node without an API server.
    pub leader_returned_at: Option<Timestamp>,
    /// The members' databases.
    pub space: Space,
    /// The input of the rules in [`crate::kubeadm`].
    pub kubeadm: Option<Kubeadm>,
}

/// The preparation for a new image: a check of it on each node and, if the version changes, a
/// snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Preparation {
    /// It is complete, or not needed.
    Ready,
    /// A part of it has not been requested.
    NotAsked,
    /// Some results are missing.
    Pending {
        /// Which are missing.
        missing: String,
        /// Since when this controller has seen that.
        since: Timestamp,
    },
    /// It is complete, but the wanted version cannot read the data until a downgrade is enabled.
    Unconverted,
    /// The image is unusable on a node.
    Failed {
        /// Where, and why.
        why: String,
    },
}

/// An API server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ApiServer {
    /// The node that it runs on.
    pub node: NodeName,
    /// The members that it lists in `--etcd-servers`, or that its relay reaches.
    pub lists: Vec<MemberId>,
    /// Whether it lists only the relay on its node. A relay that is unhealthy, or whose node is
    /// down, reaches no member.
    pub is_relayed: bool,
}

/// The EtcdCluster's spec.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// `spec.size`.
    pub size: u32,
    /// The node whose member is removed last, because its disk has the backup being restored.
    pub keeps: Option<NodeName>,
    /// `spec.paused`.
    pub paused: bool,
    /// `selfHosted.holdBootRemoval`.
    pub hold_boot_removal: bool,
    /// `selfHosted.skipBootMemberRemoval`.
    pub skip_boot_removal: bool,
    /// `selfHosted.abort`.
    pub abort: bool,
    /// `selfHosted.preflightOnly`.
    pub preflight_only: bool,
    /// The hold that an administrator has overridden by annotation.
    pub overruled: Option<HoldReason>,
    /// The node whose member should be the leader, according to the annotation. Once that is
    /// removed, the node that it named stays here for as long as its member leads.
    pub leader: Option<NodeName>,
}

impl Spec {
    /// A spec that sets only the size.
    #[must_use]
    pub fn of_size(size: u32) -> Self {
        Self {
            size,
            keeps: None,
            paused: false,
            hold_boot_removal: false,
            skip_boot_removal: false,
            abort: false,
            preflight_only: false,
            overruled: None,
            leader: None,
        }
    }
}

/// A node that may carry a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// Its name.
    pub name: NodeName,
    /// Its zone (`topology.kubernetes.io/zone`), empty if it has none.
    pub zone: String,
    /// Its Ready condition.
    pub readiness: Readiness,
    /// `spec.unschedulable`. The node is probably about to be taken down.
    pub cordoned: bool,
    /// Whether it is outside the control plane whose data the cluster stores.
    pub is_worker: bool,
    /// Whether its agent responds.
    pub agent: AgentView,
    /// When a learner was last evicted from it. This is reset once it has a voter.
    pub evicted_at: Option<Timestamp>,
    /// How many learners were evicted from it since it last had a voter.
    pub evictions: u32,
    /// What else keeps a new member off it.
    pub obstacle: Option<Obstacle>,
}

/// The Ready condition of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Readiness {
    /// Ready.
    Ready,
    /// It lacks only its network add-on, which is normal during a pivot.
    NoNetworkYet,
    /// NotReady or Unknown.
    NotReady,
}

/// What is known of a node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AgentView {
    /// It has echoed the last nonce, whenever that was.
    Fresh,
    /// It has not.
    Silent,
}

/// The bootstrap of a cluster without boot etcd.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Founding {
    /// etcd has responded before, or the cluster comes from a pivot.
    Over,
    /// The bootstrap is refused.
    NotAllowed {
        /// The reason for the status.
        reason: HoldReason,
        /// The cause and the remedy.
        why: String,
    },
    /// Some agents have not reported what is on their nodes.
    Unheard,
    /// No first member has been chosen.
    Open,
    /// The first member is recorded.
    Chosen {
        /// Its node.
        node: NodeName,
        /// Whether its keeper has the permission to bootstrap.
        is_permitted: bool,
    },
}

/// Checks on the nodes before anything is changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Preflight {
    /// It was not requested.
    NotRun,
    /// It was requested, and some results are missing.
    Pending {
        /// The nodes whose results are missing.
        missing: String,
    },
    /// All passed.
    Passed,
    /// Some failed.
    Failed {
        /// The reason for the status.
        reason: HoldReason,
        /// What failed where, and the remedy.
        message: String,
        /// Whether waiting can help.
        persistence: Persistence,
    },
}
