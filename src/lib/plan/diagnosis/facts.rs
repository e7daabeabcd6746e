//! The input of a diagnosis: plain values that an observer fills in, and that the rules only read.
//!
//! [`Facts`] has a [`Member`] for each entry of the member list, a [`Contact`] for each URL that was
//! tried, and a [`Node`] for the machine on which the command runs.

use std::net::IpAddr;
use std::time::Duration;

use etcd_operator_types::{ClusterId, EtcdVersion, MemberId, Syncs, Timestamp};

use super::machine::{ApiServerFault, Disk, KubeletFault, ManifestCopy, Stray};
use crate::{ListedMember, Space};

/// What was observed of one etcd cluster.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The time of the observation.
    pub now: Timestamp,
    /// The cluster of this machine's data, or else of the first endpoint that responds.
    pub cluster: Option<ClusterId>,
    /// How the member list was read.
    pub listing: Listing,
    /// The members.
    pub members: Vec<Member>,
    /// What has responded at each URL that was tried.
    pub contacts: Vec<Contact>,
    /// Whether old revisions take much of the database, if that was measured.
    pub has_history: Option<bool>,
    /// Whether etcd or an API server is known to compact it.
    pub is_compacted_regularly: bool,
    /// The members' databases, and the NOSPACE alarms.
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
    /// Whether TLS has failed or no URL leads to it, which says nothing about its health.
    pub cannot_be_asked: bool,
    /// Its data, or why that could not be read. Only voters that respond are asked.
    pub data: Option<Result<Sampled, String>>,
    /// Whether another member is connected to it.
    pub is_connected: bool,
    /// Whether there was no way to find out `is_connected`.
    pub is_connection_unknown: bool,
    /// When its process started.
    pub started: Option<Timestamp>,
    /// How many of the entries that were committed some seconds ago it has not applied.
    pub overdue_entries: u64,
    /// Its latest syncs.
    pub syncs: Option<Syncs>,
    /// How often its disk has stalled.
    pub stalls: Stalls,
    /// The shortest round trip to it.
    pub round_trip: Option<Duration>,
    /// How far its clock is ahead of this machine's, to within half a second.
    pub clock_offset_ms: Option<i64>,
    /// How often it has seen the leader change.
    pub elections_per_hour: u64,
}

impl Member {
    /// Whether the member does not respond to this command, and yet may be running: its peers reach
    /// it, or this command has no way to ask it.
    pub(super) fn is_silent_but_may_run(&self) -> bool {
        self.listed.health == crate::EtcdHealth::Unknown
            && (self.is_connected || self.cannot_be_asked)
    }

    /// A member of which nothing else is known.
    #[must_use]
    pub fn new(listed: ListedMember) -> Self {
        Self {
            listed,
            version: None,
            error: String::new(),
            cannot_be_asked: false,
            data: None,
            is_connected: false,
            is_connection_unknown: false,
            started: None,
            overdue_entries: 0,
            syncs: None,
            stalls: Stalls::default(),
            round_trip: None,
            clock_offset_ms: None,
            elections_per_hour: 0,
        }
    }
}

/// A member's syncs within one period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stalls {
    /// The number of syncs that took longer than half a second.
    pub stalled: u64,
    /// The number of all syncs.
    pub total: u64,
}

/// What was read of a member's data, to compare it with the other members'.
#[derive(Clone, Debug, Default)]
pub struct Sampled {
    /// What the member had committed some seconds ago.
    pub earlier: Committed,
    /// What it has applied at the end. This is compared with the other members' `earlier`.
    pub later: Applied,
    /// The number of its keys at a revision that all members have reached.
    pub keys: Option<i64>,
    /// A hash of its data at that revision.
    pub hash: Option<DataHash>,
}

/// Every member that has applied `index` must have at least `revision`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Committed {
    /// A member's revision.
    pub revision: i64,
    /// Its committed Raft index. This is read after the revision, so it covers that write.
    pub index: u64,
}

/// The entries up to `index` have given a member at most `revision`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Applied {
    /// The member's applied Raft index.
    pub index: u64,
    /// Its revision. This is read after the index, so it includes those entries.
    pub revision: i64,
}

