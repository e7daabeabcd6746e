//! What is known about a seat and its keeper.

use etcd_operator_types::{KeeperReason, MemberId, MinorVersion, NodeName, Timestamp};

/// An EtcdMember with the role Member.
///
/// The `…_since` times count only what this controller has observed itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Seat {
    /// Its node.
    pub node: NodeName,
    /// `<node>-<generation>`.
    pub member_name: String,
    /// Its peer URL: as etcd lists it for the ID in its order, or else as ordered.
    pub peer_url: String,
    /// Whether that is an address of its node.
    pub address: Address,
    /// The member of another seat that etcd lists at this URL, while this seat has none.
    pub url_of: Option<MemberId>,
    /// The member ID in its order, if it has one.
    pub ordered: Option<MemberId>,
    /// What its keeper reports.
    pub keeper: KeeperView,
    /// Which binary its keeper is.
    pub binary: KeeperBinary,
    /// Whether its etcd runs with the wanted settings and pod.
    pub runs_with: RunsWith,
    /// When the pending restart was requested, if there is one.
    pub restart_ordered_at: Option<Timestamp>,
    /// When the current pod was requested, until its member has settled.
    pub replaced_at: Option<Timestamp>,
    /// Whether the previous pod can be restored.
    pub may_roll_back: bool,
    /// The problem that its agent reports, if any.
    pub problem: Option<String>,
    /// Since when its learner has made no progress ([`crate::StallTimer`]), or the seat has been
    /// unprepared.
    pub no_progress_since: Option<Timestamp>,
    /// Since when its member has been unhealthy.
    pub down_since: Option<Timestamp>,
    /// Since when its member has not been continuously healthy for a minute.
    pub unsettled_since: Option<Timestamp>,
    /// Since when its member has been continuously healthy.
    pub up_since: Option<Timestamp>,
    /// Since when its node has been NotReady or deleted. After [`crate::Observed::replace_after`]
    /// this stays set until the member is healthy, or each flap of the node would discard the
    /// replacement.
    pub away_since: Option<Timestamp>,
    /// Whether its node is cordoned, NotReady or deleted.
    pub is_leaving: bool,
    /// Whether the API has no Node of that name.
    pub is_node_deleted: bool,
    /// How many consecutive requests to stop its member the keeper has not carried out.
    pub failed_drains: u32,
    /// How many revisions the continuous backups on its node have. A restore reads only the nodes
    /// that have a member.
    pub recorded_revisions: u64,
}

/// Whether the URLs of a seat are its node's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    /// They are, as far as is known.
    Right,
    /// The node no longer has the address. If the seat has a member, the agent has confirmed that
    /// since the member went down, or an adopted member already serves at the new address.
    Moved {
        /// The peer URL that it is to have.
        to: String,
    },
    /// The node has the address of the order, and etcd lists another one.
    Mislisted,
}

/// What a keeper reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeeperView {
    /// The pod, the image or a certificate is missing.
    NotPrepared {
        /// What is missing.
        why: String,
    },
    /// The image was checked and the certificates exist, but etcd is not running.
    Waiting {
        /// The keeper's reason.
        reason: String,
    },
    /// etcd runs.
    Running,
    /// The keeper refuses to start etcd on what it found.
    Refused {
        /// The keeper's reason.
        reason: String,
        /// The keeper's message.
        message: String,
    },
    /// etcd was stopped on request, or because the member was removed.
    Stopped,
}

impl KeeperView {
    /// Why the keeper refuses to start etcd, if it does and this release knows the reason.
    pub(crate) fn refusal(&self) -> Option<KeeperReason> {
        let Self::Refused { reason, .. } = self else { return None };
        reason.parse().ok()
    }
}

/// Whether the reason says that the member's data is gone, so that its ID must never run again.
#[must_use]
pub fn is_data_lost(reason: KeeperReason) -> bool {
    matches!(reason, KeeperReason::DataLost | KeeperReason::StateLost | KeeperReason::LogBehind)
}

/// What a member's etcd runs with, compared to the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RunsWith {
    /// Its keeper or its agent does not report it.
    Unknown,
    /// It runs as wanted, or is stopped and its order is as wanted.
    Current,
    /// It differs, and no restart was requested.
    Outdated,
    /// It is being restarted, or about to be.
    UnderWay,
}

impl RunsWith {
    /// Combines two aspects of one member, such as its settings and its pod.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::UnderWay, _) | (_, Self::UnderWay) => Self::UnderWay,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Outdated, _) | (_, Self::Outdated) => Self::Outdated,
            (Self::Current, Self::Current) => Self::Current,
        }
    }
}

/// A keeper's binary, compared to the controller's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeeperBinary {
    /// The keeper does not report it, or no agent offers the controller's.
    Unknown,
    /// It is the controller's.
    Current,
    /// It differs, and the agent offers the controller's.
    Outdated,
    /// It is outdated, but an upgrade from its release would skip another.
    TooOld(MinorVersion),
    /// The upgrade was requested, and has not started.
    Ordered,
    /// The upgrade is in progress.
    Upgrading,
    /// The upgrade was refused.
    Refused {
        /// Why.
        message: String,
    },
}

impl KeeperBinary {
    /// Whether an upgrade has been requested, and has not finished.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        matches!(self, Self::Ordered | Self::Upgrading)
    }
}

#[cfg(test)]
mod tests;
