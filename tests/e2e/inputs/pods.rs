//! Pod settings, stray files and a CA from Windows take no member down, and what is refused shows in the status.

use std::time::Duration;

use etcd_operator_bed::faults::{self, Process};
use serde_json::{Value, json};

use crate::support::Stage;
use crate::support::others::{NAMESPACE, get, kubectl, wait_ready};

const LIMIT: Duration = Duration::from_secs(600);

fn etcd_pids(stage: &Stage) -> Vec<Vec<i32>> {
    stage
        .bed
        .options()
        .all()
        .iter()
        .map(|node| faults::find(node, Process::Etcd).unwrap())
        .collect()
}

fn wait_until_refused(stage: &Stage, words: &str) {
    stage.until(words, LIMIT, || {
        let status = stage.cluster()["status"].take();
        status["reason"] == "InvalidSpec"
            && status["message"].as_str().is_some_and(|message| message.contains(words))
    });
}

fn members_reconciled(stage: &Stage) -> Value {
    let conditions = stage.cluster()["status"]["conditions"].take();
    conditions
        .as_array()
        .unwrap()
        .iter()
        .find(|condition| condition["type"] == "MembersReconciled")
        .unwrap()
        .clone()
}

#[test]
fn ordinary_input_takes_no_member_down() {
    let stage = Stage::pivoted(3);
    let before = etcd_pids(&stage);
    let ca = std::fs::read_to_string(stage.bed.layout.path("pki/etcd-ca.crt")).unwrap();
    let windows = json!({"stringData": {"tls.crt": ca.replace('\n', "\r\n")}}).to_string();
    kubectl(&stage, &["patch", "secret", "etcd-ca", "-n", NAMESPACE, "-p", &windows]);

    stage.patch_spec(&json!({"pod": {"resources": {"limits": {"memory": "512m"}}}}));
    wait_until_refused(&stage, "write 512Mi");
    stage.patch_spec(&json!({"pod": {"resources": {"requests": {"memory": "2Gi"}, "limits": {"memory": "1Gi"}}}}));
    wait_until_refused(&stage, "2Gi is more than the limit");
    assert_eq!(members_reconciled(&stage)["status"], "True");

    let manifest = stage.bed.layout.disk(
        &stage.bed.options().node("cp2").unwrap(),
        "etc/kubernetes/manifests/etcd-kube-etcd.yaml",
    );
    let copy = manifest.with_extension("yaml.backup");
    std::fs::copy(&manifest, &copy).unwrap();
    stage.until("the copy is named", LIMIT, || {
        members_reconciled(&stage)["message"].to_string().contains("cp2: DuplicateManifest")
    });
    let labels = json!({"backup": "yes", "app.kubernetes.io/part-of": "platform"});
    stage.patch_spec(&json!({"pod": {"resources": null, "labels": labels}}));
    wait_until_refused(&stage, "etcd-kube-etcd.yaml.backup");
    assert_eq!(etcd_pids(&stage), before, "nothing was restarted");

    std::fs::remove_file(copy).unwrap();
    wait_ready(&stage, "kube-etcd", 3, LIMIT);
    for node in stage.bed.options().all() {
        let pod = format!("etcd-kube-etcd-{}", node.name);
        stage.until("the pod has the label", LIMIT, || {
            get(&stage, "pod", &pod)["metadata"]["labels"]["backup"] == "yes"
        });
    }
    assert_eq!(members_reconciled(&stage)["status"], "True");
}
