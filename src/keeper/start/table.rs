//! The start table: what to do with the data that lies here, given what the order and the peers say.
//!
//! A pure function of [`Facts`], asked each time before etcd starts. etcd has no guard of its own: a voter that lost its log and is
//! started on an empty directory joins under its old ID, and raft is broken. Only this stands between.

use etcd_operator_types::KeeperReason;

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
    Start(KeeperReason),
    /// Start etcd on an empty directory, joining under the identity.
    Join(KeeperReason),
    /// Start etcd on an empty directory as a new cluster.
    Bootstrap(KeeperReason),
    /// Move the data into the archive, then decide again.
    Archive(KeeperReason),
    /// Wait, and decide again when something changes.
    Wait(KeeperReason),
    /// Never start on this: a human or the controller has to act.
    Refuse(KeeperReason),
    /// Nothing to run any more.
    Stop(KeeperReason),
    /// Write down that the member was removed, then decide again.
    RecordRemoval(KeeperReason),
    /// Wait for the disk, then end the container so that the kubelet mounts it anew.
    AwaitDisk(KeeperReason),
}

impl Decision {
    /// Its reason.
    #[must_use]
    pub fn reason(self) -> KeeperReason {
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
        Disk::Missing => return Decision::AwaitDisk(KeeperReason::DiskMissing),
        Disk::Right => {}
    }
    match (facts.identity, facts.data, facts.archive) {
        // Also without an order: a removed member never runs again, whatever happens to the order file.
        (
            IdentityFact::Removed,
            DataFact::Mine,
            ArchiveFact::Ordered | ArchiveFact::AlsoUnremoved,
        ) => {
            return Decision::Archive(KeeperReason::ArchivingRemoved);
        }
        (IdentityFact::Removed, ..) => return Decision::Stop(KeeperReason::MemberRemoved),
        (IdentityFact::Unknown | IdentityFact::Known, ..) => {}
    }
    match facts.order {
        OrderFact::Absent => return Decision::Wait(KeeperReason::NoOrder),
        OrderFact::Wait | OrderFact::Run | OrderFact::Stop => {}
    }
    let mine = (facts.identity, facts.data) == (IdentityFact::Known, DataFact::Mine);
    if mine && facts.peers == PeersFact::NotListed {
        return Decision::RecordRemoval(KeeperReason::MemberRemoved);
    }
    match facts.order {
        OrderFact::Absent | OrderFact::Wait => return Decision::Wait(KeeperReason::OrderedToWait),
        OrderFact::Stop if facts.archive == ArchiveFact::AlsoUnremoved => {
            return match facts.data {
                DataFact::Mine if mine => Decision::Archive(KeeperReason::Retiring),
                DataFact::Empty => Decision::Stop(KeeperReason::OrderedToStop),
                DataFact::Mine | DataFact::Foreign | DataFact::Damaged => {
                    Decision::Stop(KeeperReason::OthersDataStays)
                }
            };
        }
        OrderFact::Stop => return Decision::Stop(KeeperReason::OrderedToStop),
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
            LogFact::Whole | LogFact::Unread => Decision::Start(KeeperReason::ColdStart),
            LogFact::Behind => Decision::Refuse(KeeperReason::LogBehind),
        },
        (PeersFact::Superseded, _) => Decision::Wait(KeeperReason::Superseded),
        (PeersFact::NoAnswer, DataFact::Empty) => Decision::Wait(KeeperReason::EmptyAndNoAnswer),
        (PeersFact::NoAnswer | PeersFact::NotListed, DataFact::Foreign) => {
            Decision::Wait(KeeperReason::ForeignData)
        }
        (PeersFact::NoAnswer | PeersFact::NotListed, DataFact::Damaged) => {
            Decision::Wait(KeeperReason::DamagedData)
        }
        (PeersFact::NotListed, DataFact::Empty) => Decision::Wait(KeeperReason::NotAddedYet),
        (PeersFact::NotListed, DataFact::Mine) => {
            Decision::RecordRemoval(KeeperReason::MemberRemoved)
        }
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Mine) => match facts.log {
            LogFact::Whole => Decision::Start(KeeperReason::Listed),
            LogFact::Behind => Decision::Refuse(KeeperReason::LogBehind),
            LogFact::Unread => Decision::Wait(KeeperReason::MarkUnread),
        },
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Foreign) => {
            Decision::Archive(KeeperReason::ArchivingForeign)
        }
        (PeersFact::Unstarted | PeersFact::Started, DataFact::Damaged) => {
            Decision::Refuse(KeeperReason::DataLost)
        }
        (PeersFact::Started, DataFact::Empty) => Decision::Refuse(KeeperReason::DataLost),
        (PeersFact::Unstarted, DataFact::Empty) => match facts.history {
            History::NeverRan => Decision::Join(KeeperReason::Joining),
            History::RanHere => Decision::Refuse(KeeperReason::DataLost),
            History::Lost => Decision::Refuse(KeeperReason::StateLost),
        },
    }
}

/// This node has no identity yet: it was not added.
fn unknown(facts: &Facts) -> Decision {
    match (facts.data, facts.permission, facts.peers) {
        (DataFact::Foreign | DataFact::Mine, ..) => Decision::Wait(KeeperReason::ForeignData),
        (DataFact::Damaged, ..) => Decision::Wait(KeeperReason::DamagedData),
        (DataFact::Empty, PermissionFact::Bootstrap, PeersFact::NoAnswer) => {
            Decision::Bootstrap(KeeperReason::Bootstrapping)
        }
        // The cluster that the order names is alive: a second one beside it is never what was meant.
        (
            DataFact::Empty,
            PermissionFact::Absent | PermissionFact::Bootstrap,
            PeersFact::Superseded
            | PeersFact::NotListed
            | PeersFact::Unstarted
            | PeersFact::Started,
        ) => Decision::Wait(KeeperReason::NotAddedYet),
        (DataFact::Empty, PermissionFact::Absent, PeersFact::NoAnswer) => {
            Decision::Wait(KeeperReason::NotAddedYet)
        }
    }
}

#[cfg(test)]
mod tests;
