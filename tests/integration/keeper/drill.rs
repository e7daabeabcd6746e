//! Restore tests, with a real etcd next to the serving one.

use std::fs;
use std::process::Command;

use etcd_operator_node::contract::{DrillReport, Restored};
use etcd_operator_types::Sha256;
use rustix::process::Signal;

use super::common::{Bed, Node, etcd_bin, kill, wait_for};

/// Runs a restore test and returns its outcome. Also asserts that it removes its data and exits on
/// SIGTERM.
fn run_drill(node: &Node, id: &str) -> Result<Restored, String> {
    let ip = node.client().trim_start_matches("https://").rsplit_once(':').unwrap().0.to_owned();
    let mut child = node
        .command()
        .args(["--drill", id, &ip])
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let report = wait_for(
        "the end of the drill",
        || node.log(),
        || {
            let report: DrillReport =
                serde_json::from_slice(&fs::read(node.paths.drill_report()).ok()?).ok()?;
            (report.id == id).then_some(report)
        },
    );
    assert!(!node.paths.drill().join("data").exists(), "the restored data was not removed");
    kill(child.id(), Signal::TERM);
    assert!(child.wait().unwrap().success());
    report.outcome
}

#[test]
#[ignore = "needs etcd"]
fn an_intact_backup_restores_with_all_its_keys_and_a_damaged_one_fails() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    // Some of Kubernetes' images have no etcdutl, and no etcdctl that can restore.
    node.etcd = bed.tmp.path().join("etcd");
    std::os::unix::fs::symlink(etcd_bin("etcd"), &node.etcd).unwrap();
    for (verb, key) in [("put", "a"), ("put", "b"), ("put", "b"), ("put", "c"), ("del", "c")] {
        let value = if verb == "put" { &["value"][..] } else { &[] };
        bed.etcdctl(&node.client(), &[&[verb, key], value].concat());
    }
    fs::create_dir_all(node.paths.drill()).unwrap();
    let good = node.paths.drill_snapshot("good");
    let count = || {
        bed.etcdctl(&node.client(), &["get", "", "--prefix", "--keys-only"])["count"]
            .as_u64()
            .unwrap()
    };
    let before = count();
    bed.etcdctl(&node.client(), &["snapshot", "save", good.to_str().unwrap()]);
    // The keeper may have written its mark meanwhile.
    let keys = before..=count();
    // This write is not in the snapshot.
    bed.etcdctl(&node.client(), &["put", "d", "value"]);
    let restored = run_drill(&node, "good").unwrap();
    assert!(keys.contains(&restored.keys), "{restored:?}, {keys:?}");
    assert!(restored.revision >= 6, "{restored:?}");

    // This snapshot comes from a cluster that was itself restored.
    let data = node.paths.drill().join("restored-before");
    let mut restore = Command::new(etcd_bin("etcdutl"));
    restore
        .args(["snapshot", "restore", "--bump-revision=1000", "--mark-compacted", "--data-dir"])
        .arg(&data)
        .arg(&good);
    assert!(restore.output().unwrap().status.success());
    let mut database = fs::read(data.join("member/snap/db")).unwrap();
    database.extend(Sha256::digest(&database));
    fs::write(node.paths.drill_snapshot("restored-before"), database).unwrap();
    fs::remove_dir_all(data).unwrap();
    let again = run_drill(&node, "restored-before").unwrap();
    assert!(again.keys == restored.keys && again.revision > 1000, "{again:?}");

    let mut bytes = fs::read(&good).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(node.paths.drill_snapshot("flipped"), &bytes).unwrap();
    let why = run_drill(&node, "flipped").unwrap_err();
    assert!(why.contains("SHA-256") || why.contains("damaged"), "{why}");
    fs::write(node.paths.drill_snapshot("cut"), &bytes[..middle]).unwrap();
    println!("{}", run_drill(&node, "cut").unwrap_err());
    // An interrupted test is not repeated, because the member may need the memory.
    fs::remove_file(node.paths.drill_report()).unwrap();
    let why = run_drill(&node, "good").unwrap_err();
    assert!(why.contains("terminated before it finished"), "{why}");
    // The serving member was not disturbed.
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "d"])["count"], 1);
}
