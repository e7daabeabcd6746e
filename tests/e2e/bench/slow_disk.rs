//! The API's latency while the leader's disk is slow, and after the operator has reacted.

use std::thread::sleep;
use std::time::{Duration, Instant};

use etcd_operator_bed::faults::{self, Process};

use crate::support::Fixture;
use crate::support::kubeadm::LIMIT;
use crate::support::workload::RATE;

#[test]
#[ignore = "needs a test bed and strace; on request"]
fn latency_with_a_slow_disk_under_the_leader() {
    let fixture = Fixture::adopted(3);
    let slow = &fixture.bed.options().all()[1];
    let steady = || fixture.under_workload(None, RATE, || sleep(Duration::from_secs(10)));
    let delays = std::env::var("DELAYS").unwrap_or_else(|_| "50 200 400".into());
    for delay in delays.split(' ').map(|it| it.parse().expect("DELAYS has milliseconds")) {
        // A restarted controller has no cooldown.
        [0, 2].into_iter().for_each(|replicas| fixture.scale_controllers(replicas));
        fixture.wait_for("DisksFast", LIMIT);
        fixture.make_leader(&slow.url(2379));
        let before = steady();
        let (mut disk, mut seconds) = (None, 0.0);
        let during = fixture.under_workload(None, RATE, || {
            disk = faults::slow_disk(slow, Process::Etcd, Duration::from_millis(delay)).ok();
            let started = Instant::now();
            fixture.until("the leadership moves", LIMIT, || fixture.leader() != slow.name);
            seconds = started.elapsed().as_secs_f32();
        });
        // The latency may still be high just after the move, so it is measured twice.
        let (just_after, after) = (steady(), steady());
        println!(
            "== {delay} ms, moved after {seconds:.0} s\n  before: {before}\n  until then: {during}\n  just after: {just_after}\n  later: {after}"
        );
        assert!(
            [before, during, just_after, after]
                .iter()
                .all(|report| report.discrepancies.is_empty())
        );
    }
}
