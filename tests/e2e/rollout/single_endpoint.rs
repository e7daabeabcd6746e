//! The API servers list only one member. A rollout that would restart it is blocked until an
//! administrator overrules the block.

use std::process::Command;
use std::time::Duration;

use crate::support::Fixture;
use crate::support::objects::{NAMESPACE, kubectl};
use etcd_operator_bed::faults::{self, Process};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn the_only_member_that_an_api_server_lists_is_not_restarted() {
    let fixture = Fixture::pivoted(3);
    let node = fixture.bed.options().node("cp2").unwrap();
    let bed = fixture.bed.layout.path("bin/bed");
    let status = Command::new(bed)
        .args(["handover", "--etcd-servers", &format!("https://{}:2379", node.ip())])
        .status();
    assert!(status.unwrap().success(), "bed handover");
    fixture.wait_for("Ready", LIMIT);
    let before = faults::find(&node, Process::Etcd).unwrap();
    let patch = r#"{"spec":{"pod":{"labels":{"team":"infra"}}}}"#;
    kubectl(
        &fixture,
        &["patch", "etcd", "kube-etcd", "-n", NAMESPACE, "--type=merge", "-p", patch],
    );
    fixture.until("the rollout is blocked", LIMIT, || {
        fixture.cluster()["status"]["reason"] == "ApiServerWouldLoseEtcd"
    });
    std::thread::sleep(Duration::from_secs(10));
    assert_eq!(faults::find(&node, Process::Etcd).unwrap(), before);

    let overrule = "etcd.database.coreos.com/overrule=ApiServerWouldLoseEtcd";
    kubectl(&fixture, &["annotate", "etcd", "kube-etcd", "-n", NAMESPACE, overrule]);
    fixture.until("the member is restarted", LIMIT, || {
        let etcd = faults::find(&node, Process::Etcd).unwrap();
        !etcd.is_empty() && etcd != before
    });
    // The API servers had no etcd meanwhile, and the load balancer takes them back one by one.
    fixture.until("the rollout is complete", LIMIT, || {
        let wait = ["wait", "--for=condition=Ready", "-n", NAMESPACE, "etcd/kube-etcd"];
        fixture.bed.kubectl(&wait).is_ok()
    });
}
