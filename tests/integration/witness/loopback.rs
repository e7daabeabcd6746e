//! Runs the witness against a real API server and etcd on loopback. An undisturbed run is clean,
//! and faults in etcd are detected.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use etcd_operator_test_etcd::temp_dir;
use etcd_operator_witness::{Invariant, Options, Running, Verdict, Witness, sleep};
use rustix::process::Signal;

use crate::api_server::ApiServer;
use crate::wait::eventually;

/// Writes per second around an outage. The witness does not slow down for the API server, which on
/// a busy machine never catches up with the default rate.
const LIGHT_RATE: u32 = 10;

/// An etcd and an API server that are stopped when the test finishes.
struct Loopback {
    server: ApiServer,
    folder: tempfile::TempDir,
}

impl Loopback {
    fn up() -> Self {
        let folder = temp_dir();
        Self { server: ApiServer::started(folder.path()), folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn witness(&self, rate: u32) -> Running {
        let options = Options::new(self.path("bed.json"), self.path("out"));
        Witness::start(Options { rate, ..options }).await.unwrap()
    }
}

async fn sleep_seconds(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Waits until the writes of about four seconds are acknowledged.
async fn more_writes(loopback: &Loopback) {
    let wanted = journal_lines(loopback) + 4 * LIGHT_RATE as usize;
    eventually("acknowledged writes", || async { journal_lines(loopback) >= wanted }).await;
}

fn journal_lines(loopback: &Loopback) -> usize {
    std::fs::read_to_string(loopback.path("out/journal.log")).unwrap().lines().count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; soak; alone"]
async fn an_undisturbed_run_is_clean_and_covers_every_type() {
    let loopback = Loopback::up();
    let running = loopback.witness(50).await;
    sleep_seconds(8).await;
    let verdict: Verdict = running.stop().await.unwrap();
    assert!(verdict.clean, "{verdict}");
    assert!(
        verdict.writes.types >= 30 && verdict.watches.open == verdict.writes.types,
        "{verdict}"
    );
    assert!(verdict.writes.due >= 390, "{verdict}");
    assert_eq!(
        verdict.writes.acked,
        journal_lines(&loopback),
        "every acknowledged write is in the journal"
    );
    assert_eq!(verdict.etcd.cluster_ids.len(), 1);
    assert_eq!(
        std::fs::read_to_string(loopback.path("out/setup.log")).unwrap(),
        "",
        "no type was refused"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; soak; alone"]
async fn an_etcd_that_freezes_for_three_seconds_is_detected() {
    let loopback = Loopback::up();
    let running = loopback.witness(LIGHT_RATE).await;
    more_writes(&loopback).await;
    loopback.server.etcd.signal(Signal::STOP);
    // On a busy machine, the API server keeps acknowledging committed writes for a while.
    loop {
        let acknowledged = journal_lines(&loopback);
        sleep_seconds(3).await;
        if journal_lines(&loopback) == acknowledged {
            break;
        }
    }
    loopback.server.etcd.signal(Signal::CONT);
    more_writes(&loopback).await;
    let verdict = running.stop().await.unwrap();
    assert!(verdict.writes.longest_gap_ms > 2_500.0, "{verdict}");
    assert!(verdict.writes.max_ms > 2_500.0, "latency counts from the due time: {verdict}");
    assert!(verdict.broke(Invariant::Tolerance), "{verdict}");
    assert!(!verdict.broke(Invariant::I1) && !verdict.broke(Invariant::LostEvent), "{verdict}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and Kubernetes; soak; alone"]
async fn an_etcd_that_loses_acknowledged_writes_is_detected() {
    let mut loopback = Loopback::up();
    let running = loopback.witness(LIGHT_RATE).await;
    more_writes(&loopback).await;
    // Simulates a disk that loses acknowledged writes: both processes die and restart on older
    // data.
    let data = loopback.server.etcd.data();
    let old = loopback.path("old");
    loopback.server.etcd.signal(Signal::STOP);
    let copied = Command::new("cp").arg("-a").arg(&data).arg(&old).status().unwrap();
    loopback.server.etcd.signal(Signal::CONT);
    assert!(copied.success());
    more_writes(&loopback).await;
    loopback.server.etcd.stop();
    loopback.server.stop();
    std::fs::rename(&data, loopback.path("new")).unwrap();
    std::fs::rename(&old, &data).unwrap();
    loopback.server.start();
    more_writes(&loopback).await;
    let verdict = running.stop().await.unwrap();
    assert!(verdict.broke(Invariant::FailedWrite), "{verdict}");
    assert!(verdict.broke(Invariant::I3), "{verdict}");
    assert!(verdict.broke(Invariant::I1) || verdict.broke(Invariant::LostEvent), "{verdict}");
}
