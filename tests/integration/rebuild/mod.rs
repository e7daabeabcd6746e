//! `etcd-operator rebuild` with the real kubeadm, etcd and API server, up to the step that needs a
//! kubelet. `tests/e2e/rebuild` has the rest.

mod etcd_ca;
mod growth;
mod harness;
mod other_machines;
mod rehearsal;

use etcd_operator_test_etcd::tool;
use harness::Machines;
use serde_json::{Value, json};

const NAMES: &str = ".items[*].metadata.name";
const WAITS_FOR_API: &str = "waiting for this node's API server";
const CREATE_FAILING_BACKUP: &str = r#"echo '{"apiVersion": "etcd.database.coreos.com/v1beta2",
    "kind": "EtcdBackup", "metadata": {"name": "failing"},
    "spec": {"clusterName": "kube-etcd", "continuous": {}}}' | kubectl create -n kube-system -f - &&
    kubectl patch -n kube-system etcdbackup failing --subresource status --type merge \
        -p '{"status": {"etcdRevision": 5, "failures": 7, "notBefore": "2027-01-03T03:00:00Z"}}'"#;

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn each_refusal_names_the_way_out_and_changes_nothing() {
    let mut machines = Machines::up();
    machines.refuses("rebuild_node --yes", &["SOURCE has no backup"]);
    let older = machines.ok("upload_config 's/: v1.*/: v1.29.0/' > /dev/null && back_up");
    machines.ok("upload_config '' && back_up");
    machines.refuses("rebuild_node --yes", &["has no keys", "--keys-from"]);
    machines.save_keys();
    let alive = ["peer port at https://192.0.2.1:2380", "API server at https://192.0.2.9:6443"];
    machines.refuses("rebuild_node --yes", &alive);
    machines.changes_nothing("rebuild_node --dry-run", 0, &["Plan:", alive[0], alive[1]]);
    let orphan = "etcdctl put /registry/secrets/default/orphan k8s:enc:aescbc:v1:gone:data";
    let with_orphan = machines.ok(&format!("{orphan} > /dev/null && back_up"));
    let intact = machines.ok("etcdctl del /registry/secrets/default/orphan > /dev/null && back_up");
    machines.ok("etcdctl put last write && back_up && power_off");

    let dry_run = format!("rebuild_node --dry-run --to {with_orphan}");
    machines.refuses(&dry_run, &["do not fit", "--accept-key-mismatch"]);
    machines.changes_nothing(&format!("{dry_run} --accept-key-mismatch"), 0, &["gone"]);
    machines.refuses("rebuild --config node.yaml --yes", &["encrypted"]);
    machines.refuses("rebuild_node", &["Plan:", "not confirmed"]);
    machines.refuses(&format!("rebuild_node --yes --to {older}"), &["the kubelet of 1.29"]);
    machines.refuses("rebuild_node --yes --node-name worker", &["name of a worker"]);
    let elsewhere = "rebuild_node --yes --apiserver-advertise-address 192.0.2.77";
    machines.refuses(elsewhere, &["does not have the address"]);
    for file in [
        "etc/kubernetes/manifests/kube-apiserver.yaml",
        "etc/kubernetes/kubelet.conf",
        "etc/kubernetes/pki/ca.key",
        "var/lib/etcd/member",
    ] {
        machines.ok(&format!("install -D node.yaml new/{file}"));
        machines.refuses("rebuild_node --yes", &[file]);
        machines.ok(&format!("rm new/{file}"));
    }

    let with_copy = "rebuild_node --yes --keys-from copy";
    machines.ok("mkdir copy && cp -r old/etc copy && rm copy/etc/kubernetes/pki/ca.key");
    machines.refuses(with_copy, &["external CA", "admin.conf"]);
    machines.ok("cp old/etc/kubernetes/pki/ca.key copy/etc/kubernetes/pki");
    machines.ok("sed -i s/name:.one/'name: two'/ copy/etc/kubernetes/encryption/config.yaml");
    machines.refuses(with_copy, &["do not fit"]);

    machines.ok("truncate -s 1000 $(ls backup/*.db.* | tail -1)");
    machines.refuses("rebuild_node --yes", &["--may-lose-writes"]);
    machines.changes_nothing("rebuild_node --dry-run", 3, &["In doubt:", "add --may-lose-writes"]);
    let written = format!("Write revision {intact} ");
    machines.expect("rebuild_node --yes --may-lose-writes", 4, &[&written, WAITS_FOR_API]);
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn a_backup_that_grows_during_the_checks_is_refused() {
    let mut machines = Machines::up();
    machines.ok("back_up && mv backup earlier && mkdir backup");
    let newest = machines.ok("etcdctl put last write > /dev/null && back_up");
    machines.ok("mv backup later && mv earlier backup");
    machines.save_keys();
    machines.ok("power_off; fingerprint new > blank");

    let during_a_copy = "rebuild_and_meanwhile cp -r later/. backup";
    machines.expect(during_a_copy, 6, &["the backup has grown", "switch the old machines off"]);
    machines.ok("fingerprint new | diff blank -");
    // The second copy adds nothing.
    machines.expect(during_a_copy, 4, &[&format!("Write revision {newest} "), WAITS_FOR_API]);
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root"]
fn the_new_api_serves_the_data_without_the_lost_machines_and_a_second_run_keeps_its_writes() {
    let mut machines = Machines::up();
    let uid = machines.get("etcd/kube-etcd", ".metadata.uid");
    machines.ok(CREATE_FAILING_BACKUP);
    let revision = machines.ok("back_up");
    machines.save_keys();
    machines.ok("power_off; fingerprint backup > read");

    let dry_run = "rebuild_node --dry-run -o json 2> /dev/null";
    let plan = machines.changes_nothing(dry_run, 0, &["kube-vip", "--encryption-provider-config"]);
    let plan: Value = serde_json::from_str(&plan).unwrap();
    assert_eq!(plan["outcome"], "DryRun");
    crate::golden::facts::assert_output_compatible("rebuild", &plan);
    assert_eq!(plan["removedNodes"], json!(["cp1"]));

    // A run was killed while it wrote the data.
    machines.ok("mkdir -p new/var/lib/etcd/.rebuild-member/snap");
    machines.expect("rebuild_node --yes", 4, &[WAITS_FOR_API]);
    machines.ok("grep 'maxPods: 77' new/var/lib/kubelet/config.yaml");
    machines.ok("grep quota-backend-bytes=4294967296 new/etc/kubernetes/manifests/etcd.yaml");
    machines.ok("grep 'mountPath: /etc/kubernetes/encryption' new/etc/kubernetes/manifests/*");
    machines.ok("power_on new");
    assert_eq!(machines.get("secret/password", ".data.value"), "c3dvcmRmaXNo");
    assert_eq!(machines.get("nodes", NAMES), "worker");
    assert_eq!(machines.get("pods", NAMES), "shop");
    assert_eq!(
        machines.get("leases -l '!k8s.io/component,!apiserver.kubernetes.io/identity'", NAMES),
        "of-shop"
    );
    assert_eq!(machines.ok("etcdctl get /registry/masterleases/$OLD"), "");
    let seen_by_a_worker = format!("etcdctl get key --rev $(({revision} + 100000))");
    machines.expect(&seen_by_a_worker, 1, &["compacted"]);

    machines.ok(
        "echo '{\"apiVersion\": \"v1\", \"kind\": \"Node\", \"metadata\": {\"name\": \"cp4\", \
                 \"labels\": {\"kubernetes.io/hostname\": \"cp4\"}}}' | kubectl create -f -",
    );
    machines.expect("rebuild_node --yes --to 5", 6, &["with another --to"]);
    // The controller manager would evict the pods of a worker that cannot reach the API.
    let has_controller_manager =
        "test -e new/etc/kubernetes/manifests/kube-controller-manager.yaml";
    machines.ok("ip address delete $ENDPOINT/32 dev lo");
    machines.expect("rebuild_node", 4, &["waiting for the endpoint https://192.0.2.9:6443"]);
    machines.expect(has_controller_manager, 1, &[]);
    machines.ok("ip address add $ENDPOINT/32 dev lo");
    machines.expect("rebuild_node --image copy:old", 4, &["the operator does not run"]);
    machines.ok(has_controller_manager);
    machines.ok("grep bind-address=$NEW new/etc/kubernetes/manifests/kube-scheduler.yaml");

    assert_eq!(machines.get("nodes -l node-role.kubernetes.io/control-plane", NAMES), "cp4");
    assert!(!machines.get("node/cp4", ".spec.taints").contains("control-plane"));
    assert_eq!(machines.get("deployments,daemonsets", "..image"), "copy:old copy:old");
    assert_eq!(machines.get("etcd/kube-etcd", ".metadata.uid"), uid);
    assert_eq!(machines.get("etcd/kube-etcd", ".status.lineage"), "4");
    assert_eq!(machines.get("etcd/kube-etcd", ".status.clusterID"), "");
    let backup_status = machines.get("etcdbackup/failing", ".status");
    assert!(backup_status.contains("etcdRevision"), "{backup_status}");
    assert!(!backup_status.contains("failures") && !backup_status.contains("notBefore"));
    let servers = machines.get("configmap/etcd-operator", ".data.*");
    assert_eq!(servers, "https://192.0.2.9:6443,https://192.0.2.4:6443");
    assert_eq!(
        machines.get("configmap/kubeadm-config", ".data.*"),
        machines.ok("cat cluster.yaml")
    );
    machines.ok("fingerprint backup | diff read -");
}

/// The files are as an editor on Windows saves them, and kubeadm's preflight checks run.
fn rebuild_with_warnings(mut machines: Machines) {
    machines.ok("back_up");
    machines
        .ok("sed -i '1s/^/\\xef\\xbb\\xbf/; s/$/\\r/' old/etc/kubernetes/encryption/config.yaml");
    machines.save_keys();
    machines.ok("power_off");

    machines.ok("sed '/skipPhases/d; s/{name:/{ignorePreflightErrors: [all], name:/' node.yaml > checked.yaml");
    let checked = "rebuild --identity \"$IDENTITY\" --config checked.yaml --dry-run";
    machines.changes_nothing(checked, 0, &["Note: kubeadm: [WARNING "]);

    machines.ok("sed -i '1s/^/\\xef\\xbb\\xbf/; s/$/\\r/' node.yaml");
    machines.expect("rebuild_node --yes", 4, &["--encryption-provider-config", WAITS_FOR_API]);
    machines.ok("power_on new");
    assert_eq!(machines.get("secret/password", ".data.value"), "c3dvcmRmaXNo");
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn kubeadms_warnings_are_in_the_plan_and_files_from_windows_are_read() {
    rebuild_with_warnings(Machines::up());
}

#[test]
#[ignore = "needs etcd 3.5, Kubernetes 1.30, ip and root; soak"]
fn the_oldest_kubeadm_rebuilds() {
    rebuild_with_warnings(Machines::with_tools(
        &tool(&["kubernetes", "1.30"]),
        &tool(&["etcd-3.5"]),
    ));
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn an_earlier_moment_returns_with_copied_keys_under_the_old_name_at_a_new_endpoint() {
    let mut machines = Machines::up();
    let moment = machines.ok("upload_config /controlPlaneEndpoint/d > /dev/null && back_up");
    machines.ok("kubectl delete -n kube-system secret/password && back_up && power_off");
    machines.ok("mkdir -p copy/etc/kubernetes");
    machines.ok("cp -r old/etc/kubernetes/{pki,encryption} copy/etc/kubernetes");

    let rebuild = format!("rebuild_node --yes --keys-from copy --node-name cp1 --to {moment}");
    machines.refuses(&rebuild, &["no controlPlaneEndpoint", "https://192.0.2.1:6443"]);
    machines.changes_nothing(
        &format!("{rebuild} --dry-run --apiserver-advertise-address $OLD"),
        0,
        &[],
    );
    let rebuild = format!("{rebuild} --control-plane-endpoint $ENDPOINT:6443");
    machines.expect(&rebuild, 4, &["kubelet.conf on each worker", WAITS_FOR_API]);
    machines.ok("power_on new");
    machines.expect(&rebuild, 4, &["waiting for the kubelet to register"]);
    assert_eq!(machines.get("secret/password", ".data.value"), "c3dvcmRmaXNo");
    let config = machines.get("configmap/kubeadm-config", ".data.*");
    assert!(config.ends_with(r#"controlPlaneEndpoint: "192.0.2.9:6443""#));
}

#[test]
#[ignore = "needs etcd, kubeadm, ip and root; long"]
fn the_plan_names_what_workloads_and_the_network_need_on_another_machine() {
    let mut machines = Machines::up();
    machines.ok("kubectl label node cp1 ingress=true kubernetes.io/hostname=cp1");
    machines.ok("kubectl create configmap network --from-literal host=$ENDPOINT");
    machines.ok("kubectl create configmap other --from-literal host=${ENDPOINT}9");
    machines.ok("kubectl set env -n kube-system daemonsets --all API=https://$ENDPOINT:6443");
    let untainted = machines.ok("back_up");
    machines.ok("kubectl taint node cp1 node-role.kubernetes.io/control-plane:NoSchedule");
    machines.ok("mkdir single && etcdctl snapshot save single/etcd.db && back_up");
    machines.save_keys();
    machines.ok("power_off");

    machines.refuses("$OPERATOR rebuild single --root new", &["name the file itself"]);
    machines.refuses("$OPERATOR rebuild single/etcd.db --root new", &["--keys-from"]);
    let moved = "rebuild_node --dry-run -o json --control-plane-endpoint $NEW:6443";
    let phrases = [
        "without a taint",
        "label node cp4 ingress=true node.kubernetes.io/exclude-from-external-load-balancers-",
        ": configmaps/default/network, daemonsets/kube-system/etcd-operator-agent.",
        "node-ip to 192.0.2.4",
    ];
    machines.expect(&format!("{moved} --to {untainted}"), 0, &phrases);

    // The default route is on another network than the old node's address, which this machine has.
    machines.ok("ip link add nat up type veth peer name gateway && ip link set gateway up");
    machines.ok("ip address add 198.51.100.2/24 dev nat && ip route add default via 198.51.100.1");
    machines.ok("sed -i /localAPIEndpoint/d node.yaml");
    let advice = "add --apiserver-advertise-address 192.0.2.1";
    let plan = machines.expect("rebuild_node --dry-run", 0, &[advice]);
    assert!(!plan.contains("without a taint") && !plan.contains("These objects"));
}
