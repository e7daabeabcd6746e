//! With one member a human has to force another pod through, as the API hangs on that member. If it does not come up, its node takes it back, without any API.

use std::time::{Duration, Instant};

use crate::support::Stage;
use crate::support::others::{NAMESPACE, kubectl};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
fn a_pod_that_was_forced_through_at_size_1_and_does_not_come_up_is_taken_back() {
    let stage = Stage::with_short_timers(1);
    stage.pivot(1);
    stage.wait_for("Ready", LIMIT);
    let reason = || stage.cluster()["status"]["reason"].clone();
    let patch = |spec: &str| {
        let patch = format!(r#"{{"spec":{spec}}}"#);
        kubectl(
            &stage,
            &["patch", "etcd", "kube-etcd", "-n", NAMESPACE, "--type=merge", "-p", &patch],
        );
    };
    stage.patch_spec(&serde_json::json!({"pod": stage.pod_that_does_not_fit()}));
    stage.until("it is held", LIMIT, || reason() == "ToleranceTooLow");
    kubectl(
        &stage,
        &[
            "annotate",
            "etcd",
            "kube-etcd",
            "-n",
            NAMESPACE,
            "etcd.database.coreos.com/overrule=ToleranceTooLow",
        ],
    );
    let answers = || stage.bed.kubectl(&["get", "--raw=/readyz", "--request-timeout=2s"]).is_ok();
    let began = Instant::now();
    stage.until("the API is away", LIMIT, || !answers());
    stage.until("the API is back", LIMIT, answers);
    println!(
        "== the API was back {:.0} s after the pod was forced through",
        began.elapsed().as_secs_f32()
    );
    stage.until("it is said", LIMIT, || {
        stage
            .bed
            .kubectl(&["get", "etcd", "kube-etcd", "-n", NAMESPACE])
            .is_ok_and(|line| line.contains("RollOutFailed"))
    });
    patch(r#"{"pod":{"resources":null}}"#);
    stage.wait_for("Ready", LIMIT);
    kubectl(&stage, &["create", "configmap", "afterwards", "-n", NAMESPACE]);
}
