//! The planner's output.

use std::time::Duration;

use etcd_operator_types::{HoldReason, MemberId, NodeName, WaitFor};
use strum::IntoStaticStr;

/// The requeue interval while something is in progress.
pub const FAST_REQUEUE: Duration = Duration::from_millis(200);
/// The requeue interval while only an administrator or a slow event can change anything.
pub const SLOW_REQUEUE: Duration = Duration::from_secs(5);

/// The planner's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Plan {
    /// Take this step, then reconcile again.
    Do(Step),
    /// Something is in progress that needs no step.
    Wait {
        /// What is awaited.
        what: WaitFor,
        /// When to reconcile again.
        requeue_after: Duration,
    },
    /// The operator is blocked, because continuing is unsafe or unwanted. The status says why.
    Hold {
        /// The reason.
        reason: HoldReason,
        /// What was observed, and what the administrator can do.
        next_step: String,
    },
    /// Nothing to do.
    Done,
}

impl Plan {
    /// A hold with its message.
    #[must_use]
    pub fn hold(reason: HoldReason, next_step: impl Into<String>) -> Self {
        Self::Hold { reason, next_step: next_step.into() }
    }

    pub(crate) fn wait(what: WaitFor) -> Self {
        Self::Wait { what, requeue_after: FAST_REQUEUE }
    }

    pub(crate) fn wait_slowly(what: WaitFor) -> Self {
        Self::Wait { what, requeue_after: SLOW_REQUEUE }
    }
}

/// One step. `node` is the node of the seat that it concerns, and `member` the ID of the member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, IntoStaticStr)]
#[allow(missing_docs, reason = "the same fields recur in most variants")]
pub enum Step {
    /// Ask the agents to check their nodes.
    RunPreflight,
    /// Have boot etcd's agent take a snapshot.
    SnapshotBoot,
    /// Assign seats to these nodes. Their keepers start, check the image and wait.
    AssignSeats { nodes: Vec<NodeName> },
    /// Record the first member of a new cluster, and then permit its keeper to bootstrap.
    Found { node: NodeName },
    /// MemberAdd as learner.
    AddLearner { node: NodeName },
    /// Tell the keeper its member ID: it starts etcd.
    StartMember { node: NodeName, member: MemberId },
    /// Ask the agents to count the clients of boot etcd and of the new members.
    CountClients,
    /// MemberPromote.
    Promote { node: NodeName, member: MemberId },
    /// Compare hashes; write and read through each new voter.
    CheckGate,
    /// MoveLeader, sent to the leader.
    MoveLeader { from: MemberId, to: MemberId },
    /// Remove boot etcd from the cluster.
    RemoveBoot { boot: MemberId, how: Removal },
    /// Withdraw a request to stop boot etcd that no agent has carried out.
    WithdrawBootDrain,
    /// Archive boot etcd's manifest, and leave a tombstone that keeps it from starting.
    TombstoneBoot,
    /// Drain, remove and kill a member. One that does not respond is only removed.
    RemoveMember { node: NodeName, member: MemberId, cause: RemovalCause },
    /// Remove a learner that makes no progress or has lost its data. The eviction is recorded, so
    /// that another node is tried first.
    Evict { node: NodeName, member: MemberId },
    /// Release a seat that has no listed member. Its data is archived on the node.
    Unseat { node: NodeName },
    /// Give a seat whose node has another address its new URLs: MemberUpdate if etcd lists its
    /// member, then its order.
    Readdress { node: NodeName, member: Option<MemberId> },
    /// Compare the members' hashes, one member at a time.
    CompareStores,
    /// Remove a member whose hash differs from that of a quorum.
    RemoveCorrupt { node: NodeName, member: MemberId },
    /// Disarm a CORRUPT alarm whose member is gone, serves no clients or has the right data.
    DisarmCorrupt { member: MemberId },
    /// Compact the old revisions away, and wait until each member has done so.
    Compact,
    /// Defragment a member's database. The member serves no clients meanwhile.
    Defragment { member: MemberId },
    /// Disarm a NOSPACE alarm, now that all databases are below their quota.
    DisarmNoSpace { member: MemberId },
    /// Request the checks of a new image, and the snapshot.
    PrepareRollOut,
    /// Have etcd convert its data for the minor version before its own.
    EnableDowngrade,
    /// Cancel the downgrade.
    CancelDowngrade,
    /// Restart a seat's etcd with the spec's settings and pod.
    RollOut { node: NodeName, restart: Restart },
    /// Restore the previous pod of a member that failed to start.
    RollBack { node: NodeName },
    /// Cancel a restart or a new pod before it is carried out.
    #[strum(serialize = "CallOffRollOut")]
    CancelRollOut { node: NodeName },
    /// Upgrade a seat's keeper in place to the operator's version, while etcd keeps running.
    #[strum(serialize = "HandOverKeeper")]
    UpgradeKeeper { node: NodeName },
    /// Cancel a keeper's upgrade before it has started.
    #[strum(serialize = "CallOffHandOver")]
    CancelKeeperUpgrade { node: NodeName },
    /// Give a seat to a voter that kubeadm's pod runs. Its keeper and its relay start and wait.
    SeatVoter { node: NodeName, member: MemberId },
    /// Remove a learner that `kubeadm join` has added, and has not promoted.
    #[strum(serialize = "Evict")]
    EvictKubeadmLearner { member: MemberId },
    /// Have a node take and verify a backup.
    BackUp { node: NodeName },
    /// Have the keeper take a member over from kubeadm's pod.
    AdoptMember { node: NodeName, restart: Restart },
    /// Have the keeper give a member back to kubeadm's pod.
    ReleaseMember { node: NodeName, restart: Restart },
    /// Release the seat of a member that kubeadm's pod runs.
    LeaveToKubeadm { node: NodeName },
}

