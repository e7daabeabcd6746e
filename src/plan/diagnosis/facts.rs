//! The input of a diagnosis.

use std::time::Duration;

use etcd_operator_types::{EtcdVersion, MemberId, Syncs, Timestamp};

use crate::{ListedMember, Space};

/// What was observed of one etcd cluster.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The time of the observation.
    pub now: Timestamp,
    /// How the member list was read.
    pub listing: Listing,
    /// The members.
    pub members: Vec<Member>,
    /// Their databases, and the NOSPACE alarms.
    pub space: Space,
    /// The members that CORRUPT alarms name.
    pub corrupt: Vec<MemberId>,
    /// The machine on which the diagnosis runs, if it has a member.
    pub node: Option<Node>,
    /// The certificates on that machine, and those that the members present.
    pub certificates: Vec<Certificate>,
    /// Whether there is any sign of a backup. It is `None` if there was no way to look for one.
    pub has_backup: Option<bool>,
    /// Whether the operator runs the cluster.
    pub is_managed: bool,
    /// The members whose machines the administrator has declared dead.
    pub declared_dead: Vec<MemberId>,
}

/// How the member list was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Listing {
    /// Linearizably, which shows that there is a quorum.
    #[default]
    Linearizable,
    /// That failed with this error. The list is from a member's memory or disk, or empty.
    Failed(String),
    /// TLS or authentication failed with this error, which says nothing about etcd's health.
    Denied(String),
}

/// One member.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its entry in the member list, and its health.
    pub listed: ListedMember,
    /// The version that it runs.
    pub version: Option<EtcdVersion>,
    /// Why it does not respond, or the errors that it reports.
    pub error: String,
    /// Whether another member is connected to it.
    pub is_connected: bool,
    /// Whether there was no way to find that out.
    pub is_connection_unknown: bool,
    /// When its process started.
    pub started: Option<Timestamp>,
    /// How many of the entries that were committed some seconds ago it has not applied.
    pub overdue_entries: u64,
    /// Its latest syncs.
    pub syncs: Option<Syncs>,
    /// The shortest round trip to it.
    pub round_trip: Option<Duration>,
    /// How far its clock is ahead of this machine's, to within half a second.
    pub clock_offset_ms: Option<i64>,
    /// How often it has seen the leader change.
    pub elections_per_hour: u64,
    /// Why this machine, which has another member, cannot connect to its peer URL.
    pub peer_error: Option<String>,
}

impl Member {
    /// A member of which nothing else is known.
    #[must_use]
    pub fn new(listed: ListedMember) -> Self {
        Self {
            listed,
            version: None,
            error: String::new(),
            is_connected: false,
            is_connection_unknown: false,
            started: None,
            overdue_entries: 0,
            syncs: None,
            round_trip: None,
            clock_offset_ms: None,
            elections_per_hour: 0,
            peer_error: None,
        }
    }
}

/// The machine on which the diagnosis runs.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The member to which its data belongs.
    pub member: Option<MemberId>,
    /// Why its etcd does not run or respond, each with the next step. It is empty if it responds.
    pub faults: Vec<(String, String)>,
    /// The peer URL at which that member listens, if it is listed with another.
    pub actual_peer_url: Option<String>,
    /// A CA file that is newer than its etcd, which reads it only at startup.
    pub unloaded_ca: Option<String>,
    /// The file system of its data.
    pub disk: Option<Disk>,
    /// The static pod manifests that define the same pod as another, each with that other.
    pub copies: Vec<(String, String)>,
}

/// A file system.
#[derive(Clone, Debug)]
pub struct Disk {
    /// A directory on it.
    pub path: String,
    /// The bytes that are free.
    pub free: u64,
    /// Its size in bytes.
    pub size: u64,
}

/// A certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// What it is for, and where it is.
    pub name: String,
    /// When it expires.
    pub expires: Timestamp,
    /// Who can renew it.
    pub signer: Signer,
}

/// Who can renew a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signer {
    /// `kubeadm certs renew`, under this name.
    Kubeadm(&'static str),
    /// The operator.
    Operator,
    /// It is a CA's own.
    Itself,
    /// Another tool.
    Other,
}

impl Facts {
    pub(super) fn listed(&self) -> Vec<ListedMember> {
        self.members.iter().map(|member| member.listed.clone()).collect()
    }

    /// A member's name, or its ID if it has none.
    #[must_use]
    pub fn name(&self, id: MemberId) -> String {
        let member = self.members.iter().find(|member| member.listed.id == id);
        let name = member.map(|member| member.listed.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string())
    }
}
