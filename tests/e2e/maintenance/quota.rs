//! The members' databases grow: unused pages are given back under load, and when the quota is reached the API takes writes again by itself,
//! or by the runbook's commands.

use std::time::{Duration, Instant};

use crate::support::runbook::Runbook;
use crate::support::{Stage, assert_clean};
use etcd_operator_bed::layout::Node;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(300);
/// What the runbook's commands use.
const DIRECTORY: &str = "D=/var/lib/etcd-operator/kube-system/<cluster>/pki";
const ETCDCTL: &str = r#"E() { kubectl -n kube-system exec etcd-<cluster>-<node> -- /usr/local/bin/etcdctl --command-timeout=10m --cacert=$D/ca.crt --cert=$D/client.crt --key=$D/client.key --endpoints="$@"; }"#;
const URL: &str = "U=https://<node IP>:2379";
/// The lowest that there is.
const QUOTA: i64 = 1 << 30;
/// A request of etcd's may have 1.5 MB.
const VALUE_BYTES: usize = 1_000_000;

/// Overwrites one key beside what the API server reads, so often.
fn churn(stage: &Stage, times: usize) {
    let value = vec![b'x'; VALUE_BYTES];
    let endpoint = format!("https://{}:2379", stage.bed.options().all()[0].ip());
    // At the quota it is refused.
    let put = || stage.bed.etcdctl_with_input(&endpoint, &["put", "ballast"], &value).is_ok();
    let written = (0..times).take_while(|_| put()).count();
    println!("== {written} MB of old revisions");
}

/// Size and used part of each database, MB.
fn sizes(stage: &Stage) -> Vec<(i64, i64)> {
    let of = |node: &Node| {
        let status = stage.endpoint_status(&format!("https://{}:2379", node.ip()));
        let megabytes = |name: &str| Some(status[name].as_i64()? / 1_000_000);
        Some((megabytes("dbSize")?, megabytes("dbSizeInUse")?))
    };
    stage.bed.options().all().iter().filter_map(of).collect()
}

fn are_small(stage: &Stage) -> bool {
    let sizes = sizes(stage);
    sizes.len() == 3 && sizes.iter().all(|(size, _)| *size < 200)
}

/// One more object of almost 1 MiB. What the API says, if it refuses.
fn create(stage: &Stage, number: usize) -> Result<(), String> {
    let metadata = json!({"name": format!("ballast-{number}"), "namespace": "default"});
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"text": "x".repeat(VALUE_BYTES / 4)}});
    stage.bed.apply(&object).map_err(|error| error.to_string())
}

fn with_small_quota() -> Stage {
    let stage = Stage::relayed(3);
    let mut cluster = stage.etcd_cluster(3);
    cluster["spec"]["etcd"] = json!({"quotaBackendBytes": QUOTA});
    stage.bed.apply(&cluster).unwrap();
    stage.pivot(3);
    stage.wait_for("Ready", LIMIT);
    stage
}

fn fill(stage: &Stage) {
    let mut number = 0;
    stage.until("the API refuses a write", LIMIT, || {
        churn(stage, 2_000);
        number += 1;
        create(stage, number).err().unwrap_or_default().contains("database space exceeded")
    });
}

