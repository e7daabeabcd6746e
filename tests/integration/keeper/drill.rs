//! A backup is restored for a try, with a real etcd beside the one that serves.

use std::fs;
use std::process::Command;

use etcd_operator_node::contract::{Drilled, Restored};
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};

use super::common::{Bed, Node, etcd_bin, kill, wait_for};

/// What comes of a drill; its process ends when it is told to, and leaves nothing but that.
fn drilled(node: &Node, id: &str) -> Result<Restored, String> {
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
            let drilled: Drilled =
                serde_json::from_slice(&fs::read(node.paths.drilled()).ok()?).ok()?;
            (drilled.id == id).then_some(drilled)
        },
    );
    assert!(!node.paths.drill().join("data").exists(), "the data is left");
    kill(child.id(), Signal::TERM);
    assert!(child.wait().unwrap().success());
    report.outcome
}

#[test]
fn a_whole_backup_comes_up_with_all_its_keys_and_what_is_none_does_not() {
    let bed = Bed::new();
    let node = bed.bootstrapped("cp1");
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
    // Written since.
    bed.etcdctl(&node.client(), &["put", "d", "value"]);
    let restored = drilled(&node, "good").unwrap();
    assert!(keys.contains(&restored.keys), "{restored:?}, {keys:?}");
    assert!(restored.revision >= 6, "{restored:?}");

    // One of a cluster that was restored before.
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
    let again = drilled(&node, "restored-before").unwrap();
    assert!(again.keys == restored.keys && again.revision > 1000, "{again:?}");

    let mut bytes = fs::read(&good).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(node.paths.drill_snapshot("flipped"), &bytes).unwrap();
    let why = drilled(&node, "flipped").unwrap_err();
    println!("{why}");
    fs::write(node.paths.drill_snapshot("cut"), &bytes[..middle]).unwrap();
    println!("{}", drilled(&node, "cut").unwrap_err());
    // It was ended in the middle: not again beside a member that may need the memory.
    fs::remove_file(node.paths.drilled()).unwrap();
    let why = drilled(&node, "good").unwrap_err();
    assert!(why.contains("terminated before it finished"), "{why}");
    // The one that serves was not disturbed.
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "d"])["count"], 1);
}