/// A hash of some of a member's data.
#[derive(Clone, Debug)]
pub struct DataHash {
    /// What was hashed, such as `revision 42`. Only hashes of the same scope are comparable.
    pub scope: String,
    /// The hash.
    pub value: u64,
}

/// A URL that was tried.
#[derive(Clone, Debug)]
pub struct Contact {
    /// The URL.
    pub url: String,
    /// Why it was tried.
    pub role: Role,
    /// What has responded.
    pub answer: Answer,
}

/// Why a URL was tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is one of the endpoints that were given.
    Named,
    /// It is a client URL from a member list, or from this machine's files.
    Found,
    /// It is the peer URL of this member, tried as this machine's etcd would.
    Peer(MemberId),
    /// It is the peer URL of no member, and this machine's configuration names it.
    ConfiguredPeer,
    /// It is the peer URL of no member, and may be that of a former one or of one that connects here.
    PossiblePeer,
}

/// What has responded at a URL. Each text is the error.
#[derive(Clone, Debug)]
pub enum Answer {
    /// An etcd.
    Etcd(Etcd),
    /// Nothing listens there.
    Refused(String),
    /// No packet comes back, or there is no route or no such name.
    Silent(String),
    /// Its certificate is not valid, or it does not speak TLS.
    Untrusted(String),
    /// It rejects this machine's certificate, or ends the connection.
    Rejects(String),
    /// The request times out, or the response is not that of an etcd's peer URL.
    NoEtcdReply(String),
}

impl Answer {
    /// The error, unless an etcd has responded.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Etcd(_) => None,
            Self::Refused(why)
            | Self::Silent(why)
            | Self::Untrusted(why)
            | Self::Rejects(why)
            | Self::NoEtcdReply(why) => Some(why),
        }
    }
}

/// What an etcd says of itself.
#[derive(Clone, Debug)]
pub struct Etcd {
    /// Its cluster.
    pub cluster: ClusterId,
    /// The number of members that it lists, unless that could not be read.
    pub members: Option<usize>,
    /// The process that has responded. `None` at a peer URL, which does not tell.
    pub process: Option<Process>,
}

/// One etcd process. IDs do not tell processes apart, because default settings give equal IDs.
#[derive(Clone, Debug)]
pub struct Process {
    /// Its member.
    pub member: MemberId,
    /// When it started.
    pub started: Option<Timestamp>,
    /// Its commit index at the start of the observation.
    pub first_index: u64,
    /// Its commit index at the end.
    pub last_index: u64,
}

/// What starts this machine's etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Starter {
    /// The kubelet, from kubeadm's manifest.
    Kubeadm,
    /// The kubelet, from this other manifest.
    Kubelet(String),
    /// The keeper, which is the operator's supervisor of etcd.
    Keeper {
        /// The command line of `recover` for its cluster on this machine.
        recover: String,
        /// The addresses of the other members.
        others: Vec<String>,
    },
    /// This unit of systemd.
    Unit(String),
    /// It is unknown.
    #[default]
    Other,
}

