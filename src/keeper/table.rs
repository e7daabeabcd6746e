//! The start table: what to do with the data that lies here, given what the order and the peers say.
//!
//! A pure function of [`Facts`], asked each time before etcd starts. etcd has no guard of its own: a voter that lost its log and is
//! started on an empty directory joins under its old ID, and raft is broken. Only this stands between.

use std::fmt;

/// What the decision rests on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// Whether the data directory is on the file system that it should be on.
    pub disk: Disk,
    /// What the order (or the copy of the last one) wants.
    pub order: OrderFact,
    /// Whose data this node is to serve.
    pub identity: IdentityFact,
    /// Whether that member was started on this node.
    pub history: History,
    /// Whose data lies here.
    pub data: DataFact,
    /// What a linearizable member list of the right cluster says.
    pub peers: PeersFact,
    /// How far its log reaches.
    pub log: LogFact,
    /// A permission that was not used yet.
    pub permission: PermissionFact,
    /// Whether the order wants the data of a removed member archived.
    pub archive: ArchiveFact,
}

macro_rules! fact {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$vdoc])* $variant),+ }
        impl $name {
            /// All of them, for the exhaustive tests.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];
        }
    };
}

fact!(
    /// The file system of the data directory.
    Disk {
        /// Marker there, and the file system recorded before.
        Right,
        /// No marker, or another file system: the disk is not mounted (yet).
        Missing,
    }
);
fact!(
    /// What the order wants.
    OrderFact {
        /// There is no order, and no copy of one.
        Absent,
        /// Not to run anything yet.
        Wait,
        /// Run etcd.
        Run,
        /// Stop, and stay stopped.
        Stop,
    }
);
fact!(
    /// The newest identity record: the order's, or the keeper's own.
    IdentityFact {
        /// None yet: this node was not added.
        Unknown,
        /// Cluster and member ID are known.
        Known,
        /// They are known, and the member is known to have been removed from the cluster.
        Removed,
    }
);
fact!(
    /// Whether the member was started here.
    History {
        /// The state file, which is older than the member, says that it never was.
        NeverRan,
        /// It was started here.
        RanHere,
        /// The state file is gone: nobody knows.
        Lost,
    }
);
fact!(
    /// Whose data lies here.
    DataFact {
        /// No data.
        Empty,
        /// Cluster and member ID in the log are those of the identity.
        Mine,
        /// The log is another member's or another cluster's.
        Foreign,
        /// A database without a log, a log without a database, an unreadable log.
        Damaged,
    }
);
fact!(
    /// What the members say. Anything but `NoAnswer` and `Superseded` is a linearizable answer from the right cluster.
    PeersFact {
        /// Nobody answered, or only members without a quorum, or another cluster.
        NoAnswer,
        /// Nobody of this cluster answered, and another one says that it was recovered from it ([`crate::lineage`]).
        Superseded,
        /// The member is not in the list.
        NotListed,
        /// It is listed, without a name.
        Unstarted,
        /// It is listed, with a name.
        Started,
    }
);
fact!(
    /// How far the log reaches, beside the mark that this member left with the others ([`crate::mark`]).
    LogFact {
        /// As far as the mark, or there is none; or nobody could be asked, and it was never found behind.
        Whole,
        /// Not as far as the mark, now or when it was compared last: entries that this member had, and promised to keep, are gone.
        Behind,
        /// Who answered for the members did not answer for the mark.
        Unread,
    }
);
fact!(
    /// A one-shot permission in the order.
    PermissionFact {
        /// None, or it was used.
        Absent,
        /// To start a new cluster.
        Bootstrap,
    }
);
fact!(
    /// An order to archive.
    ArchiveFact {
        /// None, or it was carried out.
        NotOrdered,
        /// The data of this member, once it is removed.
        Ordered,
        /// Also if it is not: the whole cluster is deleted.
        AlsoUnremoved,
    }
);

/// What to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start etcd on the data that is here, with an initial cluster that could never join.
    Start(Reason),
    /// Start etcd on an empty directory, joining under the identity.
    Join(Reason),
    /// Start etcd on an empty directory as a new cluster.
    Bootstrap(Reason),
    /// Move the data into the archive, then decide again.
    Archive(Reason),
    /// Wait, and decide again when something changes.
    Wait(Reason),
    /// Never start on this: a human or the controller has to act.
    Refuse(Reason),
    /// Nothing to run any more.
    Stop(Reason),
    /// Write down that the member was removed, then decide again.
    RecordRemoval(Reason),
    /// Wait for the disk, then end the container so that the kubelet mounts it anew.
    AwaitDisk(Reason),
}

