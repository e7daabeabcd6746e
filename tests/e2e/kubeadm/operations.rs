//! The operator's features on an adopted cluster.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use serde_json::json;

use crate::support::Fixture;
use crate::support::backups::{assert_has_backup, create_marker, until_nodes_record};
use crate::support::kubeadm::LIMIT;
use crate::support::objects::{NAMESPACE, kubectl, object, status};
use crate::support::on_node::recover;
use crate::support::space::{are_small, churn, compact, create, fill, revision, sizes};
use crate::support::workload::{RATE, assert_unnoticed};

/// Takes a backup between two markers, waits for its drill, and returns its path on its node.
fn back_up(fixture: &Fixture) -> String {
    create_marker(fixture, "before-the-backup");
    let spec = json!({"clusterName": "kube-etcd", "restoreDrill": {"intervalInSecond": 3600}});
    fixture.bed.apply(&object("EtcdBackup", "once", &spec)).unwrap();
    let reported = || status(fixture, "etcdbackup", "once");
    fixture.until("the drill passes", LIMIT, || reported()["drill"]["succeeded"] == true);
    create_marker(fixture, "after-the-backup");
    reported()["newest"][0]["path"].as_str().unwrap().to_owned()
}

fn restore(fixture: &Fixture, members: usize) {
    let spec = json!({"etcdCluster": {"name": "kube-etcd"}, "node": {"backupName": "once"}});
    fixture.bed.apply(&object("EtcdRestore", "back", &spec)).unwrap();
    fixture.until("the restore", LIMIT, || status(fixture, "etcd", "kube-etcd")["lineage"] == 2);
    fixture.until("all members are back", LIMIT, || {
        fixture.members().iter().filter(|name| !name.is_empty()).count() == members
    });
    fixture.until_adopted(members, LIMIT);
    assert_has_backup(fixture);
}

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_member_whose_data_is_lost_is_replaced_and_a_backup_is_restored() {
    let fixture = Fixture::adopted(3);
    // Its copy of the default backup outlives its data.
    let node = &until_nodes_record(&fixture, 2)[1];
    let before = fixture.untouched().members;

    fixture.bed.wipe(node).unwrap();
    fixture.bed.start(std::slice::from_ref(node)).unwrap();
    fixture.until("the member is replaced", LIMIT, || {
        fixture.members() == ["cp1", "cp2", "cp3"] && fixture.untouched().members != before
    });
    fixture.until_adopted(3, LIMIT);
    let _ = fixture.agreed_cluster();
    until_nodes_record(&fixture, 2);

    back_up(&fixture);
    restore(&fixture, 3);
    assert_eq!(fixture.members(), ["cp1", "cp2", "cp3"]);

    // kubeadm's manifests still run the members that the operator has added.
    fixture.release(&[]);
    assert_has_backup(&fixture);
}

#[test]
#[ignore = "needs a test bed, etcd 3.5, Kubernetes 1.33 and Kubernetes 1.34; soak; one core"]
fn the_image_of_1_33_has_no_etcdutl_and_drills_restores_and_recovers() {
    let fixture = Fixture::kubeadm_of("1.33", 1);
    let node = &fixture.bed.options().all()[0];
    fixture.adopt(&[]);

    let overrule = "etcd.database.coreos.com/overrule=ToleranceTooLow";
    kubectl(&fixture, &["annotate", "etcd", "kube-etcd", "-n", NAMESPACE, overrule]);
    fixture.patch_spec(&json!({"etcd": {"maxTxnOps": 256}}));
    fixture.until("etcd runs with a setting that kubeadm's file does not name", LIMIT, || {
        faults::find(node, Process::Etcd).unwrap().iter().any(|pid| {
            let flags = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
            flags.is_ok_and(|flags| flags.contains("--max-txn-ops=256"))
        })
    });
    fixture.until_api_servers_are_ready();

    let backup = back_up(&fixture);
    restore(&fixture, 1);

    create_marker(&fixture, "after-the-backup");
    fixture.bed.wipe(node).unwrap();
    fixture.bed.start(std::slice::from_ref(node)).unwrap();
    fixture.until("the recovery is accepted", LIMIT, || {
        let endpoint = format!("https://{}:2379", node.ip());
        assert!(fixture.endpoint_status(&endpoint).is_null(), "an empty cluster answers");
        recover(node, &["from-snapshot", &backup]).is_ok()
    });
    fixture.until_api_servers_are_ready();
    assert_has_backup(&fixture);
}

#[test]
#[ignore = "needs a test bed; soak"]
fn databases_are_defragmented_and_a_full_one_takes_writes_again() {
    let fixture = Fixture::kubeadm_customized(3);
    fixture.adopt(&[]);

    // The compaction of such large values stalls etcd by itself, so it is not measured.
    fixture.patch_spec(&json!({"etcd": {"defragment": "Never"}}));
    churn(&fixture, 300);
    let old = revision(&fixture);
    // A watch that moves to another member needs the revisions since its last progress
    // notification. The API servers compact only what is 5 min old.
    std::thread::sleep(Duration::from_secs(6));
    compact(&fixture, old);
    fixture.until("each database is mostly unused", LIMIT, || {
        sizes(&fixture).iter().filter(|(size, used)| *size > 200 && *used < 50).count() == 3
    });
    let defragmentation = fixture.under_workload(None, RATE, || {
        fixture.patch_spec(&json!({"etcd": {"defragment": "Auto"}}));
        fixture.until("each database is defragmented", LIMIT, || are_small(&fixture));
    });
    assert_unnoticed("defragment", &defragmentation);

    fill(&fixture);
    fixture.until("writes pass again", LIMIT, || create(&fixture, 0).is_ok());
    fixture.wait_for("Ready", LIMIT);
    assert!(are_small(&fixture));
}
