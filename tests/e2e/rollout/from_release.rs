//! A cluster that the last release pivoted is upgraded to today's operator.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use etcd_operator_bed::{ApiServerEtcd, Options};
use etcd_operator_types::{Sha256, hex};

use crate::support::backups::{assert_has_backup, create_marker, until_nodes_record_changes};
use crate::support::objects::{get, status};
use crate::support::{Fixture, space};

const LIMIT: Duration = Duration::from_secs(600);

/// Pivots with the release, upgrades, and restores a moment that the release has recorded.
#[test]
#[ignore = "needs a test bed and the last release; core soak"]
fn an_upgrade_restarts_no_member_and_a_restore_does_not_undo_it() {
    // For a relayed API server, the bed would install today's relay before the release runs.
    let options = Options { nodes: 1, api_server_etcd: ApiServerEtcd::All, ..Options::default() };
    let fixture = Fixture::up(&options);
    fixture.bed.install_release().unwrap();
    fixture.pivot(1);
    fixture.wait_for("Ready", LIMIT);
    let node = fixture.bed.options().boot().unwrap();
    let manifest = fixture.bed.layout.disk(&node, "etc/kubernetes/manifests/etcd-kube-etcd.yaml");
    let member = || {
        (faults::find(&node, Process::Etcd).unwrap(), std::fs::read_to_string(&manifest).unwrap())
    };
    let keeper_binary =
        || status(&fixture, "etcdmember", "kube-etcd-cp1")["keeper"]["binary"].take();
    let before = member();
    until_nodes_record_changes(&fixture, 1);
    create_marker(&fixture, "before-the-backup");
    let moment = space::revision(&fixture).to_string();
    create_marker(&fixture, "after-the-backup");

    fixture.bed.install().unwrap();
    let binary = std::fs::read(fixture.bed.layout.bin("etcd-operator")).unwrap();
    let digest = hex(&Sha256::digest(binary));
    fixture.until("the keeper is upgraded", LIMIT, || keeper_binary() == digest);
    fixture.wait_for("KeepersCurrent", LIMIT);
    // An outdated pod would leave a step or a hold in the message.
    fixture.until("the controller has nothing to do", LIMIT, || {
        let status = fixture.cluster()["status"].take();
        status.is_object() && status["message"].as_str().is_none_or(str::is_empty)
    });
    // The Secret keeps the key, so that a rollback works.
    fixture.until("the node has the CA's key", LIMIT, || {
        let ca = fixture.cluster()["status"]["ca"].take();
        let signer = ca["chain"][0].as_str().unwrap_or_default();
        let key = format!("etc/kubernetes/pki/etcd-operator/ca/{signer}.pem");
        ca["keyInSecret"] == true && fixture.bed.layout.disk(&node, &key).exists()
    });
    assert_eq!(member(), before);

    let controller = || get(&fixture, "deployment", "etcd-operator-controller")["spec"].take();
    let upgraded = controller();
    let restore = ["restore", "default", "--to", &moment, "--may-lose-writes"];
    fixture.plugin(&restore, 0, &["is restored"]);
    assert_has_backup(&fixture);
    assert_eq!(controller(), upgraded);
}
