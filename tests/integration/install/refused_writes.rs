//! `kubectl etcd status` finds out why an installed operator gets nothing done.

use serde_json::json;

use super::harness::Cluster;
use crate::wait::wait_for_text;

const LEASE: &str = "lease/etcd-operator";
const WEBHOOK_FAILS: &str = "failed calling webhook \"dead.example.com\"";

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn the_status_quotes_a_dead_webhook_and_a_full_database_and_writes_nothing() {
    let cluster = Cluster::with_quota(8 << 20);
    cluster.add_node("cp1", Some("192.0.2.1"));
    cluster.first_install("").ok();
    cluster.pretend_pivot("kube-system", "kube-etcd", "etcd-ca");
    let label = "etcd.database.coreos.com/cluster=kube-etcd";
    cluster.run(&format!("kubectl -n kube-system label etcdmember member-cp1 {label}")).ok();
    let without_lease = status(&cluster);
    assert!(without_lease.contains("No controller has a pod"), "{without_lease}");
    cluster.run(&format!("kubectl -n kube-system get {LEASE}")).fails(1, &["NotFound"]);

    // A controller leads, because the webhook leaves Leases alone.
    set_lease_duration(&cluster, 2_000_000_000);
    set_dead_webhook(&cluster, "etcdmembers", "Fail");
    until_status_says(&cluster, &["a trial write of EtcdMember member-cp1", WEBHOOK_FAILS]);

    set_lease_duration(&cluster, 1);
    let lease = cluster.get("kube-system", LEASE);
    set_dead_webhook(&cluster, "*", "Fail");
    until_status_says(&cluster, &["EtcdOperatorNotLed", WEBHOOK_FAILS, "failurePolicy to Ignore"]);
    cluster.run("etcd-operator ctl members").fails(3, &[WEBHOOK_FAILS]);
    set_dead_webhook(&cluster, "*", "Ignore");
    until_status_says(&cluster, &["No controller has a pod"]);

    let fill = "head -c 900000 /dev/zero > ballast
        for number in $(seq 50); do kubectl create secret generic s$number --from-file=ballast; done";
    cluster.run(fill).fails(1, &["database space exceeded"]);
    until_status_says(&cluster, &["NOSPACE", "doctor --fix"]);
    assert_eq!(cluster.get("kube-system", LEASE), lease);
}

fn status(cluster: &Cluster) -> String {
    cluster.run("etcd-operator ctl status").stdout
}

/// The API server learns of a webhook's configuration through a watch.
#[track_caller]
fn until_status_says(cluster: &Cluster, phrases: &[&str]) {
    let has_all = |text: &str| phrases.iter().all(|phrase| text.contains(phrase));
    println!("{}", wait_for_text(&format!("{phrases:?}"), || status(cluster), has_all));
}

/// The Lease was renewed long ago, so its duration decides whether it is held.
fn set_lease_duration(cluster: &Cluster, seconds: i32) {
    cluster.apply(&json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "etcd-operator", "namespace": "kube-system"},
        "spec": {
            "holderIdentity": "test",
            "leaseDurationSeconds": seconds,
            "renewTime": "2020-01-01T00:00:00.000000Z",
        },
    }));
}

/// The webhook's Service does not exist.
fn set_dead_webhook(cluster: &Cluster, resource: &str, failure_policy: &str) {
    cluster.apply(&json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "dead"},
        "webhooks": [{
            "name": "dead.example.com",
            "clientConfig": {"service": {"namespace": "default", "name": "gone"}},
            "rules": [{
                "apiGroups": ["*"],
                "apiVersions": ["*"],
                "operations": ["*"],
                "resources": [resource],
            }],
            "failurePolicy": failure_policy,
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }],
    }));
}
