//! The new machine, or the backup, is not what the old machine was or made.

use super::harness::Machines;
use super::{NAMES, WAITS_FOR_API};

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn etcdctls_file_and_a_copy_of_the_keys_bring_back_a_cluster_that_never_had_the_operator() {
    let mut machines = Machines::up();
    machines.ok("kubectl delete -n kube-system etcd,deployments,daemonsets --all");
    machines.ok("etcdctl snapshot save etcd.db && power_off && mkdir -p copy/etc/kubernetes");
    machines.ok("cp -r old/etc/kubernetes/{pki,encryption} copy/etc/kubernetes");

    let rebuild = "$OPERATOR rebuild etcd.db --root new --timeout 0 --config node.yaml --keys-from copy --yes";
    machines.changes_nothing(&format!("{rebuild} --to 5"), 2, &["single file"]);
    let plan = machines.expect(rebuild, 4, &[WAITS_FOR_API]);
    assert!(!plan.contains("Start the operator"));
    machines.ok("power_on new");
    machines.expect(rebuild, 4, &["waiting for the kubelet to register"]);
    assert_eq!(machines.get("secret/password", ".data.value"), "c3dvcmRmaXNo");
    assert_eq!(machines.get("nodes", NAMES), "worker");
    // A later patch of kubeadm issues this user's certificate without a group.
    machines
        .ok("kubectl auth can-i get nodes --subresource proxy --as kube-apiserver-kubelet-client");
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn the_plan_names_each_edit_that_is_lost_and_no_half_of_one_is_kept() {
    let mut machines = Machines::up();
    machines.ok(r#"cd old/etc/kubernetes/manifests &&
        sed -i 's/httpGet:/tcpSocket:/; /^        path: .\(live\|ready\)z/d; /scheme:/d' kube-apiserver.yaml &&
        sed -i 's/^    - kube-apiserver$/&\n    - --anonymous-auth=false/' kube-apiserver.yaml &&
        sed -i 's/^spec:$/&\n  hostAliases: [{ip: 192.0.2.7, hostnames: [login.example]}]/' kube-apiserver.yaml &&
        sed -i 's,metrics-urls=http://127.0.0.1,metrics-urls=http://0.0.0.0,' etcd.yaml && cd -"#);
    machines.ok("kubectl delete -n kube-system --force pod/etcd-cp1 pod/kube-apiserver-cp1");
    machines.ok("create_mirror_pod etcd && create_mirror_pod kube-apiserver && back_up");
    machines.save_keys();
    machines.ok("power_off");

    let lost =
        "the old kube-apiserver had hostAliases for login.example, probes other than HTTP, which";
    let plan = machines.expect(
        "rebuild_node --yes",
        4,
        &[lost, "accepts anonymous requests now", WAITS_FOR_API],
    );
    assert!(!plan.contains("the old etcd had"));
    machines.expect("grep anonymous-auth=false new/etc/kubernetes/manifests/*", 1, &[]);
    machines.ok("grep metrics-urls=http://0.0.0.0:2381 new/etc/kubernetes/manifests/etcd.yaml");
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn a_file_that_is_too_large_for_the_backup_is_named_and_can_come_from_a_copy() {
    let mut machines = Machines::up();
    machines.ok("seq -f '# %g' 99999 >> old/etc/kubernetes/encryption/config.yaml && back_up");
    machines.save_keys();
    machines.ok("power_off");
    machines
        .refuses("rebuild_node --yes", &["config.yaml is too large to be saved", "--keys-from"]);
    machines.changes_nothing("rebuild_node --dry-run --keys-from old", 0, &["Plan:"]);
}
