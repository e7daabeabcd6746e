//! The files of a pivoted node, in a temporary directory.

use std::fs;
use std::path::Path;

use etcd_operator_node::contract::{Paths, StaticPod};
use serde_json::json;

use super::node::Node;

/// The image in kubeadm's manifest, and in the keeper's.
pub(super) fn image(node: &Node) -> String {
    let manifest = etcd_operator_node::kubeadm::Manifest::parse(etcd_manifest(node)).unwrap();
    manifest.image().to_owned()
}

pub(super) fn write(file: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
}

/// What kubeadm writes for the node.
pub(super) fn etcd_manifest(node: &Node) -> String {
    include_str!("../../../../../tests/fixtures/kubeadm/etcd.yaml")
        .replace("/var/lib/etcd", node.data_root().to_str().unwrap())
        .replace("/etc/kubernetes/pki", node.keys.parent().unwrap().to_str().unwrap())
}

pub(super) fn pivoted_node(root: &Path) -> Node {
    let node = Node {
        cluster: "kube-etcd".into(),
        paths: Paths::new(&root.join("operator"), &root.join("data"), "kube-system", "kube-etcd"),
        static_pods: root.join("manifests"),
        keys: root.join("pki/etcd-operator"),
    };
    let paths = &node.paths;
    let order = json!({
        "format": 1, "lineage": 1, "sequence": 7, "memberName": "cp1-1", "run": "Run",
        "etcd": {
            "peerUrl": "https://10.0.0.1:2380", "clientUrl": "https://10.0.0.1:2379",
            "metricsPort": 2381, "clientHttpPort": 2382,
        },
    });
    write(&paths.order(), order.to_string());
    write(&paths.dir.join("relay.json"), r#"{"node": "cp1"}"#);
    write(&paths.member("cp1-1").join("member/wal/0.wal"), "log");
    write(&paths.archive().join("cp1-0/member/wal/0.wal"), "earlier log");
    write(&paths.backups().join("default/1.db"), "backup");
    for file in
        [paths.marker(), paths.state(), paths.keeper(), node.keys.join("own/api-server/client.key")]
    {
        write(&file, "");
    }
    std::os::unix::fs::symlink(node.keys.join("own/api-server"), paths.api_server_pki()).unwrap();
    let keeper = json!({"spec": {"containers": [{"name": "etcd", "image": image(&node)}]}});
    write(&node.manifest_of(StaticPod::Member), keeper.to_string());
    write(&node.manifest_of(StaticPod::Relay), "{}");

    let own = paths.api_server_pki();
    let command = [
        "kube-apiserver".to_owned(),
        "--etcd-servers=https://127.0.0.1:2384".to_owned(),
        format!("--etcd-cafile={}/ca.crt", own.display()),
        format!("--etcd-certfile={}/client.crt", own.display()),
        format!("--etcd-keyfile={}/client.key", own.display()),
    ];
    let dirs = [("own", own), ("pki", root.join("pki"))];
    let mounts = dirs.clone().map(|(name, dir)| json!({"name": name, "mountPath": dir}));
    let api_server = json!({"spec": {
        "containers": [{"name": "kube-apiserver", "command": command, "volumeMounts": mounts}],
        "volumes": dirs.map(|(name, dir)| json!({"name": name, "hostPath": {"path": dir}})),
    }});
    write(&node.api_server_manifest(), api_server.to_string());
    node
}