impl Decision {
    /// Its reason.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::Start(r)
            | Self::Join(r)
            | Self::Bootstrap(r)
            | Self::Archive(r)
            | Self::Wait(r)
            | Self::Refuse(r)
            | Self::Stop(r)
            | Self::RecordRemoval(r)
            | Self::AwaitDisk(r) => r,
        }
    }
}

/// The start table: decides from the facts whether and how etcd starts.
#[must_use]
pub fn decide(facts: &Facts) -> Decision {
    match facts.disk {
        Disk::Missing => return Decision::AwaitDisk(Reason::DiskMissing),
        Disk::Right => {}
    }
    match (facts.identity, facts.data, facts.archive) {
        // Also without an order: a removed member never runs again, whatever happens to the order file.
        (IdentityFact::Removed, DataFact::Mine, ArchiveFact::Ordered | ArchiveFact::AlsoUnremoved) => {
            return Decision::Archive(Reason::ArchivingRemoved);
        }
        (IdentityFact::Removed, ..) => return Decision::Stop(Reason::MemberRemoved),
        (IdentityFact::Unknown | IdentityFact::Known, ..) => {}
    }
    match facts.order {
        OrderFact::Absent => return Decision::Wait(Reason::NoOrder),
        OrderFact::Wait | OrderFact::Run | OrderFact::Stop => {}
    }
    let mine = (facts.identity, facts.data) == (IdentityFact::Known, DataFact::Mine);
    if mine && facts.peers == PeersFact::NotListed {
        return Decision::RecordRemoval(Reason::MemberRemoved);
    }
    match facts.order {
        OrderFact::Absent | OrderFact::Wait => return Decision::Wait(Reason::OrderedToWait),
        OrderFact::Stop if facts.archive == ArchiveFact::AlsoUnremoved => {
            return match facts.data {
                DataFact::Mine if mine => Decision::Archive(Reason::Retiring),
                DataFact::Empty => Decision::Stop(Reason::OrderedToStop),
                DataFact::Mine | DataFact::Foreign | DataFact::Damaged => Decision::Stop(Reason::OthersDataStays),
            };
        }
        OrderFact::Stop => return Decision::Stop(Reason::OrderedToStop),
        OrderFact::Run => {}
    }
    match facts.identity {
        IdentityFact::Known => known(facts),
        IdentityFact::Unknown | IdentityFact::Removed => unknown(facts),
    }
}

/// This node is to serve a certain member's data.
fn known(facts: &Facts) -> Decision {
    match (facts.peers, facts.data) {
        (PeersFact::NoAnswer, DataFact::Mine) => match facts.log {
            // Nobody could be asked: what is known is what stands on this disk.
            LogFact::Whole | LogFact::Unread => Decision::Start(Reason::ColdStart),
            LogFact::Behind => Decision::Refuse(Reason::LogBehind),
        },
        (PeersFact::Superseded, _) => Decision::Wait(Reason::Superseded),
        (PeersFact::NoAnswer, DataFact::Empty) => Decision::Wait(Reason::EmptyAndNoAnswer),
        (PeersFact::NoAnswer | PeersFact::NotListed, DataFact::Foreign) => Decision::Wait(Reason::ForeignData),
        (PeersFact::NoAnswer | PeersFact::NotListed, DataFact::Damaged) => Decision::Wait(Reason::DamagedData),
        (PeersFact::NotListed, DataFact::Empty) => Decision::Wait(Reason::NotAddedYet),
        (PeersFact::NotListed, DataFact::Mine) => Decision::RecordRemoval(Reason::MemberRemoved),
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Mine) => match facts.log {
            LogFact::Whole => Decision::Start(Reason::Listed),
            LogFact::Behind => Decision::Refuse(Reason::LogBehind),
            LogFact::Unread => Decision::Wait(Reason::MarkUnread),
        },
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Foreign) => Decision::Archive(Reason::ArchivingForeign),
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Damaged) => Decision::Refuse(Reason::DataLost),
        (PeersFact::Started, DataFact::Empty) => Decision::Refuse(Reason::DataLost),
        (PeersFact::Unstarted, DataFact::Empty) => match facts.history {
            History::NeverRan => Decision::Join(Reason::Joining),
            History::RanHere => Decision::Refuse(Reason::DataLost),
            History::Lost => Decision::Refuse(Reason::StateLost),
        },
    }
}

