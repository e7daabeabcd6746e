//! The reasons in an EtcdCluster's status. The variants' names are part of the API, and each is
//! described in `docs/runbooks/reasons.md`.

use strum::{Display, EnumString, IntoStaticStr, VariantArray};

/// Why the operator is blocked until an administrator acts.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, Display, EnumString, IntoStaticStr, VariantArray,
)]
pub enum HoldReason {
    /// A field of the spec cannot be applied.
    InvalidSpec,
    /// No node has the labels of `spec.pod.nodeSelector`.
    NoControlNode,
    /// There are fewer eligible nodes than `spec.size`.
    NotEnoughNodes,
    /// etcd gives no linearizable response.
    EtcdUnreachable,
    /// Boot etcd does not respond at `selfHosted.bootMemberClientEndpoint`.
    BootUnreachable,
    /// Boot etcd and the CA in the Secret do not trust each other.
    CaNotTrustedByBoot,
    /// Boot etcd is not the only member of its cluster.
    BootNotAlone,
    /// Boot etcd is older than 3.5.26.
    BootTooOld,
    /// Boot etcd's peer URL is a loopback address, which no member could reach.
    BootPeerUrlLoopback,
    /// The API servers' etcd client would not retry a request that a learner rejects.
    ClientVersionMix,
    /// A preflight check failed.
    PreflightFailed,
    /// A keeper refuses to start etcd on the data that it found.
    MemberRefused,
    /// A client is connected to boot etcd and to no new member.
    ApiServerOnBootMember,
    /// `selfHosted.holdBootRemoval` is set.
    HoldBootRemoval,
    /// The members' data differs.
    HashMismatch,
    /// The step would leave fewer healthy voters than is safe.
    ToleranceTooLow,
    /// Boot etcd had to be restarted after each attempt to stop it.
    BootCameBack,
    /// Boot etcd's process or manifest was not found on its node.
    BootProcessNotFound,
    /// Boot etcd must be stopped by a command, and no `pivot` is running that command.
    BootCommandMissing,
    /// etcd lists a member that is neither boot etcd nor the operator's.
    UnknownMember,
    /// A voter appears to be lost, and no node can take its place.
    MemberDown,
    /// A database has reached its quota, and compaction and defragmentation do not help.
    DatabaseFull,
    /// A keeper does not stop a member that is to be removed.
    MemberNotStopped,
    /// An API server lists no healthy voter besides the one that would be stopped.
    ApiServerWouldLoseEtcd,
    /// The CA's Secret is missing or unusable.
    CaSecretUnusable,
    /// The new image has not run on all nodes, or no snapshot was taken.
    RollOutNotPrepared,
    /// A member failed to start with the new pod.
    RollOutFailed,
    /// A keeper's in-place upgrade failed.
    KeeperHandOverFailed,
    /// A keeper is older than the release before the controller's.
    ReleaseSkipped,
    /// The etcd of a kubeadm node cannot be adopted as it is.
    AdoptionRefused,
    /// An adoption or a release was undone, because etcd did not become ready.
    AdoptionFailed,
    /// A restart would pause the API for longer than is allowed.
    PauseTooLong,
    /// The step would change the members, which Cluster API owns.
    MembershipNotOwned,
    /// The only adopted node has another address than its manifest or its certificates name.
    AddressChanged,
    /// A member runs, but its Node is gone, so no agent manages it.
    MemberUnmanaged,
}

/// What the operator is waiting for.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, Display, EnumString, IntoStaticStr, VariantArray,
)]
pub enum WaitFor {
    /// `spec.paused` is set.
    Unpause,
    /// Some agents have not responded.
    Agents,
    /// The preflight checks are running.
    PreflightChecks,
    /// The snapshot of boot etcd is being taken.
    BootSnapshot,
    /// Some keepers have not run their image yet, or have no certificate.
    MembersPrepared,
    /// The first member of a new cluster is starting.
    FirstMember,
    /// A learner is starting.
    LearnerStarts,
    /// A learner is receiving the data.
    LearnerCatchesUp,
    /// Not all voters are healthy.
    VotersHealthy,
    /// The API servers have not connected to the new members.
    ApiServersConnect,
    /// The checks before boot etcd's removal have not passed.
    BootRemovalGate,
    /// Boot etcd is stopping.
    BootDrain,
    /// Boot etcd's manifest and data are being archived.
    BootTombstone,
    /// The API servers may not have reconnected to a member that started recently.
    ApiServersReconnect,
    /// A member is stopping.
    MemberDrain,
    /// The nodes are checking a new image, or a snapshot is being taken.
    RollOutPrepared,
    /// A member is restarting to apply the spec.
    MemberRestart,
    /// A keeper is being upgraded in place.
    KeeperHandOver,
    /// No agent has signed the controller's client certificate yet.
    ClientCertificate,
    /// The backup before the adoption is being taken.
    AdoptionBackup,
    /// A member is being taken over from kubeadm's pod, or given back to it.
    MemberHandOver,
    /// The members have not been healthy for long enough since the last change.
    MembersSettle,
    /// kubeadm may still be joining or upgrading nodes.
    KubeadmChanges,
}