#[test]
fn databases_shrink_under_load_and_a_full_one_takes_writes_again_by_itself() {
    let stage = with_small_quota();

    churn(&stage, 400);
    let verdict = stage.under_witness(
        Some(3),
        |_| {},
        || {
            let endpoint = format!("https://{}:2379", stage.bed.options().all()[0].ip());
            let text = stage.bed.etcdctl(&endpoint, &["get", "no-such-key", "-w", "json"]).unwrap();
            let revision =
                serde_json::from_str::<Value>(&text).unwrap()["header"]["revision"].to_string();
            // As the API servers do every 5 min.
            stage.bed.etcdctl(&endpoint, &["compact", &revision]).unwrap();
            stage.until("each database is defragmented", LIMIT, || are_small(&stage));
        },
    );
    assert_clean(&verdict);
    println!("longest gap between two writes: {:.0} ms", verdict.writes.longest_gap_ms);
    stage.wait_for("Ready", LIMIT);
    let states = stage.cluster()["status"]["memberStates"].clone();
    assert!(
        states.as_array().unwrap().iter().all(|s| s["lastDefragmentationTime"].is_string()),
        "{states}"
    );

    fill(&stage);
    let since = Instant::now();
    println!("== refused: {:?}", sizes(&stage));
    stage.until("writes pass again", LIMIT, || create(&stage, 0).is_ok());
    println!(
        "== the API took no writes for {:.1} s; {:?}",
        since.elapsed().as_secs_f32(),
        sizes(&stage)
    );
    stage.wait_for("Ready", LIMIT);
    assert!(are_small(&stage), "{:?}", sizes(&stage));
    let events = stage
        .bed
        .kubectl(&["get", "events", "-n", "kube-system", "-o", "jsonpath={.items[*].reason}"])
        .unwrap();
    assert!(events.contains("Defragment") && events.contains("DisarmNoSpace"), "{events}");
}

#[test]
fn a_full_database_takes_writes_again_by_hand_where_no_operator_runs() {
    let stage = with_small_quota();
    stage.controllers(0);
    fill(&stage);

    let nodes = stage.bed.options().all();
    // Which kind of full it is.
    let disk = Runbook::page(&stage, "disk-full.md");
    disk.run(&nodes[0], "df -h /var/lib/etcd /var/lib/etcd-operator", &[]).unwrap();
    disk.run(
        &nodes[0],
        "du -xsh /var/lib/etcd/*/*/archive/* /var/lib/etcd-operator/*/*/backups/* /var/lib/etcd-operator/*/*/snapshots/*",
        &[],
    )
    .unwrap_or_else(|said| said);
    let runbook = Runbook::page(&stage, "reasons.md").section("DatabaseFull");
    let leader = stage.bed.options().node(&stage.leader()).unwrap();
    let others: Vec<&Node> = nodes.iter().filter(|node| node.name != leader.name).collect();
    // Asked of the leader, by way of its own pod.
    let etcdctl = |command: &str, more: &[(&str, &str)]| {
        let ip = leader.ip();
        let fill =
            [&[("<cluster>", "kube-etcd"), ("<node IP>", &ip), ("<node>", &leader.name)], more]
                .concat();
        let run = || runbook.run_with_kubectl(&stage, &[DIRECTORY, ETCDCTL, URL, command], &fill);
        run().unwrap_or_else(|said| {
            assert!(said.contains("websocket: close"), "{said}");
            // It ends the connections to an API server that is not ready.
            println!(
                "the load balancer:\n{}",
                std::fs::read_to_string(stage.bed.layout.path("haproxy.log")).unwrap()
            );
            stage.bed.wait_api().unwrap();
            run()
                .or_else(
                    |said| if said.contains("has been compacted") { Ok(said) } else { Err(said) },
                )
                .unwrap()
        })
    };
    let defragment = |node: &Node| {
        etcdctl("E https://<IP of each node>:2379 defrag", &[("<IP of each node>", &node.ip())])
    };
    etcdctl(
        r#"E $U compaction --physical $(E $U endpoint status -w json | grep -o '"revision":[0-9]*' | head -n 1 | cut -d: -f2)"#,
        &[],
    );
    others.iter().for_each(|node| drop(defragment(node)));
    let status = stage.endpoint_status(&format!("https://{}:2379", others[0].ip()));
    let heir = format!("{:x}", status["header"]["member_id"].as_u64().unwrap());
    etcdctl("E $U move-leader <ID>", &[("<ID>", &heir)]);
    defragment(&leader);
    etcdctl("E $U endpoint status --cluster -w table", &[]);
    assert!(are_small(&stage), "{:?}", sizes(&stage));
    etcdctl("E $U alarm disarm", &[]);
    create(&stage, 0).unwrap();
    stage.controllers(2);
    stage.wait_for("Ready", LIMIT);
}
