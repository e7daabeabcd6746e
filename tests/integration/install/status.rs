//! `kubectl etcd status` does not trust a healthy status further than the Lease, the Nodes and the
//! pods allow. The test stands in for the controller and the kubelet.

use serde_json::{Value, json};

use super::harness::{AGENT, Cluster, IMAGE};

const NAMESPACE: &str = "kube-system";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_healthy_status_counts_only_while_it_is_current_and_the_agents_run() {
    let cluster = healthy_cluster();
    an_old_report_is_not_healthy(&cluster);
    a_refused_drain_gets_the_way_to_shut_down(&cluster);
    a_silent_agent_is_reported_with_its_cause(&cluster);
    members_are_in_doubt_while_etcd_cannot_be_read(&cluster);
}

fn healthy_cluster() -> Cluster {
    let cluster = Cluster::empty();
    cluster.add_node("cp1", Some("192.0.2.1"));
    cluster.first_install("").ok();
    cluster.pretend_pivot(NAMESPACE, "kube-etcd", "etcd-ca");
    let label = "etcd.database.coreos.com/cluster=kube-etcd";
    cluster.run(&format!("kubectl -n {NAMESPACE} label etcdmember member-cp1 {label}")).ok();
    let time = "2020-01-01T00:00:00Z";
    let status = json!({
        "phase": "Running",
        "size": 1,
        "observedGeneration": 99,
        "memberStates": [
            {"id": "1", "node": "cp1", "role": "Voter", "healthy": true, "lastTransitionTime": time},
        ],
        "conditions": [{"type": "Ready", "status": "True", "reason": "x", "lastTransitionTime": time}],
    });
    cluster.set_status(NAMESPACE, "etcd/kube-etcd", &status);
    create_pod(&cluster, "agent");
    let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    cluster.set_status(NAMESPACE, "pod/agent", &ready);
    cluster
}

fn create_pod(cluster: &Cluster, component: &str) {
    let mut pod = cluster.get(NAMESPACE, AGENT)["spec"]["template"].take();
    (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
    pod["metadata"]["name"] = json!(component);
    pod["metadata"]["namespace"] = json!(NAMESPACE);
    pod["metadata"]["labels"]["app.kubernetes.io/component"] = json!(component);
    pod["metadata"]["labels"]["etcd.database.coreos.com/cluster"] = json!("kube-etcd");
    pod["spec"]["nodeName"] = json!("cp1");
    cluster.create(&pod);
}

#[track_caller]
fn assert_status(cluster: &Cluster, code: i32, phrases: &[&str]) -> String {
    let run = cluster.run("etcd-operator ctl status");
    let has_all = phrases.iter().all(|phrase| run.stdout.contains(phrase));
    assert!(run.code == code && has_all, "not {code} with {phrases:?}: {run:?}");
    println!("{}", run.stdout);
    run.stdout
}

/// The controller's clock is years ahead of this machine's, and shows 01:00:00. The arguments are
/// its minutes and seconds in the hour before.
fn set_lease(cluster: &Cluster, acquired: &str, reported: &str) {
    let time = |time: &str| format!("2040-01-01T00:{time}.000000Z");
    let reports = json!({"holder": "test", "times": {"kube-etcd": time(reported)}});
    cluster.apply(&json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": "etcd-operator",
            "namespace": NAMESPACE,
            "annotations": {"etcd.database.coreos.com/reports": reports.to_string()},
        },
        "spec": {
            "holderIdentity": "test",
            "leaseDurationSeconds": 2_000_000_000,
            "acquireTime": time(acquired),
            "renewTime": "2040-01-01T01:00:00.000000Z",
        },
    }));
}

fn an_old_report_is_not_healthy(cluster: &Cluster) {
    set_lease(cluster, "59:58", "59:40");
    assert_status(cluster, 4, &["StatusStale: a controller has taken over", "The last report is"]);

    set_lease(cluster, "00:00", "30:00");
    let run = cluster.run("etcd-operator ctl status -o json");
    let shown: Value = serde_json::from_str(&run.stdout).unwrap();
    assert_eq!((run.code, &shown["isStale"]), (3, &json!(true)), "{shown}");
    cluster.run("etcd-operator ctl members").fails(3, &["StatusStale"]);

    set_lease(cluster, "00:00", "59:50");
    assert!(!assert_status(cluster, 0, &[": Healthy"]).contains("The last report"));
}

fn a_refused_drain_gets_the_way_to_shut_down(cluster: &Cluster) {
    let way = "docs/scaling.md#shut-down-the-whole-cluster";
    create_pod(cluster, "guard");
    assert!(!assert_status(cluster, 0, &[]).contains(way));
    cluster.run("kubectl cordon cp1").ok();
    assert_status(cluster, 0, &["cp1 is cordoned", "--disable-eviction", way]);
    cluster.run(&format!("kubectl -n {NAMESPACE} delete pod guard --wait=false")).ok();
    assert!(!assert_status(cluster, 0, &[]).contains(way));
    cluster.run(&format!("kubectl -n {NAMESPACE} delete pod guard --force")).ok();
}

fn a_silent_agent_is_reported_with_its_cause(cluster: &Cluster) {
    let silent = "AgentSilent: no agent is running on cp1: ";
    cluster.run("kubectl delete node cp1").ok();
    assert_status(cluster, 3, &[silent, "its Node was deleted", "0 of 3 members ready"]);

    cluster.add_node("cp1", Some("192.0.2.1"));
    // After a reboot the pod is Running, and its container has exited.
    let container = json!({
        "name": "agent",
        "image": IMAGE,
        "imageID": "",
        "ready": false,
        "restartCount": 0,
        "state": {"waiting": {"reason": "ImagePullBackOff", "message": "Back-off"}},
        "lastState": {"terminated": {"exitCode": 255, "reason": "Unknown"}},
    });
    let not_ready = json!([{"type": "Ready", "status": "False"}]);
    let status = json!({"containerStatuses": [container], "conditions": not_ready});
    cluster.set_status(NAMESPACE, "pod/agent", &status);
    let text = assert_status(cluster, 3, &[silent]);
    assert_eq!(text.matches(&format!("node cp1 cannot pull {IMAGE}")).count(), 1, "{text}");

    cluster.run(&format!("kubectl -n {NAMESPACE} delete pod agent --force")).ok();
    assert_status(cluster, 3, &[silent, "it has no pod"]);
    cluster.run(&format!("kubectl label node cp1 {CONTROL_PLANE}-")).ok();
    assert_status(cluster, 3, &[silent, &format!("`kubectl label node cp1 {CONTROL_PLANE}=`")]);

    let unreachable = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    cluster.set_status(NAMESPACE, "node/cp1", &unreachable);
    assert_status(cluster, 3, &[silent, "Node cp1 is NotReady"]);
}

fn members_are_in_doubt_while_etcd_cannot_be_read(cluster: &Cluster) {
    cluster.run("etcd-operator ctl members").ok();
    let unknown = json!({
        "type": "Available",
        "status": "Unknown",
        "reason": "EtcdUnreachable",
        "lastTransitionTime": "2020-01-01T00:00:00Z",
    });
    cluster.set_status(NAMESPACE, "etcd/kube-etcd", &json!({"conditions": [unknown]}));
    cluster.run("etcd-operator ctl members").fails(4, &["cannot read etcd"]);
}
