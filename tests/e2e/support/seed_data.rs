//! Seed data: bulk keys outside of the API server's prefix.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use super::Fixture;

/// The size of a large Kubernetes object. A compaction blocks everything else while it reads 1,000
/// keys, which takes seconds with 1 MB values.
const VALUE_BYTES: usize = 10_000;
/// Values per transaction. etcd's limits are 128 operations and 1.5 MB.
const VALUES: usize = 100;

/// Writes this many MB of poorly compressible values.
pub fn fill(fixture: &Fixture, endpoint: &str, megabytes: usize) {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    for number in 0..megabytes * 1_000_000 / VALUES / VALUE_BYTES {
        // `etcdctl txn` reads the comparisons, the success operations and the failure operations,
        // each terminated by an empty line.
        let mut transaction = String::from("\n");
        for value in 0..VALUES {
            transaction.push_str(&format!("put ballast/{number:04}/{value:02} "));
            for _ in 0..VALUE_BYTES / 16 {
                seed = seed
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                transaction.push_str(&format!("{seed:016x}"));
            }
            transaction.push('\n');
        }
        transaction.push_str("\n\n");
        fixture.bed.etcdctl_with_input(endpoint, &["txn"], transaction.as_bytes()).unwrap();
    }
}

/// Runs `act` while the nodes' writes are flushed continuously. The nodes share one disk, so a
/// single fsync of a learner's gigabyte would stall every member's WAL for seconds.
pub fn with_flushing<T>(fixture: &Fixture, act: impl FnOnce() -> T) -> T {
    let disks = fixture.bed.layout.path("nodes");
    let alive = Arc::new(());
    let watched = Arc::downgrade(&alive);
    std::thread::spawn(move || {
        while watched.strong_count() > 0 {
            let _ = Command::new("sync").arg("--file-system").arg(&disks).status();
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    let done = act();
    drop(alive);
    done
}
