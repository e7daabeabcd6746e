//! The API server has run for 6 min, so its channels to the seats retry only every 2 min, and boot
//! etcd holds 1 GB. The pivot is slower, but no write fails.

use std::time::{Duration, Instant};

use crate::support::{Fixture, assert_clean, assert_unharmed, seed_data};
use serde_json::Value;

/// gRPC's backoff reaches its maximum of 120 s after about 5 min.
const OLD: Duration = Duration::from_secs(360);

#[test]
#[ignore = "needs a test bed; soak"]
fn an_old_api_server_and_a_gigabyte_lose_no_write() {
    let fixture = Fixture::direct(3);
    let started = Instant::now();
    seed_data::fill(&fixture, &fixture.boot_endpoint(), 1_000);
    println!(
        "boot holds {:.2} GB after {:.0} s; waiting until the API server is {} s old",
        gigabytes(&fixture),
        started.elapsed().as_secs_f32(),
        OLD.as_secs()
    );
    std::thread::sleep(OLD.saturating_sub(started.elapsed()));
    let before =
        fixture.under_witness(None, |_| {}, || std::thread::sleep(Duration::from_secs(10)));
    assert_clean(&before);
    let pivot = Instant::now();
    let verdict = fixture.under_witness(
        Some(3),
        |_| {},
        || seed_data::with_flushing(&fixture, || fixture.pivot(3)),
    );
    assert_unharmed(&verdict);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    println!(
        "1 GB, API SERVER {} s OLD: pivot in {:.0} s",
        OLD.as_secs(),
        pivot.elapsed().as_secs_f32()
    );
    for (member, seconds) in joins(&verdict) {
        println!(
            "  learner {member}: {:.1} s from its MemberAdd to its promotion, {:.1} s/GB",
            seconds,
            seconds / gigabytes(&fixture)
        );
    }
    let ratio = verdict.writes.p99_ms / before.writes.p99_ms;
    println!(
        "  writes' p99: {:.1} ms before, {:.1} ms during it ({ratio:.1} times)",
        before.writes.p99_ms, verdict.writes.p99_ms
    );
    println!(
        "  longest gap {:.0} ms, longest silence of a watch {:.0} ms",
        verdict.writes.longest_gap_ms, verdict.watches.longest_silence_ms
    );
}

fn gigabytes(fixture: &Fixture) -> f64 {
    let member = fixture.members().first().cloned();
    let endpoint = if member.as_deref() == Some("boot") {
        fixture.boot_endpoint()
    } else {
        format!("https://{}:2379", fixture.bed.options().all()[0].ip())
    };
    let text = fixture.bed.etcdctl(&endpoint, &["endpoint", "status", "-w", "json"]).unwrap();
    let status: Value = serde_json::from_str(&text).unwrap();
    status[0]["Status"]["dbSize"].as_f64().unwrap() / 1e9
}

/// Name of each member that was promoted, and the seconds since a learner was last added.
fn joins(verdict: &etcd_operator_witness::Verdict) -> Vec<(String, f64)> {
    let mut added = 0.0;
    let mut joins = Vec::new();
    for phase in &verdict.etcd.membership {
        if phase.change.contains("+learner") {
            added = phase.at;
        }
        if let Some(name) = phase.change.strip_prefix("promoted ") {
            joins.push((name.to_owned(), phase.at - added));
        }
    }
    joins
}
