//! Runs `recover inspect` on the data of three real etcd members, one of which fell behind before
//! all were killed.

use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_operator_test_etcd::pki::Ca;
use etcd_operator_test_etcd::{Cluster, Member, temp_dir};
use serde_json::{Value, json};

const NODES: [&str; 3] = ["cp1", "cp2", "cp3"];

/// The report file of each node.
type Files<'a> = [&'a str; 3];

/// A member's data directory in the operator's layout.
fn data_dir(root: &Path, node: &str) -> PathBuf {
    root.join(node).join(format!("data/kube-system/kube-etcd/{node}-1"))
}

fn member(root: &Path, node: &str) -> Member {
    let mut member = Member::new(&format!("{node}-1"), "http");
    member.set_flag("data-dir", data_dir(root, node).display());
    // This forces a Raft snapshot, whose record in the log lists the members.
    member.set_flag("snapshot-count", 10);
    member
}

fn recover(args: &[&str]) -> (bool, String) {
    let out = Command::new(crate::operator_path())
        .args(["recover", "inspect"])
        .args(args)
        .output()
        .unwrap();
    (out.status.success(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

/// Inspects a node, and returns the report's file and content.
fn report(root: &Path, node: &str) -> (PathBuf, Value) {
    let home = root.join(node);
    let roots =
        [home.join("operator"), home.join("data")].map(|path| path.to_string_lossy().into_owned());
    let (ok, text) = recover(&[
        "-o",
        "json",
        "--node",
        node,
        "--operator-root",
        &roots[0],
        "--data-root",
        &roots[1],
    ]);
    assert!(ok, "{text}");
    let file = root.join(format!("{node}.json"));
    std::fs::write(&file, &text).unwrap();
    (file, serde_json::from_str(&text).unwrap())
}

/// Compares report files.
fn verdict(files: &[&str]) -> Value {
    let (_, text) = recover(&[&["-o", "json"], files].concat());
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
#[ignore = "needs etcd; soak"]
fn inspect_picks_the_most_advanced_node_and_reports_possible_loss() {
    let dir = temp_dir();
    let root = dir.path();
    let etcds = Cluster::of(NODES.map(|node| member(root, node)).into(), Ca::new()).started();
    let list = etcds.leader().etcdctl(&["member", "list"]);
    let cluster = format!("{:016x}", list["header"]["cluster_id"].as_u64().unwrap());
    let id = |node: &str| {
        let is_on_node = |m: &&Value| m["name"] == format!("{node}-1");
        format!(
            "{:016x}",
            list["members"].as_array().unwrap().iter().find(is_on_node).unwrap()["ID"]
                .as_u64()
                .unwrap()
        )
    };
    write_keeper_states(root, &cluster, id);
    write_and_kill_members(etcds.members);

    let reports: Vec<(PathBuf, Value)> = NODES.iter().map(|node| report(root, node)).collect();
    for ((_, report), node) in reports.iter().zip(NODES) {
        assert_eq!(
            (&report["clusterID"], &report["memberID"]),
            (&json!(cluster), &json!(id(node))),
            "{report:#}"
        );
        assert_eq!(
            (&report["quorum"], &report["reason"]),
            (&Value::Null, &json!("EmptyAndNoAnswer")),
            "{report:#}"
        );
        assert_eq!(
            (&report["data"][0]["problem"], &report["data"][0]["suspect"]),
            (&json!(""), &json!("")),
            "{report:#}"
        );
        let mut voters = NODES.map(id);
        voters.sort();
        assert_eq!(
            report["data"][0]["voters"],
            json!([voters]),
            "the voters in the log: {report:#}"
        );
    }
    let files: Files = [0, 1, 2].map(|n| reports[n].0.to_str().unwrap());
    the_most_advanced_node_is_the_survivor(&reports, &files);
    a_damaged_log_is_reported(root, &files, &reports[1].1);
    a_damaged_database_is_reported(root);
    a_node_without_log_or_data_is_no_survivor(root, &files);
    bad_arguments_are_explained(root);
}

fn write_keeper_states(root: &Path, cluster: &str, id: impl Fn(&str) -> String) {
    for (n, node) in NODES.into_iter().enumerate() {
        // The files have the format that the agent and the keeper write.
        let order = json!({
            "format": 1,
            "lineage": 0,
            "sequence": 3,
            "clusterId": cluster,
            "memberId": id(node),
            "memberName": format!("{node}-1"),
            "run": "Run",
            "etcd": {
                "peerUrl": format!("https://127.0.0.{}:2380", n + 1),
                "clientUrl": format!("https://127.0.0.{}:2379", n + 1),
                "metricsPort": 2381,
                "clientHttpPort": 2382,
            },
        });
        let others: Vec<String> = (1..=3).map(|n| format!("https://127.0.0.{n}:2379")).collect();
        let state = json!({
            "format": 1,
            "phase": "Waiting",
            "reason": "EmptyAndNoAnswer",
            "message": "written by the test",
            "knownEndpoints": others,
            "lastOrder": order,
            "orderSequence": 3,
        });
        let home = root.join(node).join("operator/kube-system/kube-etcd");
        std::fs::create_dir_all(&home).unwrap();
        std::fs::write(home.join("state.json"), state.to_string()).unwrap();
    }
}

fn write_and_kill_members(mut members: Vec<Member>) {
    let write = |member: &Member| {
        assert_eq!(member.put_all(std::iter::repeat_n("key".to_owned(), 20), 4), 20);
    };
    write(&members[0]);
    for member in &members {
        member.etcdctl(&["get", "key"]);
        // This commits the writes to the database.
        member.etcdctl(&["defrag"]);
    }
    // cp3 dies and misses all later writes.
    members[2].stop();
    write(&members[1]);
}

fn the_most_advanced_node_is_the_survivor(reports: &[(PathBuf, Value)], files: &Files) {
    let index = |n: usize| reports[n].1["data"][0]["lastIndex"].as_u64().unwrap();
    // The last 20 writes may be only in the log.
    let revision = reports[0].1["data"][0]["revision"].as_u64().unwrap();
    assert!((21..=41).contains(&revision), "{revision}");
    assert!(index(2) + 20 <= index(0), "cp3 is behind: {} of {}", index(2), index(0));
    let all_three = verdict(&[files[2], files[1], files[0]]);
    assert!(
        all_three["survivor"] == "cp1" || index(1) > index(0) && all_three["survivor"] == "cp2",
        "{all_three:#}"
    );
    assert_eq!(all_three["complete"], true);
    let two = verdict(&[files[2], files[1]]);
    assert_eq!(
        (&two["survivor"], &two["complete"]),
        (&json!("cp2"), &json!(true)),
        "every majority includes one of the two"
    );
    let one = verdict(&[files[2]]);
    assert_eq!((&one["survivor"], &one["complete"]), (&json!("cp3"), &json!(false)), "{one:#}");
    let (ok, text) = recover(&[files[2]]);
    assert!(ok && text.contains("so acknowledged writes may be missing"), "{text}");
}

/// Entries after a flipped bit may have been acknowledged, so the node's data is incomplete.
fn a_damaged_log_is_reported(root: &Path, files: &Files, undamaged: &Value) {
    let segment = std::fs::read_dir(data_dir(root, "cp2").join("member/wal"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segment = segment
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .max()
        .unwrap();
    let log = std::fs::read(&segment).unwrap();
    let end = log.iter().rposition(|byte| *byte != 0).unwrap();
    for at in (end / 3..end / 2).step_by(29) {
        let mut flipped = log.clone();
        flipped[at] ^= 1;
        std::fs::write(&segment, &flipped).unwrap();
        let (_, suspect) = report(root, "cp2");
        let field = |name: &str| suspect["data"][0][name].as_str().unwrap().to_owned();
        let is_padding = suspect["data"][0]["lastIndex"] == undamaged["data"][0]["lastIndex"];
        assert!(
            is_padding
                || field("suspect").contains("unreadable data follows")
                || !field("problem").is_empty(),
            "byte {at}: {suspect:#}"
        );
        if !is_padding {
            assert_eq!(verdict(&[files[1], files[2]])["complete"], false, "byte {at}");
        }
    }
    // A tail that a power cut has torn is not damage. The database is set aside, because it may have
    // applied the entry that is torn here.
    let db = data_dir(root, "cp2").join("member/snap/db");
    let aside = root.join("aside.db");
    std::fs::rename(&db, &aside).unwrap();
    let mut torn = log.clone();
    torn[end - 4..].fill(0);
    std::fs::write(&segment, &torn).unwrap();
    let (_, torn_report) = report(root, "cp2");
    assert_ne!(torn_report["data"][0]["lastIndex"], 0, "{torn_report:#}");
    assert_eq!(torn_report["data"][0]["suspect"], "", "{torn_report:#}");
    std::fs::rename(&aside, &db).unwrap();
    std::fs::write(&segment, &log).unwrap();
}

/// The database is truncated, empty or garbage.
fn a_damaged_database_is_reported(root: &Path) {
    let db = data_dir(root, "cp1").join("member/snap/db");
    let intact = std::fs::read(&db).unwrap();
    for bad in [&intact[..8 << 10], &intact[..0], &[7_u8; 100_000]] {
        std::fs::write(&db, bad).unwrap();
        let (_, report) = report(root, "cp1");
        assert!(
            report["data"][0]["problem"].as_str().unwrap().starts_with("its database"),
            "{report:#}"
        );
    }
    std::fs::write(&db, &intact).unwrap();
}

fn a_node_without_log_or_data_is_no_survivor(root: &Path, files: &Files) {
    std::fs::remove_dir_all(data_dir(root, "cp1").join("member/wal")).unwrap();
    std::fs::remove_dir_all(data_dir(root, "cp2")).unwrap();
    for node in ["cp1", "cp2"] {
        report(root, node);
    }
    let after = verdict(&[files[0], files[1], files[2]]);
    assert_eq!(
        (&after["survivor"], &after["complete"]),
        (&json!("cp3"), &json!(false)),
        "{after:#}"
    );
}

fn bad_arguments_are_explained(root: &Path) {
    let (_, text) = recover(&[
        "--cluster",
        "another",
        "--operator-root",
        "/nowhere",
        "--data-root",
        "/nowhere",
    ]);
    assert!(text.contains("check --cluster"), "{text}");
    let log = root.join("cp1.log");
    std::fs::write(&log, r#"{"level":"info","msg":"starting etcd server"}"#).unwrap();
    let (ok, text) = recover(&[log.to_str().unwrap()]);
    assert!(!ok && text.contains("not a report"), "{text}");
}
