//! Data and load beside what the API server reads.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Stage;

/// As large as a Kubernetes object is at times. A compaction holds up all else while it reads 1,000 keys, with values of 1 MB for seconds.
const VALUE_BYTES: usize = 10_000;
/// In one transaction; etcd's limit is 128, and 1.5 MB.
const VALUES: usize = 100;

/// Writes so many MB, in values that compress badly.
pub fn fill(stage: &Stage, endpoint: &str, megabytes: usize) {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    for number in 0..megabytes * 1_000_000 / VALUES / VALUE_BYTES {
        // No condition; then what to do, and nothing otherwise: an empty line ends each.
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
        stage.bed.etcdctl_with_input(endpoint, &["txn"], transaction.as_bytes()).unwrap();
    }
}

/// Acts while what the nodes write goes to their disks as it comes. They share one: an fsync of a GB, as of a learner's data, would hold up the
/// logs of all for seconds.
pub fn flushed<T>(stage: &Stage, act: impl FnOnce() -> T) -> T {
    let disks = stage.bed.layout.path("nodes");
    let acts = Arc::new(());
    let still = Arc::downgrade(&acts);
    std::thread::spawn(move || {
        while still.strong_count() > 0 {
            let _ = Command::new("sync").arg("--file-system").arg(&disks).status();
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    let done = act();
    drop(acts);
    done
}

/// Clients of a [`Load`].
const CLIENTS: u32 = 50;
/// As long as the witness waits.
const DEADLINE: Duration = Duration::from_secs(10);

/// Small values that are written to one member, by as many clients as are needed. An API server and its watchers take a whole core for a tenth of
/// them.
pub struct Load {
    runtime: Runtime,
    is_over: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

impl Load {
    /// So many writes per second from now on.
    #[must_use]
    pub fn start(stage: &Stage, endpoint: &str, rate: u32) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let load = Self {
            runtime,
            is_over: Arc::default(),
            written: Arc::default(),
            failed: Arc::default(),
        };
        let file = |name: &str| {
            let path = stage.description()["etcdClient"][name].as_str().unwrap().to_owned();
            std::fs::read(stage.bed.layout.path("").join(path)).unwrap()
        };
        let tls = Tls { ca: file("ca"), cert: file("cert"), key: file("key") };
        for number in 0..CLIENTS {
            let (endpoint, tls, is_over) =
                (endpoint.to_owned(), tls.clone(), Arc::clone(&load.is_over));
            let (written, failed) = (Arc::clone(&load.written), Arc::clone(&load.failed));
            load.runtime.spawn(async move {
                let client = EtcdClient::new(&endpoint, &tls).await.unwrap();
                let mut due = interval(Duration::from_secs(1) * CLIENTS / rate);
                // What is late is sent all the same.
                due.set_missed_tick_behavior(MissedTickBehavior::Burst);
                while !is_over.load(Ordering::Relaxed) {
                    due.tick().await;
                    let done =
                        client.put(&format!("load/{number}"), vec![b'x'; 256], DEADLINE).await;
                    if done.is_ok() { &written } else { &failed }.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        load
    }

    /// Ends it; how many were written, and how many were not.
    #[must_use]
    pub fn stop(self) -> (u64, u64) {
        self.is_over.store(true, Ordering::Relaxed);
        let until = Instant::now() + DEADLINE;
        while Arc::strong_count(&self.written) > 1 && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(50));
        }
        self.runtime.shutdown_background();
        (self.written.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }
}
