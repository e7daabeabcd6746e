//! `boot --print-join-command`, with the real kubeadm and API server.

use etcd_operator_types::names::CLUSTER_LABEL;
use serde_json::json;

use super::config::{disk_with_kubeadm, kubeadm};
use crate::install::harness::Cluster;

const PRINT: [&str; 1] = ["--print-join-command"];

#[test]
#[ignore = "needs etcd, kubeadm and Kubernetes; long"]
fn the_printed_join_names_all_members_and_gets_the_certificate_for_etcd() {
    let disk = disk_with_kubeadm();
    disk.changes_nothing(&PRINT, 6, "on a running control-plane node");
    let cluster = Cluster::up();
    disk.write("etc/kubernetes/admin.conf", &cluster.run("kubectl config view --flatten").ok());
    cluster.first_install("").ok();
    cluster.pretend_pivot("kube-system", "kube-etcd", "etcd-ca");
    disk.changes_nothing(&PRINT, 1, "only after `etcd-operator pivot`");

    let endpoints = ["https://192.0.2.1:2379", "https://[2001:db8::2]:2379"];
    let status = json!({"pivot": {"bootRemoved": "2026-01-01T00:00:00Z"}, "endpoints": endpoints});
    cluster.set_status("kube-system", "etcd/kube-etcd", &status);
    let label = format!("kubectl -n kube-system label etcdmember --all {CLUSTER_LABEL}=kube-etcd");
    cluster.run(&label).ok();
    let relay = json!({"relay": {"endpoint": "https://127.0.0.1:2384"}});
    cluster.set_status("kube-system", "etcdmember/member-cp1", &relay);
    let [ca, certificate, key] = ["ca.crt", "client.crt", "client.key"]
        .map(|name| disk.write(&format!("api-server/{name}"), name));
    let mut config = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "ClusterConfiguration",
        "kubernetesVersion": kubeadm(&["version", "--output=short"]).trim(),
        "certificatesDir": disk.path("pki"),
        "etcd": {"external": {
            "endpoints": ["https://127.0.0.1:2384"], "caFile": ca, "certFile": certificate, "keyFile": key,
        }},
    });
    let store = |config: String| {
        cluster.apply(&json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
            "data": {"ClusterConfiguration": config},
        }));
    };
    store(config.to_string());
    disk.changes_nothing(&PRINT, 6, "controlPlaneEndpoint");
    config["controlPlaneEndpoint"] = cluster.server.url.trim_start_matches("https://").into();
    store(config.to_string());

    let printed = disk.changes_nothing(&PRINT, 0, "");
    let commands = Vec::from_iter(printed.lines().filter(|line| !line.starts_with('#')));
    let [prepare, join] = commands[..] else { panic!("{printed}") };
    let image = "--etcd-repository registry.example/etcd --etcd-version 3.6.16";
    assert_eq!(prepare, format!("etcd-operator boot --join 192.0.2.1,2001:db8::2 {image}"));
    let (as_worker, key) = join.split_once(" --control-plane --certificate-key ").unwrap();
    assert!(as_worker.starts_with("kubeadm join ") && key.len() == 64, "{join}");
    let uploaded = cluster.get("kube-system", "secret/kubeadm-certs")["data"].take();
    assert_ne!(uploaded["external-etcd.crt"].as_str().unwrap_or_default(), "", "{uploaded}");
}
