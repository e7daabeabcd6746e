//! An image that no kubelet can start. The tests stand in for the controller manager and the
//! kubelets.

use serde_json::json;

use super::harness::{AGENT, Cluster};

const LOADED: &str = "localhost/etcd-operator:v1";

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn each_node_without_the_image_gets_the_command_for_its_runtime() {
    let cluster = Cluster::up();
    cluster.run("kubectl -n kube-system create serviceaccount default").ok();
    cluster.install(&format!("--image {LOADED} --ca-cert ca.crt --ca-key ca.key")).ok();
    cluster.add_node("cp3", Some("192.0.2.3"));
    let of_kind = json!({"spec": {"providerID": "kind://docker/demo/cp3"}});
    cluster.run(&format!("kubectl patch node cp3 -p '{of_kind}'")).ok();
    for (node, runtime) in
        [("cp1", "containerd://2.1.0"), ("cp2", "cri-o://1.34.0"), ("cp3", "containerd://2.1.0")]
    {
        let info = json!({"architecture": "arm64", "containerRuntimeVersion": runtime});
        cluster.set_status("default", &format!("node/{node}"), &json!({"nodeInfo": info}));
        pretend_failed_pull(&cluster, node);
    }

    let advice = [
        "node cp1 does not have the image",
        "ctr -n k8s.io images import etcd-operator-",
        "podman load -i etcd-operator-",
        "kind load image-archive etcd-operator-",
        "-linux-arm64.oci.tar --name demo",
    ];
    cluster.run("etcd-operator install --timeout 0").fails(4, &advice);
    cluster.run("etcd-operator ctl status").fails(1, &advice);
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn always_pull_images_needs_a_registry() {
    let cluster = Cluster::with_admission_plugin("AlwaysPullImages");
    cluster.add_node("cp1", Some("192.0.2.1"));
    cluster.run("kubectl -n kube-system create serviceaccount default").ok();
    let advice = ["AlwaysPullImages", "Push the image to a registry"];
    for namespace in ["kube-system", "not-created-yet"] {
        let flags = format!("-n {namespace} --image {LOADED} --ca-cert ca.crt --ca-key ca.key");
        cluster.install(&flags).fails(3, &advice);
    }
    assert!(cluster.versions().is_empty());
    assert_eq!(cluster.run("kubectl get pods -A -o name").ok(), "");
    cluster.first_install("").ok();

    // Helm and kustomize make no such check.
    cluster.run(&format!("kubectl -n kube-system set image {AGENT} agent={LOADED}")).ok();
    pretend_failed_pull(&cluster, "cp1");
    cluster.run("etcd-operator ctl status").fails(1, &advice);
}

fn pretend_failed_pull(cluster: &Cluster, node: &str) {
    let mut pod = cluster.get("kube-system", AGENT)["spec"]["template"].take();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!(node);
    pod["metadata"]["namespace"] = json!("kube-system");
    pod["spec"]["nodeName"] = json!(node);
    cluster.create(&pod);
    let container = json!({
        "name": "agent",
        "image": LOADED,
        "imageID": "",
        "ready": false,
        "restartCount": 0,
        "state": {"waiting": {"reason": "ErrImagePull", "message": "connection refused"}},
    });
    let status = json!({"containerStatuses": [container]});
    cluster.set_status("kube-system", &format!("pod/{node}"), &status);
}
