//! The options of a run.

use std::path::PathBuf;
use std::time::Duration;

use crate::verdict::Invariant;

/// How to run the witness.
#[derive(Clone, Debug)]
pub struct Options {
    /// The bed's description, `target/bed/bed.json`.
    pub bed: PathBuf,
    /// Kubeconfig of an admin. The default is the one that the bed names.
    pub kubeconfig: Option<PathBuf>,
    /// Directory for the journal, the history and the verdict. It is created if missing.
    pub out: PathBuf,
    /// Writes per second.
    pub rate: u32,
    /// A write fails if it has no response this long after it was due.
    pub deadline: Duration,
    /// Interval between two polls of an etcd member.
    pub poll: Duration,
    /// Objects written to per resource type.
    pub objects_per_type: usize,
    /// Number of voters that must remain when boot etcd is removed, if known.
    pub size: Option<usize>,
    /// Skips polling boot etcd, so that only its real clients are connected to it.
    pub leave_boot_alone: bool,
    /// Invariants that this run violates on purpose, for example by a power cut. Their violations
    /// are reported but do not fail the run.
    pub allow: Vec<Invariant>,
}

impl Options {
    /// The defaults: 50 writes/s, each etcd polled every 100 ms.
    pub fn new(bed: impl Into<PathBuf>, out: impl Into<PathBuf>) -> Self {
        Options {
            bed: bed.into(),
            kubeconfig: None,
            out: out.into(),
            rate: 50,
            deadline: Duration::from_secs(10),
            poll: Duration::from_millis(100),
            objects_per_type: 2,
            size: None,
            leave_boot_alone: false,
            allow: Vec::new(),
        }
    }
}
