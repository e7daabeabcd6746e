//! What etcd reports about itself.

use etcd_operator_types::{ClusterId, MemberId};

/// etcd's member list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Etcd {
    /// There was no linearizable response.
    Unknown {
        /// What failed.
        why: String,
        /// Which hold reports it.
        cause: Unreachable,
    },
    /// The member list was read linearizably.
    Known {
        /// The cluster.
        cluster: ClusterId,
        /// Its members.
        members: Vec<ListedMember>,
    },
}

/// Why the member list could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Unreachable {
    /// The members do not respond, or have no quorum.
    Members,
    /// The CA's Secret is unusable, so the controller has no client certificate.
    Ca,
    /// No agent has signed the controller's client certificate yet.
    Certificate,
    /// Boot etcd has never responded.
    Boot,
    /// Boot etcd and the CA do not trust each other.
    Distrust {
        /// Boot etcd's client URL.
        endpoint: String,
        /// The name of the CA's Secret.
        secret: String,
    },
}

/// An entry of etcd's member list, with the status that the member reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListedMember {
    /// Its ID.
    pub id: MemberId,
    /// Its name; empty until it has published it.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Its health.
    pub health: EtcdHealth,
    /// Whether its disk is slow. That does not make it unhealthy.
    pub is_slow: bool,
    /// Whether an API server on its node uses this etcd.
    pub has_api_server: bool,
}

/// The health that a member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EtcdHealth {
    /// It did not respond, or another cluster did. This counts as unhealthy.
    Unknown,
    /// It responds, but has an alarm or no leader.
    Unhealthy,
    /// It responds, has a leader and has no alarm.
    Healthy {
        /// Whether it is the leader.
        is_leader: bool,
        /// Its lag behind the leader's commit index in entries, now and in the previous sample.
        lag: (u64, Option<u64>),
    },
}

/// Whether a downgrade is enabled. No member can join meanwhile, because etcd accepts only the
/// version above the cluster's (`allowedVersionRange`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Downgrade {
    /// No member reports one.
    None,
    /// Its target is the spec's version.
    Wanted,
    /// Its target is another version.
    Unwanted,
}

/// The ID in a CORRUPT alarm that cannot name the corrupt member. That is always so before etcd
/// 3.6, and since then if a member was slow to report its hash (`server/etcdserver/corrupt.go`).
pub const NOBODY: MemberId = MemberId(0);

/// The result of comparing the members' hashes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stores {
    /// There is no recent comparison.
    NotCompared,
    /// They could not be compared.
    Unclear {
        /// Why not.
        why: String,
    },
    /// They were compared at one revision.
    Compared {
        /// The largest group of members with equal hashes.
        same: Vec<MemberId>,
        /// The members with other hashes.
        other: Vec<MemberId>,
        /// The members that serve no clients, because their port is closed or they have never
        /// started.
        down: Vec<MemberId>,
    },
}
