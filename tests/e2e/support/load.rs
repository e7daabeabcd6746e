//! Write load that bypasses the API server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Fixture;

/// The number of concurrent writers of a [`Load`].
const WRITERS: u32 = 50;
/// The same request timeout as the witness uses.
const DEADLINE: Duration = Duration::from_secs(10);

/// A stream of small writes directly to one member. A tenth of this rate through an API server and
/// its watchers would take a whole core.
pub struct Load {
    runtime: Runtime,
    is_stopped: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

impl Load {
    /// Starts writing at `rate` writes per second.
    #[must_use]
    pub fn start(fixture: &Fixture, endpoint: &str, rate: u32) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let load = Self {
            runtime,
            is_stopped: Arc::default(),
            written: Arc::default(),
            failed: Arc::default(),
        };
        let file = |name: &str| {
            let path = fixture.description()["etcdClient"][name].as_str().unwrap().to_owned();
            std::fs::read(fixture.bed.layout.path("").join(path)).unwrap()
        };
        let tls = Tls { ca: file("ca"), cert: file("cert"), key: file("key") };
        // The operator would take many connections for an API server without a relay, and wait.
        let client = Arc::new(load.runtime.block_on(EtcdClient::new(endpoint, &tls)).unwrap());
        for number in 0..WRITERS {
            let (client, is_stopped) = (Arc::clone(&client), Arc::clone(&load.is_stopped));
            let (written, failed) = (Arc::clone(&load.written), Arc::clone(&load.failed));
            load.runtime.spawn(async move {
                let mut due = interval(Duration::from_secs(1) * WRITERS / rate);
                // Late writes are still sent.
                due.set_missed_tick_behavior(MissedTickBehavior::Burst);
                while !is_stopped.load(Ordering::Relaxed) {
                    due.tick().await;
                    let done =
                        client.put(&format!("load/{number}"), vec![b'x'; 256], DEADLINE).await;
                    if done.is_ok() { &written } else { &failed }.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        load
    }

    /// Stops the load and returns the numbers of successful and of failed writes.
    #[must_use]
    pub fn stop(self) -> (u64, u64) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let until = Instant::now() + DEADLINE;
        while Arc::strong_count(&self.written) > 1 && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(50));
        }
        self.runtime.shutdown_background();
        (self.written.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }
}
