//! A control plane that has lost quorum for good is recovered on one node by the runbook's commands, without an API: from the
//! last disk with every acknowledged write, and from a backup. The controller heals the rest.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::on_node::{interrupted, recover, until_keeper_says};
use crate::support::others::{
    LOST_SINCE_A_BACKUP, NAMESPACE, assert_has_backup, kubectl, note, with_backup,
};
use crate::support::runbook::{FOLDER, Runbook};
use crate::support::{Stage, text_of};
use etcd_operator_backup::{Bucket, Credentials, Hidden, Provider};
use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::layout::{HOST_IP, Node};
use etcd_operator_bed::stores::{BUCKET, ID, SECRET, Server};
use etcd_operator_witness::Invariant;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);

fn control(stage: &Stage, name: &str) -> Node {
    stage.bed.options().node(name).unwrap()
}

const RUNBOOK: &str = "quorum-lost.md";

/// The report of a node that is off, from its disk.
fn report(stage: &Stage, node: &Node) -> PathBuf {
    let [operator, data] =
        ["var/lib/etcd-operator", "var/lib/etcd"].map(|dir| stage.bed.layout.disk(node, dir));
    let out = Command::new(stage.bed.layout.bin("etcd-operator"))
        .args(["recover", "inspect", "-o", "json", "--node", &node.name, "--operator-root"])
        .arg(operator)
        .arg("--data-root")
        .arg(data)
        .output()
        .unwrap();
    assert!(out.status.success(), "{}", text_of(&out));
    let file = stage.bed.layout.path(&format!("{}.json", node.name));
    std::fs::write(&file, out.stdout).unwrap();
    file
}

/// Which of the nodes has the most.
fn survivor(stage: &Stage, reports: &[PathBuf]) -> Value {
    let out = Command::new(stage.bed.layout.bin("etcd-operator"))
        .args(["recover", "inspect", "-o", "json"])
        .args(reports)
        .output()
        .unwrap();
    serde_json::from_slice(&out.stdout).unwrap()
}

fn status(stage: &Stage) -> Value {
    stage.cluster()["status"].clone()
}

/// Three members of the new life, as the EtcdCluster says.
fn until_healed(stage: &Stage, since: Instant) {
    stage.until("the new life is taken over", LIMIT, || status(stage)["lineage"] == 2);
    stage.until("three members", LIMIT, || {
        stage.members().iter().filter(|name| !name.is_empty()).count() == 3
            && status(stage)["size"] == 3
    });
    stage.wait_for("Ready", LIMIT);
    println!(
        "== three members again, {:.0} s after the recovery was ordered",
        since.elapsed().as_secs_f32()
    );
}

#[test]
fn two_of_three_disks_are_lost_and_nothing_that_was_acknowledged_is() {
    let stage = Stage::pivoted(3);
    let all = stage.bed.options().all();
    let before = status(&stage);
    assert_eq!(before["lineage"], 1);
    let verdict = stage.under_witness(
        None,
        |options| {
            // There is no API for as long as nobody recovers it, and etcd begins a new life.
            options.allow.extend([Invariant::FailedWrite, Invariant::Tolerance, Invariant::I4]);
        },
        || {
            stage.bed.power_cut(&all).unwrap();
            let reports: Vec<PathBuf> = all.iter().map(|node| report(&stage, node)).collect();
            let said = survivor(&stage, &reports);
            println!("{said:#}");
            assert_eq!(said["complete"], true, "{said:#}");
            let last = control(&stage, said["survivor"].as_str().unwrap());
            let others: Vec<Node> =
                all.iter().filter(|node| node.name != last.name).cloned().collect();
            for node in &others {
                stage.bed.wipe(node).unwrap();
            }
            stage.bed.start(std::slice::from_ref(&last)).unwrap();
            until_keeper_says(&last, &stage, "ColdStart");
            let folder = stage.bed.layout.disk(&last, FOLDER);
            for file in &reports {
                std::fs::copy(file, folder.join(file.file_name().unwrap())).unwrap();
            }
            let reports: Vec<String> =
                others.iter().map(|node| format!("--report {}.json", node.name)).collect();
            let gone: Vec<String> =
                others.iter().map(|node| format!("--gone {}", node.ip())).collect();
            let (reports, gone) = (reports.join(" "), gone.join(" "));
            let runbook = Runbook::page(&stage, RUNBOOK);
            let compared = runbook.run(&last, "$recover inspect *.json", &[]).unwrap();
            assert!(compared.contains(&last.name), "{compared}");
            // Alone it knows neither what the others had, nor what became of them.
            let why = recover(&last, &["from-survivor"]).unwrap_err();
            assert!(why.contains("--may-lose-writes"), "{why}");
            let begin = "$recover from-survivor --report OTHER.json … --gone ADDRESS …";
            let run = |gone: &str| {
                runbook.run(
                    &last,
                    begin,
                    &[("--report OTHER.json …", &reports), ("--gone ADDRESS …", gone)],
                )
            };
            let why = run("").unwrap_err();
            assert!(why.contains("--gone"), "{why}");
            let plan = run(&format!("{gone} --dry-run")).unwrap();
            assert!(plan.contains("would (dry run)"), "{plan}");
            let started = Instant::now();
            run(&gone).unwrap();
            // The only API server may be on one of them.
            stage.bed.start(&others).unwrap();
            stage.bed.wait_api().unwrap();
            println!(
                "== the API answers {:.1} s after the recovery was ordered",
                started.elapsed().as_secs_f32()
            );
            until_healed(&stage, started);
            let why = recover(&last, &["from-survivor"]).unwrap_err();
            assert!(why.contains("the cluster has quorum"), "{why}");
        },
    );
    let after = status(&stage);
    assert_ne!(after["clusterID"], before["clusterID"], "{after:#}");
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    println!(
        "{} of {} writes failed, while there was no etcd",
        verdict.writes.failed, verdict.writes.due
    );
    stage.wait_converged();
}

