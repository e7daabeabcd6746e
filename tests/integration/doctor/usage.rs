//! `snapshot usage` on a member's database, a snapshot and a backup.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use etcd_client::{Txn, TxnOp};
use serde_json::{Value, json};

use super::harness::{Cluster, Machine as _, Member, operator, text};
use crate::keeper::common::other_etcd;

fn usage(path: &Path) -> Value {
    let output = operator().args(["snapshot", "usage", "-o", "json"]).arg(path).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)))
}

/// 20,000 small pods, one large Secret, a Lease that is written often, and some deleted pods.
fn fill(member: &Member) {
    member.call(async |etcd| {
        for batch in 0..200 {
            let key = |n| {
                format!("/registry/pods/{}/web-{batch}-{n}", ["shop", "ci"][usize::from(n < 25)])
            };
            let puts =
                Vec::from_iter((0..100).map(|n| TxnOp::put(key(n), "hush".repeat(250), None)));
            etcd.txn(Txn::new().and_then(puts)).await.unwrap();
        }
    });
    member.etcdctl(&["compact", "--physical", "201"]);
    member.put_all(["/registry/secrets/ci/large".into()], 900_000);
    member.put_all(std::iter::repeat_n("/registry/leases/kube-system/busy".into(), 50), 100);
    member.etcdctl(&["del", "--prefix", "/registry/pods/shop/web-7-"]);
}

fn agrees_with_etcd(member: &Member) -> Value {
    fill(member);
    // This commits, and leaves no pages that etcd has yet to count as free.
    member.etcdctl(&["defrag"]);
    let (found, status) = (usage(&member.root.join("data")), member.status());
    assert_eq!(found["keys"], member.keys().len());
    assert_eq!(found["revision"], status["header"]["revision"]);
    assert_eq!(found["sizeBytes"], status["dbSize"]);
    let number = |name: &str| found[name].as_u64().unwrap();
    let in_use = number("liveBytes") + number("oldBytes") + number("overheadBytes");
    assert_eq!(in_use + number("unusedBytes"), number("sizeBytes"));
    let pages = in_use.abs_diff(status["dbSizeInUse"].as_u64().unwrap()) / 4096;
    assert!(pages <= 8, "{in_use}: {status}");
    found
}

#[test]
#[ignore = "needs etcd"]
fn the_totals_are_etcds_own_in_every_kind_of_file_and_no_value_is_printed() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let found = agrees_with_etcd(member);
    let group = |index: usize| {
        ["resource", "namespace", "keys"].map(|it| found["groups"][index][it].clone())
    };
    assert_eq!(
        json!([group(0), group(1)]),
        json!([["pods", "shop", 14_925], ["pods", "ci", 5000]])
    );
    assert_eq!(found["largest"][0]["key"], "/registry/secrets/ci/large");
    let busiest = &found["mostWritten"][0];
    assert_eq!(
        json!([busiest["key"], busiest["writes"]]),
        json!(["/registry/leases/kube-system/busy", 50])
    );

    let (snapshot, backups) = (member.root.join("plain.db"), member.root.join("backups"));
    member.etcdctl(&["snapshot", "save", snapshot.to_str().unwrap()]);
    fs::create_dir(&backups).unwrap();
    let save = operator()
        .args(["snapshot", "save", "-o", "json", "--endpoint", &member.url])
        .arg(&backups)
        .output();
    let saved: Value = serde_json::from_slice(&save.unwrap().stdout).unwrap();
    let backup = Path::new(saved[0]["file"].as_str().unwrap());
    for file in [&snapshot, backup] {
        assert_eq!(usage(file)["groups"], found["groups"], "{}", file.display());
    }
    let screen = text(&operator().args(["snapshot", "usage"]).arg(backup).output().unwrap());
    assert!(screen.contains("shop") && screen.contains("####"), "{screen}");
    assert!(!screen.contains("hush") && !found.to_string().contains("hush"));

    // Each commit frees pages, which later ones reuse during the scan.
    member.under_load(|| {
        for _ in 0..10 {
            let live = usage(&member.root.join("data/member/snap/db"));
            assert_eq!(
                (&live["groups"][0], &live["groups"][1]),
                (&found["groups"][0], &found["groups"][1])
            );
        }
    });

    let damage = |name: &str, from: &Path, change: &dyn Fn(&fs::File)| {
        let file = member.root.join(name);
        fs::copy(from, &file).unwrap();
        change(&fs::File::options().write(true).open(&file).unwrap());
        let output = operator().args(["snapshot", "usage"]).arg(&file).output().unwrap();
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{name}");
        assert!(text(&output).contains(name), "{}", text(&output));
    };
    let size = found["sizeBytes"].as_u64().unwrap();
    damage("flipped.db", &snapshot, &|file| file.write_all_at(b"?", size / 2 + 999).unwrap());
    damage("truncated.db", &snapshot, &|file| file.set_len(size / 2).unwrap());
    damage("empty.db", &snapshot, &|file| file.set_len(0).unwrap());
    damage("torn.db.zst", backup, &|file| file.set_len(9999).unwrap());
    // Without its digest, a snapshot is a plain database. Nothing in a page has a checksum.
    let bytes = fs::read(&snapshot).unwrap();
    let is_leaf =
        |at: &usize| bytes[at + 8] == 2 && bytes[*at..][..4096].windows(4).any(|it| it == b"web-");
    let leaf = (4096 * 2000..).step_by(4096).find(is_leaf).unwrap();
    let name = leaf + 16 + usize::from(bytes[leaf + 20]);
    for (file, at, with) in [("name.db", name, &[0; 17][..]), ("overflow.db", leaf + 13, &[4])] {
        damage(file, &snapshot, &|file| {
            file.set_len(size).and_then(|()| file.write_all_at(with, at as u64)).unwrap();
        });
    }
    damage("zeroed.db", &snapshot, &|file| {
        file.set_len(size).and_then(|()| file.write_all_at(&[0; 1 << 16], size / 2)).unwrap();
    });
}

fn agrees_with(version: &str) {
    let mut cluster = Cluster::new(1, "http", &[]);
    cluster.members[0].program = other_etcd(version);
    cluster.start_all();
    agrees_with_etcd(&cluster.members[0]);
    let report = cluster.members[0].doctor(&[]);
    assert_eq!(report.has(&[]).json["members"][0]["quotaBytes"], 2_u64 << 30);
}

#[test]
#[ignore = "needs etcd and etcd 3.5; soak"]
fn etcd_3_5_is_read_and_diagnosed() {
    agrees_with("etcd-3.5");
}

#[test]
#[ignore = "needs etcd and etcd 3.7; soak"]
fn etcd_3_7_is_read_and_diagnosed() {
    agrees_with("etcd-3.7");
}
