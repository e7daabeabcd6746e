//! The result of a run: statistics and violated invariants.

use serde::{Deserialize, Serialize};

use crate::clock::Micros;

/// What the witness asserts.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
#[value(rename_all = "kebab-case")]
pub enum Invariant {
    /// I1: each acknowledged write, or a later one, is stored at the end.
    I1,
    /// I3: the revisions of a member, of a watch and of an object's writes never decrease.
    I3,
    /// I4: there is only one cluster ID.
    I4,
    /// I5: at most one membership change is in flight, and members join as learners.
    I5,
    /// I5, second part: the healthy voters never fall below quorum.
    Tolerance,
    /// I7: a removed member never returns.
    I7,
    /// I8: boot etcd is removed once, and only when the other members can run without it.
    I8,
    /// A watch delivers every acknowledged write.
    LostEvent,
    /// Every write is acknowledged.
    FailedWrite,
    /// At least 95 % of the scheduled writes were sent. Otherwise the witness was stalled.
    TooFewWrites,
    /// Every type had an acknowledged write and etcd responded. Otherwise the run proves nothing.
    Blind,
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// When, in seconds since the start of the run.
    pub at: f64,
    /// What was observed.
    pub what: String,
}

impl Violation {
    /// A violation seen at a moment of the run.
    pub fn new(invariant: Invariant, at: Micros, what: String) -> Self {
        Violation { invariant, at: seconds(at), what }
    }
}

/// The outcome of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// Whether all violations, if any, were allowed.
    pub clean: bool,
    /// Violations that fail the run.
    pub violations: Vec<Violation>,
    /// Violations that `--allow` permits.
    pub allowed: Vec<Violation>,
    /// When the run started, in milliseconds since 1970.
    pub started_unix_ms: u64,
    /// How long it wrote, in seconds.
    pub writing_seconds: f64,
    /// The writes.
    pub writes: Writes,
    /// The watches.
    pub watches: Watches,
    /// The etcd members.
    pub etcd: Etcd,
}

/// Statistics of the writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Writes {
    /// Scheduled writes per second.
    pub rate: u32,
    /// Resource types written to.
    pub types: usize,
    /// Scheduled writes in total.
    pub due: usize,
    /// Sent in time.
    pub sent: usize,
    /// Acknowledged and in the journal.
    pub acked: usize,
    /// Sent and not acknowledged.
    pub failed: usize,
    /// Time from the first write that failed to the last one, by when they were due.
    pub failing_ms: f64,
    /// Median latency of the acknowledged writes, from their due time.
    pub p50_ms: f64,
    /// 99th percentile.
    pub p99_ms: f64,
    /// Maximum latency.
    pub max_ms: f64,
    /// Longest time between two consecutive acknowledgements, across all objects.
    pub longest_gap_ms: f64,
    /// When that gap started, in seconds since the start of the run.
    pub longest_gap_at: f64,
    /// The first failures.
    pub failures: Vec<Failure>,
}

/// A failed write.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// When it was due, in seconds since the start of the run.
    pub due: f64,
    /// How long it took to fail.
    pub after_ms: f64,
    /// Resource and name.
    pub object: String,
    /// The error message.
    pub error: String,
}

/// Statistics of the watches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Watches {
    /// Number of watches.
    pub open: usize,
    /// Events of our objects.
    pub events: usize,
    /// Longest time from an acknowledgement to its watch event.
    pub longest_silence_ms: f64,
    /// When that delay started, in seconds since the start of the run.
    pub longest_silence_at: f64,
    /// The resource type with that delay.
    pub longest_silence_of: String,
    /// 99th percentile of the time from acknowledgement to event.
    pub p99_lag_ms: f64,
    /// Streams that terminated during the run.
    pub broken: usize,
    /// How many of them terminated with 410 Gone.
    pub gone: u32,
    /// Failed attempts to open a stream.
    pub refused: u32,
    /// Time, resource type and reason of the first terminations.
    pub ends: Vec<(f64, String, String)>,
}

/// Observations of the etcd cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Etcd {
    /// Cluster IDs seen, in hex.
    pub cluster_ids: Vec<String>,
    /// Member ID of boot etcd in hex, if known.
    pub boot: Option<String>,
    /// Highest revision seen.
    pub revision: i64,
    /// Lowest tolerance seen: healthy voters − quorum.
    pub lowest_tolerance: Option<i64>,
    /// Longest time in which no member responded to `Status`, so that nothing was observed.
    pub longest_blind_ms: f64,
    /// Member lists in order.
    pub membership: Vec<Phase>,
    /// Leaders in order.
    pub leaders: Vec<Leader>,
}

/// A member list and when it first appeared.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Phase {
    /// When it was first read, in seconds since the start of the run.
    pub at: f64,
    /// Names (IDs where there is none); learners in brackets.
    pub members: String,
    /// What changed.
    pub change: String,
}

/// A leader and when it first appeared.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Leader {
    /// When it was first reported, in seconds since the start of the run.
    pub at: f64,
    /// Its name, or its ID in hex.
    pub member: String,
    /// Raft term.
    pub term: u64,
}

/// Microseconds as seconds.
pub fn seconds(at: Micros) -> f64 {
    // Exact up to 2^53 µs, which is 285 years.
    at as f64 / 1e6
}

/// Microseconds as milliseconds.
pub fn millis(at: Micros) -> f64 {
    at as f64 / 1e3
}

impl Verdict {
    /// Whether the invariant was violated, allowed or not.
    pub fn broke(&self, invariant: Invariant) -> bool {
        self.violations
            .iter()
            .chain(&self.allowed)
            .any(|violation| violation.invariant == invariant)
    }
}
