//! `pivot` and `kubectl etcd status` say why the operator does not run. The test writes the statuses of
//! its pods and Nodes.

use serde_json::json;

use super::harness::{Cluster, IMAGE};

const NAMESPACE: &str = "kube-system";

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_timeout_and_the_status_name_what_keeps_the_operator_down() {
    let cluster = Cluster::up();
    cluster.first_install("").ok();
    cluster.run("kubectl wait --for=condition=Established crd --all").ok();
    // Only a controller would connect to boot etcd.
    let pivot =
        "etcd-operator pivot --boot-endpoint https://192.0.2.1:12379 --size 1 --timeout 1 >&2";
    cluster.run(pivot).fails(4, &["no controller has a pod"]);

    create_pod(&cluster, "controller", "cp1");
    create_pod(&cluster, "agent", "cp2");
    let state = json!({"waiting": {"reason": "ContainerCreating"}});
    let status = json!({"containerStatuses": [{"name": "main", "state": state}]});
    cluster.set_status(NAMESPACE, "pod/controller", &status);
    cluster.run(pivot).fails(4, &["pod controller: ContainerCreating"]);

    cluster.set_status(NAMESPACE, "pod/agent", &json!({"phase": "Running"}));
    let silent = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    for node in ["node/cp1", "node/cp2"] {
        cluster.set_status(NAMESPACE, node, &silent);
    }
    let causes = ["No controller is running: Node cp1 is NotReady", "Node cp2 is NotReady"];
    cluster.run("etcd-operator ctl status >&2").fails(3, &causes);
}

fn create_pod(cluster: &Cluster, component: &str, node: &str) {
    let labels = json!({
        "app.kubernetes.io/name": "etcd-operator",
        "app.kubernetes.io/component": component,
    });
    cluster.create(&json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": component, "namespace": NAMESPACE, "labels": labels},
        "spec": {
            "nodeName": node,
            "serviceAccountName": format!("etcd-operator-{component}"),
            "containers": [{"name": "main", "image": IMAGE}],
        },
    }));
}