/// Puts a backup into a bucket: what names it on a node that has no credentials for that.
fn in_a_bucket(server: &Server, stage: &Stage, node: &Node, backup: &str) -> String {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let from = stage.bed.layout.disk(node, backup.trim_start_matches('/'));
    let name = from.file_name().unwrap().to_str().unwrap();
    let bucket = server.path(&format!("data/{BUCKET}"));
    for file in [name.to_owned(), name.replace(".db.zst", ".json")] {
        std::fs::copy(from.with_file_name(&file), bucket.join(&file)).unwrap();
    }
    let credentials = Credentials { id: ID.into(), secret: Hidden(SECRET.into()), token: None };
    let there = Bucket {
        path: format!("{BUCKET}/{name}"),
        endpoint: server.endpoint(),
        ca: Some(server.ca.clone().into_bytes()),
        address: None,
        provider: Provider::S3 {
            region: String::new(),
            path_style: true,
            credentials: Some(credentials),
            encryption: Default::default(),
        },
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_, url) = runtime.block_on(there.signed(Duration::from_secs(3600))).unwrap();
    std::fs::write(stage.bed.layout.disk(node, FOLDER).join("bucket-ca.crt"), &server.ca).unwrap();
    format!("'{url}' --url-ca bucket-ca.crt")
}

#[test]
fn all_data_is_lost_and_a_backup_brings_the_cluster_back() {
    let (stage, copy) = with_backup(LIMIT);
    let all = stage.bed.options().all();
    let first = control(&stage, copy["node"].as_str().unwrap());
    let others: Vec<Node> = all.iter().filter(|node| node.name != first.name).cloned().collect();
    let old = status(&stage)["clusterID"].clone();
    let server = Server::up(HOST_IP);
    let url = in_a_bucket(&server, &stage, &first, copy["path"].as_str().unwrap());

    let verdict = stage.under_witness(
        None,
        |options| options.allow.extend(LOST_SINCE_A_BACKUP),
        || {
            stage.bed.power_cut(&all).unwrap();
            // One of the others keeps its disk: what it would serve is newer than the backup, and nobody's any more.
            let [kept, lost] = others.as_slice() else { panic!("three nodes") };
            for node in [&first, lost] {
                let data = stage.bed.layout.disk(node, "var/lib/etcd/kube-system/kube-etcd");
                for entry in std::fs::read_dir(data)
                    .unwrap()
                    .map(|entry| entry.unwrap().path())
                    .filter(|path| path.is_dir())
                {
                    std::fs::remove_dir_all(entry).unwrap();
                }
            }
            stage.bed.start(&[first.clone(), kept.clone()]).unwrap();
            until_keeper_says(&first, &stage, "EmptyAndNoAnswer");
            until_keeper_says(kept, &stage, "ColdStart");
            let runbook = Runbook::page(&stage, RUNBOOK);
            // The command is cut off, as by a connection that breaks; the keeper goes on, and whoever comes back stays with it.
            let why = recover(&first, &["from-survivor", "--may-lose-writes"]).unwrap_err();
            assert!(why.contains("no data to recover from"), "{why}");
            interrupted(kept, "retire");
            runbook.run(kept, "$recover resume", &[]).unwrap();
            let said = runbook.run(kept, "$recover status", &[]).unwrap();
            assert!(said.contains("done"), "{said}");
            let why = recover(kept, &["resume"]).unwrap_err();
            assert!(why.contains("no recovery is in progress"), "{why}");
            let started = Instant::now();
            let gone = format!("--gone {} --gone {}", kept.ip(), lost.ip());
            let fill = [("FILE", url.as_str()), ("--gone ADDRESS …", &gone)];
            runbook.run(&first, "$recover from-snapshot FILE --gone ADDRESS …", &fill).unwrap();
            stage.bed.start(std::slice::from_ref(lost)).unwrap();
            stage.bed.wait_api().unwrap();
            println!(
                "== the API answers {:.1} s after the recovery was ordered",
                started.elapsed().as_secs_f32()
            );
            until_healed(&stage, started);
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    stage.wait_converged();
    assert_ne!(status(&stage)["clusterID"], old);
    assert_has_backup(&stage);
    // All of them say the same, and take writes.
    note(&stage, "after-the-recovery");
    for node in &all {
        assert_eq!(faults::find(node, Process::Etcd).unwrap().len(), 1, "{}", node.name);
    }
    let took = stage.power_cut_and_back();
    println!("/readyz {:.1} s after a power cut", took.as_secs_f32());
    stage.wait_for("Ready", LIMIT);
    assert!(
        kubectl(&stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"])
            .contains("after-the-recovery")
    );
}
