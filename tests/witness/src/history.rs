//! The data that a run records.
//!
//! The checks in [`crate::check`] depend only on this data, so each invariant can be tested with a
//! history that violates it. The history is also written to `history.json`, so that a failed run
//! can be checked again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::clock::Micros;

/// Everything that one run observed. Times are microseconds since its start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct History {
    /// When the run started, in milliseconds since 1970.
    pub started_unix_ms: u64,
    /// Scheduled writes per second.
    pub rate: u32,
    /// When writing started and stopped.
    pub writing: Option<(Micros, Micros)>,
    /// The client URL of boot etcd from `bed.json`, which identifies its member.
    pub boot_endpoint: Option<String>,
    /// Number of voters that must remain when boot etcd is removed, if known.
    pub size: Option<usize>,
    /// The objects that are written. Records refer to them by index.
    pub objects: Vec<Object>,
    /// One record per scheduled write, ordered by due time. Its index is the value written.
    pub writes: Vec<Write>,
    /// One per resource type.
    pub watches: Vec<Watch>,
    /// What the API returned for each object at the end, by object index.
    pub read_back: BTreeMap<usize, ReadBack>,
    /// The polled etcd endpoints. Samples refer to them by index.
    pub endpoints: Vec<String>,
    /// Results of `Status` calls, including failures.
    pub statuses: Vec<StatusSample>,
    /// Responses to linearizable `MemberList` calls.
    pub lists: Vec<ListSample>,
    /// The distinct member lists. Samples refer to them by index.
    pub member_sets: Vec<Vec<Member>>,
}

/// A Kubernetes object that the witness writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Object {
    /// Resource type, as `deployments.apps`.
    pub resource: String,
    /// Its name.
    pub name: String,
}

/// One scheduled write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    /// Index into `objects`.
    pub object: usize,
    /// When it was due. Latency is measured from here, even if sending was delayed.
    pub due: Micros,
    /// Its outcome.
    pub outcome: Outcome,
}

/// The outcome of a write.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "camelCase")]
pub enum Outcome {
    /// The write is in flight.
    Pending,
    /// The write was skipped because the witness was stalled.
    NotSent,
    /// The write was acknowledged and is in the journal.
    Acked {
        /// When the response arrived.
        at: Micros,
        /// The resource version in the response.
        rv: u64,
    },
    /// The write was sent but not acknowledged. It may still have been applied.
    Failed {
        /// When it failed.
        at: Micros,
        /// The error message.
        error: String,
    },
}

/// What one watch observed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Watch {
    /// Resource type.
    pub resource: String,
    /// The resource version at which the watch started.
    pub from: u64,
    /// Events in order of arrival.
    pub events: Vec<Event>,
    /// Lists made after a 410. An event that one of them covers is not lost.
    pub relists: Vec<Relist>,
    /// When and why streams terminated.
    pub ends: Vec<(Micros, String)>,
    /// How many streams terminated with 410 Gone.
    pub gone: u32,
    /// Failed attempts to open a stream.
    #[serde(default)]
    pub refused: u32,
}

/// An event of a watch.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Event {
    /// When it arrived.
    pub at: Micros,
    /// Index into `objects`; `None` for bookmarks and foreign objects.
    pub object: Option<usize>,
    /// Its resource version.
    pub rv: u64,
}

/// A list made after a watch failed with 410 Gone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Relist {
    /// When it arrived.
    pub at: Micros,
    /// Its resource version.
    pub rv: u64,
    /// Resource version of each object in it.
    pub objects: BTreeMap<usize, u64>,
}

/// What the API returned for an object at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "camelCase")]
pub enum ReadBack {
    /// The object exists.
    Found {
        /// Index of the write that it carries, if any.
        value: Option<usize>,
        /// Its resource version.
        rv: u64,
    },
    /// The API server returned 404.
    Missing,
    /// The object could not be read.
    Unread {
        /// The error message.
        error: String,
    },
}

/// One poll of one endpoint's `Status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatusSample {
    /// Index into `endpoints`.
    pub endpoint: usize,
    /// When the call returned or failed.
    pub at: Micros,
    /// The response, or `None` if the call failed.
    pub answer: Option<Status>,
}

/// The part of an etcd's `Status` that the checks use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Cluster ID.
    pub cluster: u64,
    /// ID of the responding member.
    pub member: u64,
    /// Its revision.
    pub revision: i64,
    /// Member ID of the leader it knows, 0 for none.
    pub leader: u64,
    /// Raft term.
    pub term: u64,
    /// Raft index.
    pub index: u64,
    /// Whether it is a learner.
    pub learner: bool,
    /// Server version.
    pub version: String,
    /// Alarms and other errors it reports.
    pub errors: Vec<String>,
}

/// One linearizable member list. It was current at some moment between `sent` and `at`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListSample {
    /// Index into `endpoints`.
    pub endpoint: usize,
    /// When the request was sent.
    pub sent: Micros,
    /// When it arrived.
    pub at: Micros,
    /// Cluster ID.
    pub cluster: u64,
    /// Index into `member_sets`.
    pub set: usize,
}

/// A member as listed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// Member ID.
    pub id: u64,
    /// Name; empty until it has started.
    pub name: String,
    /// Whether it is a learner.
    pub learner: bool,
    /// Client URLs; empty until it has started.
    pub client_urls: Vec<String>,
}

impl History {
    /// Index of an object by resource and name.
    pub fn object(&self, resource: &str, name: &str) -> Option<usize> {
        self.objects.iter().position(|object| object.resource == resource && object.name == name)
    }

    /// Index of a member list, added if it is new.
    pub fn member_set(&mut self, mut members: Vec<Member>) -> usize {
        members.sort();
        match self.member_sets.iter().position(|known| *known == members) {
            Some(index) => index,
            None => {
                self.member_sets.push(members);
                self.member_sets.len() - 1
            }
        }
    }
}
