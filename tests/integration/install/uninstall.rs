//! `uninstall` orphans nothing and deletes no data.

use serde_json::json;

use super::harness::Cluster;

#[test]
#[ignore = "needs etcd and Kubernetes; soak"]
fn uninstall_refuses_while_there_are_clusters_and_keeps_the_users_data() {
    let cluster = Cluster::up();
    let uninstall = || cluster.run("etcd-operator uninstall");
    assert!(uninstall().ok().contains("not installed"));
    cluster.first_install("-n etcd-system --standalone").ok();
    cluster.pretend_pivot("etcd-system", "kube-etcd", "etcd-ca");
    let api = "etcd.database.coreos.com/v1beta2";
    cluster.create(&json!({
        "apiVersion": api,
        "kind": "EtcdCluster",
        "metadata": {"name": "orders", "namespace": "default"},
        "spec": {},
    }));
    cluster.create(&json!({
        "apiVersion": api,
        "kind": "EtcdBackup",
        "metadata": {"name": "nightly", "namespace": "etcd-system"},
        "spec": {"clusterName": "kube-etcd"},
    }));
    cluster.run("kubectl -n etcd-system create configmap kube-etcd-endpoints").ok();
    let installed = cluster.versions();

    uninstall().fails(
        3,
        &["etcd-system/kube-etcd is this cluster's datastore", "default/orders would be orphaned"],
    );
    cluster
        .run("etcd-operator uninstall -n kube-system")
        .fails(3, &["installed in namespace etcd-system"]);
    let delete = "kubectl -n etcd-system annotate etcd kube-etcd \
        etcd.database.coreos.com/allow-deletion=kube-etcd; kubectl delete etcd --all -A";
    cluster.run(delete).ok();
    uninstall().fails(3, &["without an EtcdCluster (EtcdMember member-cp1)"]);
    cluster.run("kubectl delete etcdmembers --all -A").ok();
    assert!(
        cluster
            .run("etcd-operator uninstall --dry-run")
            .ok()
            .contains("Would delete DaemonSet etcd-system/etcd-operator-agent")
    );
    assert_eq!(cluster.versions(), installed);

    uninstall().ok();
    cluster
        .run(
            "for k in clusters members restores; do kubectl wait --for=delete \
             crd/etcd$k.etcd.database.coreos.com; done",
        )
        .ok();
    let kept = [
        "CustomResourceDefinition etcdbackups.etcd.database.coreos.com",
        "Namespace etcd-system",
        "Secret etcd-ca",
    ];
    assert_eq!(cluster.versions().keys().collect::<Vec<_>>(), kept);
    assert_eq!(
        cluster.get("etcd-system", "etcdbackup/nightly")["spec"]["clusterName"],
        "kube-etcd"
    );
}
