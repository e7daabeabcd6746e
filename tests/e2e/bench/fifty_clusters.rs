//! Fifty standalone EtcdClusters with real etcds on five nodes. Once they are ready the operator
//! writes nothing, and its resource usage is printed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::Fixture;
use crate::support::objects::{NAMESPACE, kubectl, wait_ready};
use crate::support::standalone::{apply_standalone, enable_standalone};
use crate::support::usage::{audited_writes, counters, node_requests, resource_usage};
use serde_json::json;

const CLUSTERS: u32 = 50;
/// This many of the clusters have three members.
const OF_THREE: u32 = 5;
/// The timeout for all clusters on a slow machine.
const LIMIT: Duration = Duration::from_secs(900);
const IDLE_TIME: Duration = Duration::from_secs(120);
/// The most reconciles per cluster in that time: three times the number at one every 10 s.
const PASSES: f64 = 36.0;

#[test]
#[ignore = "needs a test bed; on request"]
fn fifty_clusters_settle_and_rest() {
    let fixture = Fixture::direct(5);
    fixture.pivot(3);
    enable_standalone(&fixture);
    let size = |number: u32| if number <= OF_THREE { 3 } else { 1_u64 };
    let started = std::time::Instant::now();
    // With the default requests, a node with two cores fits only 18 members.
    let pod = json!({"resources": {"requests": {"cpu": "10m", "memory": "32Mi"}}});
    for number in 1..=CLUSTERS {
        apply_standalone(
            &fixture,
            &format!("c{number}"),
            json!({"size": size(number), "pod": pod}),
        );
    }
    for number in 1..=CLUSTERS {
        wait_ready(&fixture, &format!("c{number}"), size(number), LIMIT);
    }
    println!(
        "{CLUSTERS} clusters, {OF_THREE} of three members, were ready {:.0} s after the first was \
         created",
        started.elapsed().as_secs_f32()
    );
    fixture.wait_for("Ready", LIMIT);

    measure_idle_operator(&fixture);

    // The operator still scales one cluster and deletes another.
    kubectl(&fixture, &["scale", "etcd/c50", "-n", NAMESPACE, "--replicas=3"]);
    wait_ready(&fixture, "c50", 3, LIMIT);
    kubectl(&fixture, &["delete", "etcd", "c49", "-n", NAMESPACE, "--timeout=300s"]);
}

/// Asserts that the operator writes nothing while idle, and prints its resource usage.
fn measure_idle_operator(fixture: &Fixture) {
    let nodes = fixture.bed.options().all();
    let boot = fixture.bed.options().boot().unwrap();
    let written = || {
        audited_writes(fixture, &boot)
            .into_iter()
            .filter(|r| !r.contains("leases"))
            .collect::<Vec<_>>()
    };
    // A Service and its EndpointSlice are reapplied every 5 min to undo external changes.
    let is_resync =
        |request: &String| request.contains("/services/") || request.contains("/endpointslices/");
    let writes = || written().iter().filter(|r| !is_resync(r)).count();
    fixture.until("the operator's last write", LIMIT, || {
        let before = writes();
        std::thread::sleep(Duration::from_secs(20));
        writes() == before
    });
    let (before, calls, usage) = (written().len(), counters(&nodes), resource_usage(&nodes));
    let of_nodes = || ["list", "watch"].map(|verb| node_requests(&nodes, verb));
    let [lists, watches] = of_nodes();
    std::thread::sleep(IDLE_TIME);
    let [lists_now, watches_now] = of_nodes();
    let (lists, watches) = (lists_now - lists, watches_now - watches);
    println!("  Nodes: {lists} lists, and {watches} watches renewed (each lasts 200 s)");
    assert!(lists == 0 && watches <= 1);
    let (now, uses) = (counters(&nodes), resource_usage(&nodes));
    let (resyncs, writes): (Vec<_>, Vec<_>) =
        written().split_off(before).into_iter().partition(is_resync);
    assert_eq!(writes, Vec::<String>::new(), "written at rest");
    assert_eq!(
        resyncs.iter().collect::<BTreeSet<_>>().len(),
        resyncs.len(),
        "applied twice at rest: {resyncs:?}"
    );
    let all = f64::from(CLUSTERS + 1);
    let done = |name: &str| now[name] - calls[name];
    for name in [
        "etcd_operator_passes_total",
        "etcd_operator_api_call_duration_seconds_count",
        "etcd_operator_etcd_call_duration_seconds_count",
    ] {
        println!(
            "  {name}: {:.1} per cluster and minute",
            done(name) / all / IDLE_TIME.as_secs_f64() * 60.0
        );
    }
    let passes = done("etcd_operator_passes_total") / all;
    assert!(
        passes > 0.0 && passes < PASSES,
        "{passes} reconciles per cluster in {} s",
        IDLE_TIME.as_secs()
    );
    for (process, (rss, cpu)) in uses.iter().filter(|(process, _)| !process.starts_with("Keeper")) {
        let spent = cpu - usage.get(process).map_or(0.0, |(_, before)| *before);
        println!(
            "  {process}: {rss:.0} MiB resident, {:.2} % of a core",
            100.0 * spent / IDLE_TIME.as_secs_f64()
        );
    }
}
