//! The leading controller moves the standby replica off its own node.

use std::process::Command;

use serde_json::{Value, json};

use super::harness::{Api, ROOT, Running};
use crate::wait::until;

const ACCOUNT: &str = "etcd-operator-controller";

/// Runs the real controller with its service account. No scheduler or kubelet runs here, so an
/// evicted pod stays, with a deletion timestamp.
#[test]
#[ignore = "needs etcd and Kubernetes"]
fn the_standby_is_evicted_once_a_second_node_runs_an_agent() {
    let api = &Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/deploy")], None);
    let no_network = json!({"type": "Ready", "status": "False", "message": "NetworkReady=false"});
    api.create(&json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": "second"},
        "status": {"conditions": [no_network]},
    }));
    api.create(&pod("leader", "controller", "first"));
    api.create(&pod("standby", "controller", "first"));
    api.create(&pod("agent", "agent", "second"));
    let container = json!({
        "name": "main", "image": "operator", "imageID": "", "ready": true, "restartCount": 0,
        "state": {"running": {}},
    });
    let running = json!({"status": {"containerStatuses": [container]}}).to_string();
    let patch = ["patch", "pod", "agent", "-n", "kube-system", "--subresource=status", "-p"];
    api.ok(&[&patch[..], &[&running]].concat(), None);

    let _leader = start_with_service_account(api, "leader");
    let is_evicted = |pod: &str| !api.field("pod", pod, ".metadata.deletionTimestamp").is_empty();
    until("the standby is evicted", || is_evicted("standby"));
    assert!(!is_evicted("leader") && !is_evicted("agent"));
}

fn pod(name: &str, component: &str, node: &str) -> Value {
    let labels = json!({
        "app.kubernetes.io/name": "etcd-operator",
        "app.kubernetes.io/component": component,
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "kube-system", "labels": labels},
        "spec": {
            "nodeName": node,
            "serviceAccountName": ACCOUNT,
            "containers": [{"name": "main", "image": "operator"}],
        },
    })
}

fn start_with_service_account(api: &Api, holder: &str) -> Running {
    let token = api.ok(&["create", "token", ACCOUNT, "-n", "kube-system"], None);
    let cluster = json!({"server": api.server.url, "certificate-authority": "ca.crt"});
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "loopback",
        "contexts": [{"name": "loopback", "context": {"cluster": "loopback", "user": ACCOUNT}}],
        "clusters": [{"name": "loopback", "cluster": cluster}],
        "users": [{"name": ACCOUNT, "user": {"token": token.trim()}}],
    });
    let path = api.folder.path().join("controller.kubeconfig");
    std::fs::write(&path, kubeconfig.to_string()).unwrap();
    let metrics = format!("127.0.0.1:{}", crate::ports::reserve(5));
    let mut command = Command::new(crate::operator_path());
    command.args(["controller", "--holder", holder, "--metrics-address", &metrics, "--kubeconfig"]);
    command.arg(path).env("RUST_LOG", "warn").env_remove("KUBECONFIG");
    Running(command.spawn().unwrap())
}
