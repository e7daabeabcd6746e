//! What `adopt` and `release` wait for, and how the status tells how far the operator is.

use etcd_operator_api::cluster::{AdoptedNode, AdoptionStatus, EtcdClusterStatus};
use etcd_operator_types::{AdoptionPhase, HoldReason};
use serde::Deserialize;

/// What the command was asked to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Check,
    Adopt,
    Release,
}

/// One line of the checklist, in the order in which they are reached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Check,
    TakeOver,
    GiveBack,
    CleanUp,
}

/// `status.kubeadm.nodes[].state`.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum NodeState {
    Kubeadm,
    Adopting,
    Adopted,
    Outdated,
    Releasing,
    Unsupported,
    Unknown,
}

impl Goal {
    pub(super) fn is_reached(self, adoption: &AdoptionStatus, status: &EtcdClusterStatus) -> bool {
        match (self, adoption.phase()) {
            // The message is empty once the pods of the check have left the nodes. The reason
            // cannot tell that, because it is also empty during a step.
            (Self::Check, Some(AdoptionPhase::Checked)) => status.message.is_empty(),
            (Self::Check, Some(AdoptionPhase::Adopting)) => {
                status.reason.parse::<HoldReason>().is_err()
            }
            (Self::Adopt, Some(AdoptionPhase::Adopted)) => {
                adoption.nodes.iter().all(|node| NodeState::of(node) == NodeState::Adopted)
            }
            (Self::Check, Some(AdoptionPhase::Adopted))
            | (Self::Release, Some(AdoptionPhase::Released)) => true,
            _ => false,
        }
    }

    pub(super) fn stages(self) -> &'static [(Stage, &'static str)] {
        const CHECK: (Stage, &str) = (Stage::Check, "Running checks and taking a backup");
        match self {
            Self::Check => &[CHECK],
            Self::Adopt => &[CHECK, (Stage::TakeOver, "Taking over the members")],
            Self::Release => &[
                (Stage::GiveBack, "Giving the members back"),
                (Stage::CleanUp, "Removing the operator's pods"),
            ],
        }
    }

    pub(super) fn stage(self, adoption: &AdoptionStatus) -> Stage {
        let has_members =
            adoption.nodes.iter().any(|node| NodeState::of(node).is_run_by_operator());
        match self {
            Self::Adopt if has_members => Stage::TakeOver,
            Self::Adopt | Self::Check => Stage::Check,
            Self::Release if has_members => Stage::GiveBack,
            Self::Release => Stage::CleanUp,
        }
    }
}

impl NodeState {
    /// A state from a newer release counts as unknown.
    pub(super) fn of(node: &AdoptedNode) -> Self {
        serde_json::from_value(node.state.as_str().into()).unwrap_or(Self::Unknown)
    }

    /// Whether the operator runs the member, or is handing it over.
    pub(super) fn is_run_by_operator(self) -> bool {
        matches!(self, Self::Adopting | Self::Adopted | Self::Outdated | Self::Releasing)
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Kubeadm => "kubeadm's pod runs the member",
            Self::Adopting => "taking over from kubeadm's pod",
            Self::Adopted => "the operator runs the member",
            Self::Outdated => "the member does not run its changed manifest yet",
            Self::Releasing => "starting kubeadm's pod",
            Self::Unsupported => "unsupported",
            Self::Unknown => "unknown",
        }
    }
}
