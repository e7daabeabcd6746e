//! Invalid pod settings, stray files and a CA with CRLF line endings take no member down, and each
//! rejection shows in the status.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use serde_json::{Value, json};

use crate::support::Fixture;
use crate::support::objects::{NAMESPACE, get, kubectl, wait_ready};

const LIMIT: Duration = Duration::from_secs(600);

fn etcd_pids(fixture: &Fixture) -> Vec<Vec<i32>> {
    fixture
        .bed
        .options()
        .all()
        .iter()
        .map(|node| faults::find(node, Process::Etcd).unwrap())
        .collect()
}

fn wait_until_refused(fixture: &Fixture, expected: &str) {
    fixture.until(expected, LIMIT, || {
        let status = fixture.cluster()["status"].take();
        status["reason"] == "InvalidSpec"
            && status["message"].as_str().is_some_and(|message| message.contains(expected))
    });
}

fn members_reconciled(fixture: &Fixture) -> Value {
    let conditions = fixture.cluster()["status"]["conditions"].take();
    conditions
        .as_array()
        .unwrap()
        .iter()
        .find(|condition| condition["type"] == "MembersReconciled")
        .unwrap()
        .clone()
}

pub fn ordinary_input_takes_no_member_down(fixture: &Fixture) {
    let before = etcd_pids(fixture);
    let ca = std::fs::read_to_string(fixture.bed.layout.path("pki/etcd-ca.crt")).unwrap();
    let windows = json!({"stringData": {"tls.crt": ca.replace('\n', "\r\n")}}).to_string();
    kubectl(fixture, &["patch", "secret", "etcd-ca", "-n", NAMESPACE, "-p", &windows]);

    fixture.patch_spec(&json!({"pod": {"resources": {"limits": {"memory": "512m"}}}}));
    wait_until_refused(fixture, "write 512Mi");
    fixture.patch_spec(
        &json!({"pod": {"resources": {"requests": {"memory": "2Gi"}, "limits": {"memory": "1Gi"}}}})
    );
    wait_until_refused(fixture, "2Gi is more than the limit");
    assert_eq!(members_reconciled(fixture)["status"], "True");

    let manifest = fixture.bed.layout.disk(
        &fixture.bed.options().node("cp2").unwrap(),
        "etc/kubernetes/manifests/etcd-kube-etcd.yaml",
    );
    let copy = manifest.with_extension("yaml.backup");
    std::fs::copy(&manifest, &copy).unwrap();
    fixture.until("the duplicate manifest is reported", LIMIT, || {
        members_reconciled(fixture)["message"].to_string().contains("cp2: DuplicateManifest")
    });
    let labels = json!({"backup": "yes", "app.kubernetes.io/part-of": "platform"});
    fixture.patch_spec(&json!({"pod": {"resources": null, "labels": labels}}));
    wait_until_refused(fixture, "etcd-kube-etcd.yaml.backup");
    assert_eq!(etcd_pids(fixture), before, "nothing was restarted");

    std::fs::remove_file(copy).unwrap();
    wait_ready(fixture, "kube-etcd", 3, LIMIT);
    for node in fixture.bed.options().all() {
        let pod = format!("etcd-kube-etcd-{}", node.name);
        fixture.until("the pod has the label", LIMIT, || {
            get(fixture, "pod", &pod)["metadata"]["labels"]["backup"] == "yes"
        });
    }
    assert_eq!(members_reconciled(fixture)["status"], "True");
}
