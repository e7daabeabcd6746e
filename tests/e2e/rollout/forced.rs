//! With one member, the API depends on it, so an administrator has to force a pod change. If the
//! new pod does not start, the node rolls it back without an API.

use std::time::{Duration, Instant};

use crate::support::Fixture;
use crate::support::objects::{NAMESPACE, kubectl};

const LIMIT: Duration = Duration::from_secs(600);

#[test]
#[ignore = "needs a test bed; soak; one core"]
fn a_forced_pod_change_at_size_1_that_fails_to_start_is_rolled_back() {
    let fixture = Fixture::with_short_timers(1);
    fixture.pivot(1);
    fixture.wait_for("Ready", LIMIT);
    let reason = || fixture.cluster()["status"]["reason"].clone();
    let patch = |spec: &str| {
        let patch = format!(r#"{{"spec":{spec}}}"#);
        kubectl(
            &fixture,
            &["patch", "etcd", "kube-etcd", "-n", NAMESPACE, "--type=merge", "-p", &patch],
        );
    };
    fixture.patch_spec(&serde_json::json!({"pod": fixture.pod_that_does_not_fit()}));
    fixture.until("the rollout is blocked", LIMIT, || reason() == "ToleranceTooLow");
    kubectl(
        &fixture,
        &[
            "annotate",
            "etcd",
            "kube-etcd",
            "-n",
            NAMESPACE,
            "etcd.database.coreos.com/overrule=ToleranceTooLow",
        ],
    );
    let answers = || fixture.bed.kubectl(&["get", "--raw=/readyz", "--request-timeout=2s"]).is_ok();
    let started = Instant::now();
    fixture.until("the API is down", LIMIT, || !answers());
    fixture.until("the API is back", LIMIT, answers);
    println!(
        "== the API was back {:.0} s after the pod was forced through",
        started.elapsed().as_secs_f32()
    );
    fixture.until("the failed rollout is reported", LIMIT, || {
        fixture
            .bed
            .kubectl(&["get", "etcd", "kube-etcd", "-n", NAMESPACE])
            .is_ok_and(|line| line.contains("RollOutFailed"))
    });
    patch(r#"{"pod":{"resources":null}}"#);
    fixture.wait_for("Ready", LIMIT);
    kubectl(&fixture, &["create", "configmap", "afterwards", "-n", NAMESPACE]);
}
