//! Whether waiting can end a hold.
//!
//! An installer such as bootkube gives up at the first `status.phase: Failed`, and stops boot etcd.
//! So a cluster that is being created has that phase only for a permanent cause.

use etcd_operator_types::HoldReason;

/// How long the cause of a hold lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Persistence {
    /// It may end by itself, or by a later step of the installer.
    Transient,
    /// It lasts until an administrator corrects something.
    Permanent,
}

impl Persistence {
    /// A reason counts as transient if any of its causes is.
    #[must_use]
    pub fn of(reason: HoldReason) -> Self {
        match reason {
            HoldReason::InvalidSpec
            | HoldReason::CaNotTrustedByBoot
            | HoldReason::BootNotAlone
            | HoldReason::BootTooOld
            | HoldReason::BootPeerUrlLoopback
            | HoldReason::HashMismatch
            | HoldReason::BootCameBack
            | HoldReason::UnknownMember
            | HoldReason::DatabaseFull
            | HoldReason::RollOutFailed
            | HoldReason::KeeperHandOverFailed
            | HoldReason::ReleaseSkipped
            | HoldReason::AdoptionFailed
            | HoldReason::PauseTooLong
            | HoldReason::AddressChanged
            | HoldReason::MemberUnmanaged
            | HoldReason::MembershipNotOwned => Self::Permanent,
            // Nodes register, etcd and relays start, and clients reconnect.
            HoldReason::NoControlNode
            | HoldReason::NotEnoughNodes
            | HoldReason::EtcdUnreachable
            | HoldReason::BootUnreachable
            | HoldReason::BootProcessNotFound
            | HoldReason::ClientVersionMix
            | HoldReason::PreflightFailed
            | HoldReason::AdoptionRefused
            | HoldReason::MemberRefused
            | HoldReason::MemberDown
            | HoldReason::MemberNotStopped
            | HoldReason::ToleranceTooLow
            | HoldReason::RollOutNotPrepared
            | HoldReason::ApiServerOnBootMember
            | HoldReason::ApiServerWouldLoseEtcd => Self::Transient,
            // The installer may not have reached the step that ends these.
            HoldReason::CaSecretUnusable
            | HoldReason::HoldBootRemoval
            | HoldReason::BootCommandMissing => Self::Transient,
        }
    }
}
