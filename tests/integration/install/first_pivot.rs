//! The mistakes of a first `pivot`, which are named before anything is installed.

use serde_json::json;

use super::harness::{Cluster, IMAGE};

const PIVOT: &str = "etcd-operator pivot --boot-endpoint https://192.0.2.1:12379 --timeout 1";

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn missing_flags_and_the_kubeconfig_of_an_earlier_cluster_are_named_at_once() {
    let cluster = Cluster::empty();
    cluster.add_node("cp1", Some("192.0.2.1"));
    let of_boot = "etcd: {external: {certFile: /var/lib/etcd-operator/a/b/api-server/client.crt}}";
    cluster.create(&json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
        "data": {"ClusterConfiguration": of_boot},
    }));
    cluster.run(PIVOT).fails(6, &["add --image", "pass --size 1"]);
    cluster.run(&format!("{PIVOT} --image {IMAGE}")).fails(6, &["pass --size 1"]);
    assert_eq!(cluster.versions().len(), 0);

    cluster.first_install("").ok();
    cluster.run("kubectl wait --for=condition=Established crd --all").ok();
    cluster.run(PIVOT).fails(6, &["pass --size 1"]);
    // No controller runs, so an accepted command times out.
    cluster.run(&format!("{PIVOT} --size 1")).fails(4, &[]);
    cluster.run(PIVOT).fails(4, &[]);

    let with_other_ca = r#"
        mkdir .kube
        kubectl config view --flatten > .kube/config
        export KUBECONFIG=.kube/config
        kubectl config set-cluster "$(kubectl config get-clusters | tail -1)" \
            --certificate-authority=ca.crt --embed-certs"#;
    cluster.run(with_other_ca).ok();
    for command in
        [PIVOT, "etcd-operator install", "etcd-operator adopt", "etcd-operator ctl status"]
    {
        let run = cluster.run(&format!("unset KUBECONFIG; HOME=$PWD {command}"));
        run.fails(1, &["/.kube/config, unless", "export KUBECONFIG=/etc/kubernetes/admin.conf"]);
    }
}