/// This node has no identity yet: it was not added.
fn unknown(facts: &Facts) -> Decision {
    match (facts.data, facts.permission, facts.peers) {
        (DataFact::Foreign | DataFact::Mine, ..) => Decision::Wait(Reason::ForeignData),
        (DataFact::Damaged, ..) => Decision::Wait(Reason::DamagedData),
        (DataFact::Empty, PermissionFact::Bootstrap, PeersFact::NoAnswer) => Decision::Bootstrap(Reason::Bootstrapping),
        // The cluster that the order names is alive: a second one beside it is never what was meant.
        (
            DataFact::Empty,
            PermissionFact::Absent | PermissionFact::Bootstrap,
            PeersFact::Superseded | PeersFact::NotListed | PeersFact::Unstarted | PeersFact::Started,
        ) => Decision::Wait(Reason::NotAddedYet),
        (DataFact::Empty, PermissionFact::Absent, PeersFact::NoAnswer) => Decision::Wait(Reason::NotAddedYet),
    }
}

/// Why, as one word for the state file. Each is described in `docs/runbooks/reasons.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Data is this member's, nobody answers.
    ColdStart,
    /// Data is this member's, and it is listed.
    Listed,
    /// First start of a new member.
    Joining,
    /// First start of a new cluster.
    Bootstrapping,
    /// No order yet.
    NoOrder,
    /// The order says wait.
    OrderedToWait,
    /// The order says stop.
    OrderedToStop,
    /// Not a member yet.
    NotAddedYet,
    /// No data, nobody answers.
    EmptyAndNoAnswer,
    /// Another member's data.
    ForeignData,
    /// Incomplete data.
    DamagedData,
    /// A listed member without its data.
    DataLost,
    /// A listed member, no data, no state.
    StateLost,
    /// A listed member whose log lacks entries that it had.
    LogBehind,
    /// etcd says that it cannot run on the data here, or that it differs from its peers'.
    DataCorrupt,
    /// How far the log should reach could not be read.
    MarkUnread,
    /// The cluster was recovered on another node.
    Superseded,
    /// A recovery that a human ordered is under way.
    Recovering,
    /// The member was removed.
    MemberRemoved,
    /// Another member's data is moved away.
    ArchivingForeign,
    /// A removed member's data is moved away.
    ArchivingRemoved,
    /// Its cluster is deleted: its data is moved into the archive.
    Retiring,
    /// Its cluster is deleted, and what lies here is not its member's.
    OthersDataStays,
    /// The data disk is not there.
    DiskMissing,
    /// The archive has reached its bound.
    ArchiveFull,
    /// Moving data into the archive failed.
    ArchiveFailed,
    /// Another process holds etcd's locks.
    DataInUse,
    /// The data directory cannot be read.
    DiskUnreadable,
    /// The state file cannot be written.
    StateUnwritable,
    /// etcd's binary does not run.
    EtcdNotRunnable,
    /// A certificate or key is missing.
    CertificatesMissing,
    /// The list has another peer URL than the order.
    PeerUrlDiffers,
    /// etcd ended by itself.
    EtcdExited,
    /// etcd is being stopped for other settings.
    SettingsChanged,
    /// etcd is being stopped because its member is being removed.
    Removing,
    /// The keeper was told to end.
    Terminated,
    /// The keeper has just started.
    KeeperStarted,
    /// Another keeper took over; etcd went on.
    TakenOver,
}

impl Reason {
    /// The reasons that only say how a running etcd was started or adopted.
    pub const OF_A_START: [Self; 5] = [Self::ColdStart, Self::Listed, Self::Joining, Self::Bootstrapping, Self::TakenOver];