/// Something that keeps this machine's etcd from serving its data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields say it")]
pub enum Fault {
    /// Its static pod manifest cannot be read, for this reason.
    UnreadableManifest(String),
    /// Its `--config-file` is not valid.
    InvalidConfiguration { path: String, error: String },
    /// Its container has stopped, with this last error in its log.
    StoppedContainer { name: String, exit_code: i64, error: Option<String> },
    /// The API server uses a local etcd, and nothing would start one.
    MissingManifest,
    /// It listens on an address that the machine does not have.
    MissingAddress(IpAddr),
    /// A file that a flag names does not exist.
    MissingFile { path: String, flag: &'static str },
    /// The user that it runs as cannot use this file or directory.
    NoAccess { path: String, user: String },
    /// Its member was removed from the cluster.
    Removed,
    /// The cluster or its keeper knows it as started, and its data directory is empty.
    DataGone,
    /// Its data has this damage.
    Damaged(String),
    /// etcd's database was deleted, but is still open. The text is its path in `/proc`.
    Deleted(String),
    /// Clients have used up etcd's `limit` of open files. Most connections come from `client`.
    TooManyConnections { limit: u64, client: Option<IpAddr> },
    /// Its keeper does not start it.
    Keeper { reason: String, message: String },
    /// This is the last error in its log.
    Logged(String),
    /// Nothing explains it.
    Unexplained,
}

/// The machine on which the diagnosis runs.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// Whether an etcd was found on it, running or not.
    pub has_etcd: bool,
    /// The names of the control-plane nodes that it runs as containers.
    pub nodes_in_containers: Vec<String>,
    /// The member to which its data belongs.
    pub member: Option<MemberId>,
    /// The member name in etcd's configuration.
    pub member_name: String,
    /// The peer URLs in etcd's configuration. The member list may have others.
    pub configured_peer_urls: Vec<String>,
    /// Where that configuration was found.
    pub origin: String,
    /// What starts its etcd.
    pub starter: Starter,
    /// The ID of its etcd's process, if that runs.
    pub process: Option<u32>,
    /// Whether its etcd's log was found.
    pub has_log: bool,
    /// Whether a kubelet runs.
    pub has_kubelet: bool,
    /// etcd's data directory.
    pub data_dir: String,
    /// The directory of the write-ahead log, if `--wal-dir` is set.
    pub wal_dir: Option<String>,
    /// The most members that its database or its log knows of. It is 0 if neither tells.
    pub stored_members: usize,
    /// Whether its etcd responds, or may only be refusing this command.
    pub may_serve: bool,
    /// What keeps its etcd from serving its data.
    pub faults: Vec<Fault>,
    /// Whether its database was read and found intact, or why not. It is `None` if that was not tried.
    pub database: Option<Result<(), String>>,
    /// Whether its etcd does not serve, and has the alarm NOSPACE in its database.
    pub has_stored_no_space_alarm: bool,
    /// The files that should have a certificate, and from which none can be read.
    pub unread_certificates: Vec<String>,
    /// The last warning in its log that has an error.
    pub warning: Option<String>,
    /// The static pods that an unfinished repair has stopped.
    pub stopped_pods: Vec<String>,
    /// An etcd with other data that has the port of its configured one.
    pub stray: Option<Stray>,
    /// What keeps its API server from using an etcd that serves.
    pub api_server_fault: Option<ApiServerFault>,
    /// What keeps its kubelet from reporting to the API.
    pub kubelet_faults: Vec<KubeletFault>,
    /// The IP that its member is listed with, if the machine does not have it.
    pub missing_address: Option<IpAddr>,
    /// The peer URL at which that member listens, if it is listed with another.
    pub actual_peer_url: Option<String>,
    /// The peer URL that its member is configured with, if it has left the IP that it is listed with.
    pub moved_to: Option<String>,
    /// A CA file that is newer than its etcd, which reads it only at startup.
    pub unloaded_ca: Option<String>,
    /// Why its member, which responds, cannot be used at a client URL that it advertises.
    pub client_url_error: Option<String>,
    /// The file system of its data.
    pub disk: Option<Disk>,
    /// The other file systems that a start of its etcd writes to.
    pub other_disks: Vec<Disk>,
    /// The static pod manifests that duplicate another.
    pub copies: Vec<ManifestCopy>,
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
    /// `kubeadm certs renew`.
    Kubeadm,
    /// The kubelet, once its kubeconfig names the rotated file.
    Kubelet,
    /// The operator.
    Operator,
    /// The certificate is a CA's own, and needs that CA's key.
    Itself,
    /// Another tool.
    Other,
}

impl Facts {
    pub(super) fn listed(&self) -> Vec<ListedMember> {
        self.members.iter().map(|member| member.listed.clone()).collect()
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.listed.is_learner)
    }

    /// The member of this machine.
    pub(super) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| {
            Some(member.listed.id) == self.node.as_ref().and_then(|node| node.member)
        })
    }

    /// What this machine finds at a member's peer URL.
    pub(super) fn peer(&self, id: MemberId) -> Option<&Contact> {
        self.contacts.iter().find(|contact| contact.role == Role::Peer(id))
    }

    /// A member's name, or its ID if it has none.
    #[must_use]
    pub fn name(&self, id: MemberId) -> String {
        let member = self.members.iter().find(|member| member.listed.id == id);
        let name = member.map(|member| member.listed.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string())
    }
}
