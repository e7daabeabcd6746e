//! `release` for a cluster of `boot`, as far as it needs no node.

use serde_json::json;

use super::harness::Cluster;

const CLUSTER: &str = "-n etcd-system etcd kube-etcd";

/// The operator's paths are in the test's directory, so that the command finds no member.
fn pivoted_cluster() -> Cluster {
    let cluster = Cluster::up();
    let paths = "--operator-root $PWD/operator --static-pod-path $PWD/manifests";
    cluster.first_install(&format!("-n etcd-system {paths}")).ok();
    cluster.pretend_pivot("etcd-system", "kube-etcd", "etcd-ca");
    let label = "etcd.database.coreos.com/cluster=kube-etcd";
    cluster.run(&format!("kubectl label -n etcd-system etcdmembers --all {label}")).ok();
    cluster
}

fn release(cluster: &Cluster, flags: &str) -> super::harness::Run {
    cluster.run(&format!("etcd-operator release --operator-root $PWD/operator {flags}"))
}

fn set_progress(cluster: &Cluster, progress: &serde_json::Value) {
    let patch = json!({"spec": {"paused": true, "selfHosted": {"release": progress}}});
    cluster.run(&format!("kubectl patch {CLUSTER} --type=merge -p '{patch}'")).ok();
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_refused_release_changes_nothing_and_the_last_run_removes_the_operator() {
    let cluster = pivoted_cluster();
    let state = || (cluster.versions(), cluster.get("etcd-system", "etcd/kube-etcd"));
    let before = state();
    release(&cluster, "").fails(6, &["Another installer's pivot cannot be undone"]);
    release(&cluster, "--keep-operator").fails(6, &["only for an adopted etcd"]);
    let external = json!({"endpoints": ["https://127.0.0.1:2384"], "caFile": "/api-server/ca.crt"});
    cluster.create(&json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
        "data": {"ClusterConfiguration": json!({"etcd": {"external": external}}).to_string()},
    }));
    release(&cluster, "").fails(6, &["not Ready", "cp2 has no member", "--replicas=2"]);
    assert_eq!(state(), before);

    set_progress(&cluster, &json!({"done": ["cp1"]}));
    release(&cluster, "").fails(6, &["on each control-plane node in turn: cp2"]);
    let status = cluster.run("etcd-operator ctl status -n etcd-system");
    status.fails(1, &["being given back to kubeadm", "cp1"]);
    let unpause = json!({"spec": {"paused": false}});
    cluster
        .run(&format!("kubectl patch {CLUSTER} --type=merge -p '{unpause}'"))
        .fails(1, &["must stay true during a release"]);

    set_progress(&cluster, &json!({"done": ["cp1", "cp2"]}));
    let before = state();
    release(&cluster, "--check").ok();
    assert_eq!(state(), before);
    release(&cluster, "").ok();
    assert_only_the_namespace_is_left(&cluster);
}

#[test]
#[ignore = "needs etcd and Kubernetes; long"]
fn a_run_that_ends_within_the_removal_of_the_operator_is_continued() {
    let cluster = pivoted_cluster();
    set_progress(&cluster, &json!({"done": ["cp1", "cp2"]}));
    // The mirror pod stays, so the run waits after it has deleted the EtcdCluster.
    cluster.pretend_member_pod("/var/lib/etcd");
    let interrupted = cluster.run(
        "etcd-operator release --operator-root $PWD/operator &
         while [ -n \"$(kubectl get etcd -A -o name)\" ]; do kill -0 $!; done
         kill $!; wait $!",
    );
    interrupted.fails(130, &["run the command again"]);
    cluster.run("kubectl delete pod -n kube-system etcd-kube-etcd-cp1 --force").ok();
    release(&cluster, "").ok();
    assert_only_the_namespace_is_left(&cluster);
}

fn assert_only_the_namespace_is_left(cluster: &Cluster) {
    let crds = "for k in clusters members restores backups; do kubectl wait --for=delete \
        crd/etcd$k.etcd.database.coreos.com; done";
    cluster.run(crds).ok();
    assert_eq!(Vec::from_iter(cluster.versions().keys()), ["Namespace etcd-system"]);
}
