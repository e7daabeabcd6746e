//! Runs a scenario under the witness and checks its verdict.

use std::time::{Duration, SystemTime};

use etcd_operator_bed::cgroup;
use etcd_operator_witness::verdict::Failure;
use etcd_operator_witness::{Invariant, Options as WitnessOptions, Verdict, Witness};

use super::Fixture;

/// Writes per second in a scenario whose subject is not the load, or whose writes may fail. At the
/// default rate its bed would take 1.5 cores.
const LIGHT_RATE: u32 = 15;

/// Configures the witness for a scenario whose subject is not the load. No write may fail.
pub fn light_load(options: &mut WitnessOptions) {
    options.rate = LIGHT_RATE;
}

impl Fixture {
    /// Runs `act` under the witness, with a quiet period before and after it.
    pub fn under_witness(
        &self,
        size: Option<usize>,
        configure: impl FnOnce(&mut WitnessOptions),
        act: impl FnOnce(),
    ) -> Verdict {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        self.bed.settle_disk().unwrap();
        let started = SystemTime::now();
        let out = self.bed.layout.path("witness");
        let _ = std::fs::remove_dir_all(&out);
        let mut options = WitnessOptions::new(self.bed.layout.path("bed.json"), out);
        options.size = size;
        let default_rate = options.rate;
        configure(&mut options);
        if options.allow.contains(&Invariant::FailedWrite) {
            if options.rate == default_rate {
                options.rate = LIGHT_RATE;
            }
        } else {
            // Another lane that starts its API server must not delay these writes.
            cgroup::set_lane_weight(cgroup::URGENT).unwrap();
        }
        let running = runtime.block_on(Witness::start(options)).unwrap();
        std::thread::sleep(Duration::from_secs(3));
        act();
        std::thread::sleep(Duration::from_secs(10));
        let verdict = runtime.block_on(running.stop()).unwrap();
        cgroup::set_lane_weight(1).unwrap();
        println!("{}", serde_json::to_string_pretty(&verdict).unwrap());
        if !verdict.clean {
            self.stall_warnings(started).iter().for_each(|line| println!("{line}"));
        }
        verdict
    }
}

/// Whether the only violations are writes that were due in the second before a new leader was seen,
/// and that timed out in raft.
fn lost_only_to_leader_transfer(verdict: &Verdict) -> bool {
    let at_a_transfer = |due: f64| {
        verdict.etcd.leaders.iter().skip(1).any(|l| (l.at - 1.0..l.at + 0.2).contains(&due))
    };
    // A member that is stopped while it still waits for a dropped proposal reports this error
    // instead.
    let is_stopped =
        |f: &Failure| f.after_ms > 1000.0 && f.error.contains("etcdserver: server stopped");
    let in_raft = |f: &Failure| {
        f.error.contains("etcdserver: request timed out")
            || f.error.contains("raft proposal dropped")
            || is_stopped(f)
    };
    !verdict.violations.is_empty()
        && verdict.violations.iter().all(|v| v.invariant == Invariant::FailedWrite)
        && verdict.writes.failed == verdict.writes.failures.len()
        && verdict.writes.failures.iter().all(|f| at_a_transfer(f.due) && in_raft(f))
}

/// Asserts that no invariant was violated and that every write was acknowledged.
pub fn assert_clean(verdict: &Verdict) {
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    assert!(verdict.clean);
    assert_eq!(verdict.writes.failed, 0, "{:#?}", verdict.writes.failures);
}

/// Like [`assert_clean`], for scenarios without relays. Raft drops proposals during a leadership
/// transfer, so writes that failed only for that reason are printed and tolerated.
pub fn assert_unharmed(verdict: &Verdict) {
    if lost_only_to_leader_transfer(verdict) {
        println!("{} WRITES WERE LOST TO THE LEADERSHIP TRANSFER", verdict.writes.failed);
    } else {
        assert_clean(verdict);
    }
}
