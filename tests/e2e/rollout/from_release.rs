//! A cluster that the released operator pivoted and backed up is upgraded to today's operator,
//! loses power, and is restored from that backup.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use serde_json::{Value, json};

use crate::support::backups::{assert_has_backup, create_marker};
use crate::support::objects::{NAMESPACE, get, kubectl, object, status};
use crate::support::on_node::OPERATOR;
use crate::support::{Fixture, assert_unharmed, light_load, text_of, usage};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
#[ignore = "needs a test bed and release 0.1.0; soak"]
fn an_upgrade_restarts_no_etcd_and_the_old_backup_restores() {
    let fixture = Fixture::released();
    fixture.pivot(3);
    fixture.wait_for("Ready", LIMIT);
    create_marker(&fixture, "before-the-backup");
    fixture
        .bed
        .apply(&object("EtcdBackup", "released", &json!({"clusterName": "kube-etcd"})))
        .unwrap();
    fixture.until("the backup succeeds", LIMIT, || {
        status(&fixture, "etcdbackup", "released")["succeeded"] == true
    });
    let backup = status(&fixture, "etcdbackup", "released")["newest"][0].clone();
    create_marker(&fixture, "after-the-backup");

    upgrade(&fixture);
    fixture.until("all nodes have a relay", LIMIT, || {
        ["cp1", "cp2", "cp3"].iter().all(|node| {
            status(&fixture, "etcdmember", &format!("kube-etcd-{node}"))["relay"]["healthy"] == true
        })
    });
    let mut overview = std::process::Command::new(fixture.bed.layout.bin("etcd-operator"));
    let overview = text_of(
        &overview
            .args(["ctl", "status"])
            .env("KUBECONFIG", fixture.bed.layout.kubeconfig())
            .output()
            .unwrap(),
    );
    assert!(
        overview.contains("API server on cp1")
            && overview.contains("--etcd-servers=https://127.0.0.1:2384"),
        "{overview}"
    );

    fixture.power_cut_and_back();
    // Unlike the conditions, which may date from before the power cut, this asks the members
    // themselves.
    let cluster_id = fixture.agreed_cluster();
    fixture.wait_for("Ready", LIMIT);
    assert_eq!(fixture.members(), ["cp1-1", "cp2-1", "cp3-1"]);
    kubectl(&fixture, &["get", "configmap", "after-the-backup", "-n", NAMESPACE]);

    let spec = json!({
        "etcdCluster": {"name": "kube-etcd"},
        "node": {"nodeName": backup["node"], "path": backup["path"]},
    });
    let upgraded = installed_release(&fixture);
    fixture.bed.apply(&object("EtcdRestore", "back", &spec)).unwrap();
    let cluster = || status(&fixture, "etcd", "kube-etcd");
    fixture.until("the backup is restored", LIMIT, || {
        cluster()["restored"][0].as_str().is_some_and(|id| id.starts_with("restore-back-"))
    });
    fixture.until("there are three members again", LIMIT, || {
        cluster()["size"] == 3 && fixture.members().len() == 3
    });
    fixture.wait_for("Ready", LIMIT);
    assert_ne!(fixture.agreed_cluster(), cluster_id);
    assert_has_backup(&fixture);
    assert!(installed_release(&fixture) == upgraded, "the operator went back with the backup");
}

/// The specs of the operator's workloads and of one of its CRDs.
fn installed_release(fixture: &Fixture) -> [Value; 3] {
    let objects = [
        ("deployment", "etcd-operator-controller"),
        ("daemonset", "etcd-operator-agent"),
        ("crd", "etcdmembers.etcd.database.coreos.com"),
    ];
    objects.map(|(kind, name)| get(fixture, kind, name)["spec"].take())
}

/// Installs today's operator while clients write.
fn upgrade(fixture: &Fixture) {
    let nodes = fixture.bed.options().all();
    let etcd_pids =
        || nodes.iter().map(|node| faults::find(node, Process::Etcd).unwrap()).collect::<Vec<_>>();
    let on_disk = |file: &str| {
        nodes.iter().map(|node| sha256(&fixture.bed.layout.disk(node, file))).collect::<Vec<_>>()
    };
    let binaries = |name: &str| on_disk(&format!("{OPERATOR}/bin/{name}"));
    let manifests = || on_disk("etc/kubernetes/manifests/etcd-kube-etcd.yaml");
    let (released, pids, released_manifests, released_gauges) =
        (binaries("keeper"), etcd_pids(), manifests(), gauges(fixture));
    assert!(
        released_gauges.contains("etcd_operator_member_healthy role=\"voter\""),
        "{released_gauges:#?}"
    );

    let install = || {
        fixture.bed.install().unwrap();
        let today = sha256(&fixture.bed.layout.bin("etcd-operator"));
        assert!(!released.contains(&today), "the released binary was installed again");
        let runs_today = |node: &str| {
            get(fixture, "etcdmember", &format!("kube-etcd-{node}"))["status"]["keeper"]["binary"]
                == today
        };
        fixture.until("all keepers are upgraded", LIMIT, || {
            nodes.iter().all(|node| runs_today(&node.name))
                && binaries("keeper").iter().all(|keeper| *keeper == today)
        });
        fixture.wait_for("KeepersCurrent", LIMIT);
        fixture.wait_for("Ready", LIMIT);
    };
    assert_unharmed(&fixture.under_witness(Some(3), light_load, install));

    assert_eq!(etcd_pids(), pids, "an etcd was restarted");
    assert_eq!(manifests(), released_manifests, "a static pod manifest changed");
    assert_eq!(binaries("keeper.prev"), released);
    fixture.until(
        "the controller exports the released gauges and labels",
        Duration::from_secs(60),
        || {
            let today = gauges(fixture);
            let missing: Vec<_> = released_gauges.difference(&today).collect();
            println!("missing gauges and labels: {missing:?}");
            missing.is_empty()
        },
    );
}

/// Each gauge of the leading controller with each of its labels and their values.
fn gauges(fixture: &Fixture) -> BTreeSet<String> {
    let text = usage::leader_metrics(&fixture.bed.options().all());
    let labeled = text.lines().filter_map(|line| line.split_once("} ")?.0.split_once('{'));
    let gauges = labeled.filter(|(name, _)| text.contains(&format!("# TYPE {name} gauge")));
    gauges
        .flat_map(|(name, labels)| labels.split(',').map(move |label| format!("{name} {label}")))
        .collect()
}

fn sha256(file: &Path) -> String {
    let content = std::fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    etcd_operator_bed::digest(&content)
}