/// What the node must check right before it restarts its etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Restart {
    /// The other voters must form a quorum.
    WhileQuorum,
    /// They cannot, and an administrator has overridden the check.
    Overruled,
}

/// How boot etcd is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Removal {
    /// It is drained, removed and killed.
    Drain {
        /// The attempt, counted from 1.
        attempt: u32,
    },
    /// It cannot be signalled and is removed while it runs, so a write in flight may fail.
    Alive,
}

impl Step {
    /// The step's released name, which is the Event's reason and a metric label.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    /// The text in `status.intent.step`. It is part of the API, and must not change with this type.
    #[must_use]
    pub fn intent_text(&self) -> String {
        match self {
            Self::RemoveMember { node, member, .. } => {
                format!("RemoveMember {{ node: {node:?}, member: {member:?} }}")
            }
            Self::UpgradeKeeper { node } => format!("{} {{ node: {node:?} }}", self.kind()),
            other => format!("{other:?}"),
        }
    }

    /// Whether the step changes the members or their seats, or takes something down. Such a step is
    /// announced in an intent, and the member list is read again before it.
    #[must_use]
    pub fn is_disruptive(&self) -> bool {
        match self {
            Self::RunPreflight
            | Self::SnapshotBoot
            | Self::AssignSeats { .. }
            // It has a compare-and-swap of its own.
            | Self::Found { .. }
            | Self::StartMember { .. }
            | Self::SeatVoter { .. }
            | Self::LeaveToKubeadm { .. }
            | Self::BackUp { .. }
            | Self::CountClients
            | Self::CheckGate
            | Self::PrepareRollOut
            | Self::CompareStores
            // During an alarm nothing can be announced.
            | Self::Compact
            | Self::DisarmNoSpace { .. }
            | Self::RemoveCorrupt { .. }
            | Self::DisarmCorrupt { .. }
            | Self::WithdrawBootDrain
            | Self::CancelKeeperUpgrade { .. }
            | Self::CancelRollOut { .. }
            | Self::TombstoneBoot => false,
            // A faulty keeper restarts its member, so no other controller may take a member down or
            // change the membership based on an earlier observation.
            Self::UpgradeKeeper { .. }
            // This races with another controller adding the seat's learner, which would be left
            // without a seat.
            | Self::Unseat { .. }
            | Self::AddLearner { .. }
            | Self::Readdress { .. }
            // During an alarm it is taken unannounced.
            | Self::Defragment { .. }
            | Self::EnableDowngrade
            | Self::CancelDowngrade
            | Self::RollOut { .. }
            | Self::RollBack { .. }
            | Self::AdoptMember { .. }
            | Self::ReleaseMember { .. }
            | Self::Promote { .. }
            | Self::MoveLeader { .. }
            | Self::RemoveBoot { .. }
            | Self::Evict { .. }
            | Self::EvictKubeadmLearner { .. }
            | Self::RemoveMember { .. } => true,
        }
    }
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemovalCause {
    /// Its data is lost or corrupt.
    DataLost,
    /// It is down, and its node has been away for too long or was deleted.
    NodeLost,
    /// There are more members than `spec.size`.
    ScaleIn,
    /// The pivot is being rolled back to boot etcd.
    RollBack,
}

impl RemovalCause {
    /// Whether a failure caused the removal.
    #[must_use]
    pub fn is_loss(self) -> bool {
        match self {
            Self::DataLost | Self::NodeLost => true,
            Self::ScaleIn | Self::RollBack => false,
        }
    }
}
