//! The size that a first `pivot` asks for, and the mistakes that it names before it installs anything.

use etcd_operator_api::growth::GROWS_FROM;
use serde_json::{Value, json};

use super::harness::{Cluster, IMAGE};

const PIVOT: &str = "etcd-operator pivot --boot-endpoint https://192.0.2.1:12379 --timeout 1";

/// A cluster of one node, as `boot` and `kubeadm init` leave it.
fn cluster_of_boot() -> Cluster {
    let of_boot = "etcd: {external: {certFile: /var/lib/etcd-operator/a/b/api-server/client.crt}}";
    let cluster = Cluster::empty();
    cluster.add_node("cp1", Some("192.0.2.1"));
    cluster.create(&json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
        "data": {"ClusterConfiguration": of_boot},
    }));
    cluster
}

fn install(cluster: &Cluster) {
    cluster.first_install("").ok();
    cluster.run("kubectl wait --for=condition=Established crd --all").ok();
}

/// Returns `spec.size`, and the annotation with which it grows.
#[track_caller]
fn size_after_pivot(cluster: &Cluster, flags: &str) -> Value {
    // No controller runs, so an accepted command times out.
    cluster.run(&format!("{PIVOT} {flags}")).fails(4, &[]);
    let found = cluster.get("kube-system", "etcd/kube-etcd");
    json!([found["spec"]["size"], found["metadata"]["annotations"][GROWS_FROM]])
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn the_size_grows_only_after_boot_and_a_repeated_pivot_undoes_no_growth_and_no_choice() {
    let cluster = cluster_of_boot();
    install(&cluster);
    assert_eq!(size_after_pivot(&cluster, ""), json!([1, "1"]));
    let grown = json!({"metadata": {"annotations": {GROWS_FROM: "2"}}, "spec": {"size": 2}});
    cluster
        .run(&format!("kubectl -n kube-system patch etcd kube-etcd --type=merge -p '{grown}'"))
        .ok();
    assert_eq!(size_after_pivot(&cluster, ""), json!([2, "2"]));
    assert_eq!(size_after_pivot(&cluster, "--size 2"), json!([2, null]));
    assert_eq!(size_after_pivot(&cluster, ""), json!([2, null]));

    let delete_request = || cluster.run("kubectl -n kube-system delete etcd kube-etcd").ok();
    delete_request();
    assert_eq!(size_after_pivot(&cluster, "--size 1"), json!([1, null]));
    delete_request();
    cluster.run("kubectl -n kube-system delete configmap kubeadm-config").ok();
    assert_eq!(size_after_pivot(&cluster, ""), json!([3, null]));
}

#[test]
#[ignore = "needs etcd and Kubernetes"]
fn missing_flags_and_the_kubeconfig_of_an_earlier_cluster_are_named_at_once() {
    let cluster = cluster_of_boot();
    let too_large = format!("{PIVOT} --size 3");
    cluster.run(&too_large).fails(6, &["add --image", "omit --size"]);
    cluster.run(&format!("{too_large} --image {IMAGE}")).fails(6, &["omit --size"]);
    assert_eq!(cluster.versions().len(), 0);

    install(&cluster);
    cluster.run(&too_large).fails(6, &["omit --size"]);
    // No controller runs, so an accepted command times out.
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
