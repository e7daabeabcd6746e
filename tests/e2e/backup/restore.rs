//! An EtcdRestore of the datastore while it serves, from a node and from a bucket: the backup's objects are there, later writes
//! are gone, and applying the same object again restores nothing. The runbook's commands bring the previous data back.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::Stage;
use crate::support::others::{
    self, LOST_SINCE_A_BACKUP, NAMESPACE, assert_has_backup, bucket, get, kubectl, note, object,
    with_backup,
};
use crate::support::runbook::Runbook;
use etcd_operator_bed::layout::{HOST_IP, Node};
use etcd_operator_bed::stores::Server;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(600);

fn status(stage: &Stage) -> Value {
    others::status(stage, "etcd", "kube-etcd")
}

#[test]
fn a_backup_takes_the_place_of_the_data_of_the_cluster_that_serves() {
    let (stage, copy) = with_backup(LIMIT);
    let before = status(&stage);

    // What is no backup changes nothing.
    let path = copy["path"].as_str().unwrap().replace(".db.zst", "");
    let spec = json!({"etcdCluster": {"name": "kube-etcd"}, "node": {"nodeName": copy["node"], "path": path}});
    let refused = |words: &str| {
        stage.bed.apply(&object("EtcdRestore", "none", &spec)).unwrap();
        let said = || get(&stage, "etcdrestore", "none")["status"].clone();
        stage.until("it is refused", LIMIT, || said()["reason"] == "RestoreFailed");
        assert!(said()["message"].as_str().is_some_and(|why| why.contains(words)), "{}", said());
        kubectl(&stage, &["delete", "etcdrestore", "none", "-n", NAMESPACE]);
    };
    refused("Nothing was changed");
    // Made anew without its status, as by a tool at any later time.
    refused("with another name");
    assert_eq!(status(&stage)["clusterID"], before["clusterID"]);
    assert_eq!(status(&stage)["size"], 3);

    let restore = object(
        "EtcdRestore",
        "back",
        &json!({"etcdCluster": {"name": "kube-etcd"}, "node": {"backupName": "once"}}),
    );
    let verdict = stage.under_witness(
        None,
        |options| options.allow.extend(LOST_SINCE_A_BACKUP),
        || {
            let began = Instant::now();
            stage.bed.apply(&restore).unwrap();
            let (mut answered, mut longest) = (Instant::now(), Duration::ZERO);
            stage.until("the restored cluster is taken over", LIMIT, || {
                let now = status(&stage);
                if !now.is_null() {
                    longest = longest.max(answered.elapsed());
                    answered = Instant::now();
                }
                now["restored"][0].as_str().is_some_and(|id| id.starts_with("restore-back-"))
            });
            println!(
                "== restored after {:.0} s; {:.1} s between two answers of the API at most",
                began.elapsed().as_secs_f32(),
                longest.as_secs_f32()
            );
            stage.until("three members again", LIMIT, || {
                status(&stage)["size"] == 3 && stage.members().len() == 3
            });
            stage.wait_for("Ready", LIMIT);
            println!("== three members after {:.0} s", began.elapsed().as_secs_f32());
        },
    );
    assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    let after = status(&stage);
    assert_ne!(after["clusterID"], before["clusterID"]);
    assert!(after["restore"].is_null(), "{after:#}");
    assert_has_backup(&stage);
    stage.wait_converged();

    // A tool that applies what stands in its files does not restore again and again, also where the EtcdCluster comes from one and knows nothing.
    note(&stage, "after-the-restore");
    let nothing = r#"{"status":null}"#;
    kubectl(
        &stage,
        &[
            "patch",
            "etcd",
            "kube-etcd",
            "-n",
            NAMESPACE,
            "--subresource=status",
            "--type=merge",
            "-p",
            nothing,
        ],
    );
    stage.bed.apply(&restore).unwrap();
    stage.until("it is known to be done", LIMIT, || {
        get(&stage, "etcdrestore", "back")["status"]["succeeded"] == true
    });
    assert_eq!(status(&stage)["clusterID"], after["clusterID"]);

    // It was a mistake.
    let runbook = Runbook::page(&stage, "reasons.md").section("Undo a restore");
    let newest = "ls -t /var/lib/etcd-operator/kube-system/<cluster>/backups/before-restore/*.zst | head -n 1";
    let kept: Vec<(String, String)> = stage
        .bed
        .options()
        .all()
        .iter()
        .filter_map(|node| {
            let out = runbook.run(node, newest, &[("<cluster>", "kube-etcd")]).unwrap();
            Some((node.name.clone(), out.lines().find(|line| line.starts_with('/'))?.to_owned()))
        })
        .collect();
    let [(has_it, file)] = kept.as_slice() else { panic!("one node has it: {kept:?}") };
    // On a node that has seen the first life only as its member, so that the store and the new life are two lives apart.
    let nodes = stage.bed.options().all();
    let dir = |node: &Node| {
        stage
            .bed
            .layout
            .disk(node, Path::new(file).parent().unwrap().to_str().unwrap().trim_start_matches('/'))
    };
    let (from, to) = (
        nodes.iter().find(|n| n.name == *has_it).unwrap(),
        nodes.iter().find(|n| n.name != *has_it).unwrap(),
    );
    std::fs::create_dir_all(dir(to)).unwrap();
    for entry in std::fs::read_dir(dir(from)).unwrap().flatten() {
        std::fs::copy(entry.path(), dir(to).join(entry.file_name())).unwrap();
    }
    let node = &to.name;
    let back = "kubectl etcd restore --node NODE --path FILE --may-lose-writes";
    let said =
        runbook.run_with_kubectl(&stage, &[back], &[("NODE", node), ("FILE", file)]).unwrap();
    assert!(said.contains(&format!("the previous data is backed up at {node}:/")), "{said}");
    stage.until("three members again", LIMIT, || {
        status(&stage)["size"] == 3 && stage.members().len() == 3
    });
    let took = stage.power_cut_and_back();
    println!("/readyz {:.1} s after a power cut", took.as_secs_f32());
    stage.wait_for("Ready", LIMIT);
    let there = kubectl(&stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"]);
    assert!(there.contains("after-the-backup") && !there.contains("after-the-restore"), "{there}");
}

#[test]
fn a_backup_in_a_bucket_comes_back_by_way_of_a_node() {
    let stage = Stage::pivoted(1);
    let server = Server::up(HOST_IP);
    let (secret, s3) = bucket(&server, "bucket/here");
    stage.bed.apply(&secret).unwrap();
    let spec = json!({"clusterName": "kube-etcd", "storageType": "S3", "s3": s3});
    stage.bed.apply(&object("EtcdBackup", "far", &spec)).unwrap();
    stage.until("a backup", LIMIT, || {
        get(&stage, "etcdbackup", "far")["status"]["succeeded"] == true
    });
    // It can be restored: an etcd of its own says so.
    let patch = r#"{"spec":{"restoreDrill":{"intervalInSecond":600}}}"#;
    kubectl(&stage, &["patch", "etcdbackup", "far", "-n", NAMESPACE, "--type=merge", "-p", patch]);
    let drill = || get(&stage, "etcdbackup", "far")["status"]["drill"].clone();
    stage.until("a drill", LIMIT, || drill()["succeeded"].is_boolean());
    println!("== drill: {}", drill());
    assert_eq!(drill()["succeeded"], true);
    kubectl(&stage, &["create", "configmap", "after-the-backup", "-n", NAMESPACE]);
    let path = get(&stage, "etcdbackup", "far")["status"]["newest"][0]["path"]
        .as_str()
        .unwrap()
        .trim_start_matches("s3://")
        .to_owned();
    let restore = |name: &str, path: &str| {
        let s3 = bucket(&server, path).1;
        stage
            .bed
            .apply(&object(
                "EtcdRestore",
                name,
                &json!({"etcdCluster": {"name": "kube-etcd"}, "backupStorageType": "S3", "s3": s3}),
            ))
            .unwrap();
    };
    // One that is not there is waited for.
    restore("none", &path.replace(".db.zst", "0.db.zst"));
    stage.until("it is said", LIMIT, || {
        get(&stage, "etcdrestore", "none")["status"]["reason"] == "BackupNotFound"
    });
    kubectl(&stage, &["delete", "etcdrestore", "none", "-n", NAMESPACE]);
    // As v1beta2's clients say it: the same path as in the EtcdBackup stands for the newest below it.
    restore("back", "bucket/here");
    stage.until("the restored cluster is taken over", LIMIT, || {
        status(&stage)["restored"][0].as_str().is_some_and(|id| id.starts_with("restore-back-"))
    });
    stage.wait_for("Ready", LIMIT);
    assert!(
        !kubectl(&stage, &["get", "configmaps", "-n", NAMESPACE, "-o", "name"])
            .contains("after-the-backup")
    );
}
