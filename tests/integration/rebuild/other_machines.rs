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
fn the_new_control_plane_admits_no_more_than_the_old_one_and_each_lost_edit_is_named() {
    let mut machines = Machines::up();
    machines.ok(r#"cd old/etc/kubernetes/manifests &&
        sed -i 's/httpGet:/tcpSocket:/; /^        path: .\(live\|ready\)z/d; /scheme:/d' kube-apiserver.yaml &&
        sed -i "s/^    - kube-apiserver$/&\n    - --anonymous-auth=false\n    - --bind-address=$OLD/" kube-apiserver.yaml &&
        sed -i '/--allow-privileged/d' kube-apiserver.yaml &&
        sed -i 's/^spec:$/&\n  hostAliases: [{ip: 192.0.2.7, hostnames: [login.example]}]/' kube-apiserver.yaml &&
        sed -i 's/^    name: kube-apiserver$/&\n    securityContext: {runAsUser: 7, runAsGroup: 7, runAsNonRoot: true, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, appArmorProfile: {type: RuntimeDefault}}/' kube-apiserver.yaml &&
        sed -i 's,^    - etcd$,&\n    - --client-crl-file=/etc/revoked.crl,' etcd.yaml &&
        sed -i 's,metrics-urls=http://127.0.0.1,metrics-urls=http://0.0.0.0,' etcd.yaml && cd -"#);
    machines.ok("kubectl delete -n kube-system --force pod/etcd-cp1 pod/kube-apiserver-cp1");
    machines.ok("create_mirror_pod etcd && create_mirror_pod kube-apiserver && back_up");
    machines.save_keys();
    machines.ok("power_off");

    let confined = "the old kube-apiserver ran with allowPrivilegeEscalation: false, appArmorProfile \
        RuntimeDefault, capabilities.drop ALL, readOnlyRootFilesystem, runAsGroup, runAsNonRoot, \
        runAsUser, and the new one would not";
    machines.refuses(
        "rebuild_node --yes",
        &["--client-crl-file", confined, "--accept-lost-restrictions"],
    );
    let lost = "the old kube-apiserver had hostAliases for login.example, which";
    let rebuild = "rebuild_node --yes --accept-lost-restrictions";
    let plan = machines.expect(rebuild, 4, &[lost, "TCP probes", WAITS_FOR_API]);
    assert!(!plan.contains("the old etcd had"));
    machines.ok("grep metrics-urls=http://0.0.0.0:2381 new/etc/kubernetes/manifests/etcd.yaml");

    machines.ok("power_on new");
    let anonymous = "curl --noproxy '*' -sk -o /dev/null -w '%{http_code}'";
    assert_eq!(machines.ok(&format!("{anonymous} https://$NEW:6443/livez")), "401");
    let on_other_address = format!("{anonymous} https://$OLD:6443/livez");
    machines.expect(&on_other_address, 7, &[]);
    machines.expect(
        "kubectl --server https://$NEW:6443 run root -n kube-system --image shell --privileged",
        1,
        &["disallowed"],
    );
    let manifest = "--server https://$NEW:6443 --dry-run=server -f new/etc/kubernetes/manifests/kube-apiserver.yaml";
    let mut probes = |kind: &str| {
        machines.ok(&format!("kubectl create {manifest} -o 'jsonpath={{..{kind}.host}}'"))
    };
    assert_eq!(probes("tcpSocket"), "192.0.2.4 192.0.2.4 192.0.2.4");
    assert_eq!(probes("httpGet"), "");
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
