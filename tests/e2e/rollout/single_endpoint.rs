//! API servers that list one member only: what would take it from them is held until a human says so.

use std::process::Command;
use std::time::Duration;

use crate::support::Stage;
use crate::support::others::{NAMESPACE, kubectl};
use etcd_operator_bed::faults::{self, Process};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
fn the_only_member_that_an_api_server_lists_is_not_restarted() {
    let stage = Stage::pivoted(3);
    let node = stage.bed.options().node("cp2").unwrap();
    let bed = stage.bed.layout.path("bin/bed");
    let status = Command::new(bed)
        .args(["handover", "--etcd-servers", &format!("https://{}:2379", node.ip())])
        .status();
    assert!(status.unwrap().success(), "bed handover");
    stage.wait_for("Ready", LIMIT);
    let before = faults::find(&node, Process::Etcd).unwrap();
    let patch = r#"{"spec":{"pod":{"labels":{"team":"infra"}}}}"#;
    kubectl(&stage, &["patch", "etcd", "kube-etcd", "-n", NAMESPACE, "--type=merge", "-p", patch]);
    stage.until("it is held", LIMIT, || {
        stage.cluster()["status"]["reason"] == "ApiServerWouldLoseEtcd"
    });
    std::thread::sleep(Duration::from_secs(10));
    assert_eq!(faults::find(&node, Process::Etcd).unwrap(), before);

    let overrule = "etcd.database.coreos.com/overrule=ApiServerWouldLoseEtcd";
    kubectl(&stage, &["annotate", "etcd", "kube-etcd", "-n", NAMESPACE, overrule]);
    stage.until("it is restarted all the same", LIMIT, || {
        faults::find(&node, Process::Etcd).unwrap() != before
    });
    stage.bed.wait_api().unwrap();
    stage.wait_for("Ready", LIMIT);
}