    /// All of them, for the tests and the runbook.
    pub const ALL: &'static [Self] = &[
        Self::ColdStart,
        Self::Listed,
        Self::Joining,
        Self::Bootstrapping,
        Self::NoOrder,
        Self::OrderedToWait,
        Self::OrderedToStop,
        Self::NotAddedYet,
        Self::EmptyAndNoAnswer,
        Self::ForeignData,
        Self::DamagedData,
        Self::DataLost,
        Self::StateLost,
        Self::LogBehind,
        Self::DataCorrupt,
        Self::MarkUnread,
        Self::Superseded,
        Self::Recovering,
        Self::MemberRemoved,
        Self::ArchivingForeign,
        Self::ArchivingRemoved,
        Self::Retiring,
        Self::OthersDataStays,
        Self::DiskMissing,
        Self::ArchiveFull,
        Self::ArchiveFailed,
        Self::DataInUse,
        Self::DiskUnreadable,
        Self::StateUnwritable,
        Self::EtcdNotRunnable,
        Self::CertificatesMissing,
        Self::PeerUrlDiffers,
        Self::EtcdExited,
        Self::SettingsChanged,
        Self::Removing,
        Self::Terminated,
        Self::KeeperStarted,
        Self::TakenOver,
    ];

    /// What it means and what comes next, for a human.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::ColdStart => "started on this member's existing data while no quorum responds",
            Self::Listed => "started on this member's existing data; the cluster lists the member",
            Self::Joining => "started to join the cluster as a new member",
            Self::Bootstrapping => "started as the first member of a new cluster",
            Self::NoOrder => {
                "no desired state yet: the agent writes order.json once the controller has assigned a member to this node"
            }
            Self::OrderedToWait => "prepared; waiting for the controller to add this member",
            Self::OrderedToStop => "stopped at the controller's request",
            Self::NotAddedYet => "waiting to be added: the cluster does not list this member yet",
            Self::EmptyAndNoAnswer => {
                "this node has no data and no quorum responds: waiting for the other members. The keeper never bootstraps a new \
                 cluster on its own; if the others are permanently lost, see EmptyAndNoAnswer in docs/runbooks/reasons.md"
            }
            Self::ForeignData => {
                "the data on this node belongs to another member or cluster, and the cluster is not waiting for this member; \
                 the data is left untouched. Mount the correct disk, or let the controller assign this node a new member"
            }
            Self::DamagedData => {
                "the data on this node is incomplete, and no cluster lists this member; the data is left untouched. Mount the \
                 correct disk, or let the controller assign this node a new member"
            }
            Self::DataLost => {
                "the cluster lists this member, but its data is missing or damaged. It must not rejoin under its old ID, \
                 because it may have lost acknowledged writes: the controller must remove the member and add a new one"
            }
            Self::StateLost => {
                "the cluster lists this member, but both its data and the keeper's state file are missing, so it is unknown \
                 whether it ran on this node: the controller must remove the member and add a new one"
            }
            Self::LogBehind => {
                "the log lacks entries that this member had: the disk is an older copy, or was truncated. It must not rejoin \
                 under its old ID, because it has lost acknowledged writes: the controller must remove the member and add a new \
                 one"
            }
            Self::DataCorrupt => {
                "etcd cannot run on this node's data: the controller replaces this member once it has verified that all other \
                 members have equal hashes. The start is retried every 10 min and whenever the desired state changes"
            }
            Self::MarkUnread => "the members respond, but this member's high-water mark could not be read from them; retrying",
            Self::Superseded => {
                "the cluster was recovered on another node, and this member belongs to the previous lineage, so it will not \
                 start. Its data is kept; the controller assigns this node a new member"
            }
            Self::Recovering => "the recovery requested on this node is in progress; it resumes after a restart",
            Self::MemberRemoved => {
                "the member was removed from the cluster and will not be started again. Its data is kept until the controller \
                 requests that it be archived"
            }
            Self::ArchivingForeign => "archiving another member's data, because the cluster is waiting for this member",
            Self::Retiring => "the cluster is being deleted; archiving its member's data",
            Self::OthersDataStays => {
                "the cluster is being deleted; the data on this node belongs to another member or is damaged, and is left in \
                 place"
            }
            Self::ArchivingRemoved => "archiving the data of the removed member",
            Self::DiskMissing => {
                "the data directory is not on its disk (no marker file, or a different file system); mount the disk. The \
                 container exits after a minute so that the kubelet mounts the directory again"
            }
            Self::ArchiveFull => "the archive has reached its size limit; delete archived data that is no longer needed",
            Self::ArchiveFailed => "cannot move the data into the archive",
            Self::DataInUse => "another process holds etcd's locks on the data; waiting for it to exit",
            Self::DiskUnreadable => "cannot read the data directory",
            Self::StateUnwritable => {
                "cannot write the state file, which is required before etcd's first start; free disk space or repair the file \
                 system"
            }
            Self::EtcdNotRunnable => "cannot run etcd from the image",
            Self::CertificatesMissing => "a certificate or key is missing; the agent writes it once the controller has signed it",
            Self::PeerUrlDiffers => {
                "the cluster lists a different peer URL than the desired state has; the controller must update the member first"
            }
            Self::EtcdExited => {
                "etcd exited unexpectedly; checking the desired state, the data and the peers before restarting it"
            }
            Self::SettingsChanged => "restarting etcd with new settings",
            Self::Removing => "the member is being removed; etcd finishes its requests and exits",
            Self::Terminated => "the keeper was told to shut down",
            Self::KeeperStarted => "the keeper has started and is checking the desired state, the disk and the peers",
            Self::TakenOver => "the keeper was upgraded in place; etcd kept running",
        }
    }
}

/// The word in the state file: the variant's name.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests;
