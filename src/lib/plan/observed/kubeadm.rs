//! What is known about a cluster whose etcd was set up by kubeadm.

use std::time::Duration;

use etcd_operator_types::{NodeName, Timestamp};

use super::Observed;

impl Observed {
    /// Whether the keeper on this node is not expected to run etcd, because another pod does.
    pub(crate) fn is_keeper_idle(&self, name: &NodeName) -> bool {
        let node = self.kubeadm.as_ref().and_then(|kubeadm| kubeadm.node(name));
        node.is_some_and(|node| node.state.is_run_by_kubeadm())
    }
}

/// A kubeadm cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Kubeadm {
    /// What the spec asks for.
    pub goal: Goal,
    /// `spec.kubeadm.allowPause`.
    pub allows_pause: bool,
    /// Whether all members had been adopted at some time since the last release.
    pub was_adopted: bool,
    /// Whether the checks have passed for the current spec, which asks only for them.
    pub was_checked: bool,
    /// Whether Cluster API manages the nodes. It removes any member that it does not expect.
    pub is_cluster_api: bool,
    /// Whether the only member responds over loopback alone, because its node's address has changed.
    pub is_over_loopback: bool,
    /// The control-plane nodes.
    pub nodes: Vec<KubeadmNode>,
    /// The backup before the first change.
    pub backup: Backup,
    /// When the members, the manifests or the kubelets were last seen to change.
    pub changed_at: Timestamp,
    /// When a member was last requested to be adopted or released.
    pub requested_at: Option<Timestamp>,
    /// [`crate::RollOutTimers::settle`].
    pub settle: Duration,
}

/// What the spec asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// Only what precedes the first takeover.
    Check,
    /// The keepers run the members.
    Adopt,
    /// kubeadm's pods run the members, and nothing of the operator's is on the nodes.
    Release,
}

/// A control-plane node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KubeadmNode {
    /// Its name.
    pub name: NodeName,
    /// The peer URL in its manifest; empty if that is unknown.
    pub peer_url: String,
    /// The image in its manifest.
    pub image: String,
    /// Who runs its member.
    pub state: AdoptionState,
    /// Whether it has pods or files of the operator.
    pub is_installed: bool,
    /// The problems that block a takeover or a release, each with its remedy.
    pub findings: Vec<String>,
    /// Why its last adoption or release was undone, unless the administrator has since asked for
    /// another attempt.
    pub failure: Option<String>,
    /// How long an election and the API server's reconnects take there.
    pub restart: Duration,
}

/// Who runs a node's member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AdoptionState {
    /// The agent has not reported.
    Unknown,
    /// The keeper cannot run what the manifest describes.
    Unsupported {
        /// Why not.
        why: String,
        /// Whether the keeper still runs the member with the previous manifest.
        is_run_by_keeper: bool,
    },
    /// kubeadm's pod runs it.
    Kubeadm {
        /// What is missing before the keeper can take over, if anything.
        missing: Option<String>,
    },
    /// The keeper is taking over, or has done so and the stand-in is not in place yet.
    Adopting,
    /// The keeper runs it.
    Adopted,
    /// The keeper runs it, but the manifest has changed since.
    Outdated,
    /// The keeper is giving the member back.
    Releasing,
}

impl AdoptionState {
    /// Whether the keeper runs the member, and the stand-in is in place.
    #[must_use]
    pub fn is_adopted(&self) -> bool {
        matches!(self, Self::Adopted | Self::Outdated)
    }

    /// Whether the member is known to be left to kubeadm's pod.
    #[must_use]
    pub fn is_run_by_kubeadm(&self) -> bool {
        matches!(self, Self::Kubeadm { .. } | Self::Unsupported { is_run_by_keeper: false, .. })
    }
}

/// The backup before the first change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Backup {
    /// There is no recent one.
    None,
    /// It is being taken.
    Pending,
    /// The last attempt has just failed.
    Failed {
        /// Why.
        why: String,
    },
    /// A recent one was verified.
    Taken,
}
