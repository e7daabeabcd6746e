//! What the real controller makes of copies that are gone. The test writes the agents'
//! reports, which `agent/backup.rs` checks.

use etcd_operator_bed::stores::{BUCKET, ID, SECRET, Server};
use serde_json::{Value, json};

use super::controller::start_controller;
use super::harness::{Api, ROOT};
use crate::wait::{timeout_flag, wait_for_text};

/// No EtcdMember exists for the last one.
const NODES: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn only_a_copy_that_its_agent_reports_as_lost_leaves_the_status() {
    let api = Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/deploy")], None);
    api.ok(
        &["wait", "--for=condition=Established", &timeout_flag("timeout"), "crd", "--all"],
        None,
    );
    for node in &NODES[..2] {
        let spec = json!({"clusterName": "c", "nodeName": node, "role": "Candidate"});
        api.create(&object("EtcdMember", &format!("c-{node}"), spec));
    }
    create_backup(&api, "single", json!({}), &NODES[..2]);
    create_backup(&api, "daily", json!({"backupIntervalInSecond": 86400}), &NODES[..2]);
    create_backup(&api, "spread", json!({}), &NODES);
    let _controller = start_controller(&api, crate::ports::reserve(5), "only");
    let backups = ["single", "daily", "spread"];
    for node in &NODES[..2] {
        let watched =
            || api.field("etcdmember", &format!("c-{node}"), ".spec.storedBackups[*].path");
        wait_for_text("the files to watch", watched, |paths| {
            backups.iter().all(|backup| paths.contains(&path(backup)))
        });
    }
    let wait_for = |backup: &str, expected: &str| {
        let fields = ".status.succeeded} {.status.reason} {.status.newest[*].node";
        wait_for_text(
            expected,
            || api.field("etcdbackup", backup, fields),
            |found| found.trim_end() == expected,
        );
    };

    // The agent of cp2 is silent.
    report_lost(&api, "cp1", &backups);
    wait_for("single", "true FewerCopies cp2");
    wait_for("spread", "true FewerCopies cp2 cp3");
    report_lost(&api, "cp2", &["single", "spread"]);
    wait_for("single", "false CopiesLost");
    wait_for("spread", "true FewerCopies cp3");
    wait_for("daily", "true FewerCopies cp2");

    // A schedule starts a run at once, which fails here. A single backup starts none.
    report_lost(&api, "cp2", &backups);
    wait_for("daily", "false ClusterNotFound");
    wait_for("single", "false CopiesLost");
    assert_eq!(api.field("etcdbackup", "single", ".status.lastSuccessDate} {.status.run"), " ");
    let flags = ["get", "events", "-n", "kube-system", "--field-selector=reason=CopiesLost"];
    wait_for_text(
        "the Events",
        || api.ok(&flags, None),
        |events| events.contains(&path("single")) && events.contains(&path("daily")),
    );
}

#[test]
#[ignore = "needs etcd, Kubernetes and an object store; long"]
fn a_backup_that_was_deleted_from_its_bucket_leaves_the_status() {
    let api = Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/crds")], None);
    api.ok(
        &["wait", "--for=condition=Established", &timeout_flag("timeout"), "crd", "--all"],
        None,
    );
    let store = Server::up("127.0.0.1");
    let credentials = format!("[default]\naws_access_key_id={ID}\naws_secret_access_key={SECRET}");
    api.create(&json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "etcd-backup", "namespace": "kube-system"},
        "stringData": {"credentials": credentials, "ca.crt": store.ca},
    }));
    let stem = "20260101T000000Z-run-1";
    let cases = [
        ("kept", &["db.zst", "json"][..], "etcd-backup"),
        ("unreadable", &[], "absent"),
        ("without-data", &["json"], "etcd-backup"),
        ("without-manifest", &["db.zst"], "etcd-backup"),
    ];
    for (name, suffixes, secret) in cases {
        let dir = store.path(&format!("data/{BUCKET}/{name}"));
        std::fs::create_dir_all(&dir).unwrap();
        for suffix in suffixes {
            std::fs::write(dir.join(format!("{stem}.{suffix}")), "x").unwrap();
        }
        let s3 = json!({
            "path": format!("{BUCKET}/{name}"), "endpoint": store.endpoint(), "forcePathStyle": true,
            "awsSecret": secret, "caSecret": secret,
        });
        api.create(&object(
            "EtcdBackup",
            name,
            json!({"clusterName": "c", "storageType": "S3", "s3": s3}),
        ));
        let time = api.field("etcdbackup", name, ".metadata.creationTimestamp");
        let copy = json!({
            "path": format!("s3://{BUCKET}/{name}/{stem}.db.zst"), "time": time, "etcdVersion": "3.6.0",
            "clusterID": "1", "revision": 1, "bytes": 1, "dbBytes": 1, "sha256": "",
        });
        let status = json!({
            "succeeded": true, "reason": "Verified", "newest": [copy], "lastExecutionDate": time,
        });
        set_status(&api, "etcdbackup", name, status);
    }
    let _controller = start_controller(&api, crate::ports::reserve(5), "only");
    let fields = ".status.reason}:{.status.newest[*].revision}:{.status.lost.revision";
    for name in ["without-data", "without-manifest"] {
        let found = || api.field("etcdbackup", name, fields);
        wait_for_text("the loss", found, |found| found == "CopiesLost::1");
    }
    for name in ["kept", "unreadable"] {
        let generation = || api.field("etcdbackup", name, ".status.observedGeneration");
        wait_for_text("a reconcile", generation, |generation| generation == "1");
        assert_eq!(api.field("etcdbackup", name, fields), "Verified:1:");
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "etcd.database.coreos.com/v1beta2",
        "kind": kind,
        "metadata": {"name": name, "namespace": "kube-system"},
        "spec": spec,
    })
}

fn path(backup: &str) -> String {
    format!("/backups/{backup}/file.db.zst")
}

/// Creates an EtcdBackup whose first run has left a copy on each of these nodes.
fn create_backup(api: &Api, name: &str, policy: Value, nodes: &[&str]) {
    api.create(&object("EtcdBackup", name, json!({"clusterName": "c", "backupPolicy": policy})));
    let time = api.field("etcdbackup", name, ".metadata.creationTimestamp");
    let copy = |node| {
        json!({
            "node": node, "path": path(name), "time": time, "etcdVersion": "3.6.0",
            "clusterID": "1", "revision": 1, "bytes": 1, "dbBytes": 1, "sha256": "",
        })
    };
    let status = json!({
        "succeeded": true, "reason": "Verified", "newest": Vec::from_iter(nodes.iter().map(copy)),
        "lastExecutionDate": time, "lastSuccessDate": time,
    });
    set_status(api, "etcdbackup", name, status);
}

fn report_lost(api: &Api, node: &str, backups: &[&str]) {
    let paths = Vec::from_iter(backups.iter().map(|backup| path(backup)));
    set_status(api, "etcdmember", &format!("c-{node}"), json!({"lostBackups": paths}));
}

fn set_status(api: &Api, resource: &str, name: &str, status: Value) {
    let patch = json!({"status": status}).to_string();
    let flags = ["-n", "kube-system", "--subresource=status", "--type=merge", "-p", &patch];
    api.ok(&[["patch", resource, name].as_slice(), &flags].concat(), None);
}
