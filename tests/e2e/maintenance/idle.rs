//! After the pivot, under 50 writes per second from other clients, the operator writes only the
//! heartbeat of the default backup, and changes no membership.

use std::time::{Duration, Instant};

use crate::support::objects::{get, status};
use crate::support::usage::{audited_writes, node_requests, resource_usage};
use crate::support::{Fixture, assert_clean};

const IDLE_TIME: Duration = Duration::from_secs(300);

#[test]
#[ignore = "needs a test bed; soak"]
fn an_idle_operator_writes_only_a_heartbeat() {
    let fixture = Fixture::pivoted(3);
    fixture.until("the default backup has two copies", Duration::from_secs(120), || {
        let copies = status(&fixture, "etcdbackup", "default")["recordings"].take();
        (0..2).all(|it| copies[it]["windows"].is_array() && copies[it]["needsSnapshot"].is_null())
    });
    let nodes = fixture.bed.options().all();
    let boot = fixture.bed.options().boot().unwrap();
    let requests = || audited_writes(&fixture, &boot);
    // The pivot's last writes may come a moment later, so this waits until two samples are equal,
    // ignoring Leases.
    let writes = || requests().iter().filter(|r| !r.contains("leases")).count();
    fixture.until("the operator's last write", Duration::from_secs(120), || {
        let before = writes();
        std::thread::sleep(Duration::from_secs(5));
        writes() == before
    });
    let (before, changes, usage) = (requests(), membership_lines(&fixture), resource_usage(&nodes));
    assert!(
        before.len() > 20,
        "the audit log has only {} writes of the operator in a whole pivot",
        before.len()
    );
    let lists = node_requests(&nodes, "list");
    let verdict = fixture.under_witness(Some(3), |_| {}, || assert_members_rest(&fixture));
    assert_clean(&verdict);
    let written: Vec<String> =
        requests().split_off(before.len()).into_iter().filter(|r| !r.contains("leases")).collect();
    // Each of two agents reports once or twice in this time, and the controller copies that.
    let is_heartbeat =
        |it: &String| ["etcdmembers/", "etcdbackups/"].iter().any(|kind| it.contains(kind));
    assert!(
        written.len() <= 8 && written.iter().all(is_heartbeat),
        "written at rest: {written:#?}"
    );
    assert_eq!(node_requests(&nodes, "list"), lists, "Nodes were listed at rest");
    assert_eq!(membership_lines(&fixture), changes, "membership changed at rest");
    println!(
        "AT REST for {} s under {} writes/s: {} writes of the operator beside Leases",
        IDLE_TIME.as_secs(),
        verdict.writes.rate,
        written.len()
    );
    for (process, (rss, cpu)) in resource_usage(&nodes) {
        let spent = cpu - usage.get(&process).map_or(0.0, |(_, before)| *before);
        println!(
            "  {process}: {rss:.0} MiB resident, {:.2} % of a core",
            100.0 * spent / IDLE_TIME.as_secs_f64()
        );
    }
}

/// Waits for the idle time. The audit log has no bodies, so this looks at what a write has changed.
fn assert_members_rest(fixture: &Fixture) {
    let members = || {
        ["cp1", "cp2", "cp3"].map(|node| {
            let mut member = get(fixture, "etcdmember", &format!("kube-etcd-{node}"));
            (member["metadata"], member["status"]["recordings"]) = Default::default();
            member
        })
    };
    let (started, before) = (Instant::now(), members());
    while started.elapsed() < IDLE_TIME {
        std::thread::sleep(Duration::from_secs(5));
        assert_eq!(members(), before);
    }
}

/// The number of membership changes in the logs of all members.
fn membership_lines(fixture: &Fixture) -> usize {
    let patterns =
        ["\"added member\"", "\"removed member\"", "\"promote member\"", "\"updated member\""];
    fixture
        .etcd_logs()
        .iter()
        .flat_map(|log| log.lines())
        .filter(|line| patterns.iter().any(|w| line.contains(w)))
        .count()
}
