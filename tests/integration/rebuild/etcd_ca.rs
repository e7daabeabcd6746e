//! Which CA the etcd of a rebuilt pivoted cluster gets. The old machine's `pki/etcd` has another CA
//! than the data, as after a replacement.

use std::fs;

use etcd_operator_api::cluster::NEW_CA;
use etcd_operator_backup::datastore::current_values;
use etcd_operator_node::ca_keys::{self, CaKeys};
use etcd_operator_pki::key_id;

use super::harness::Machines;

const PKI: &str = "etc/kubernetes/pki/etcd";
const CLIENT_PKI: &str = "var/lib/etcd-operator/kube-system/kube-etcd/api-server";
const REBUILD: &str = "rebuild --identity $IDENTITY --boot-peer-url https://$NEW:12380 --yes";
const MAKE_PIVOTED: &str = r#"kubectl delete -n kube-system etcd kube-etcd &&
    echo '{"apiVersion": "etcd.database.coreos.com/v1beta2", "kind": "EtcdCluster",
    "metadata": {"name": "kube-etcd"},
    "spec": {"size": 1, "selfHosted": {"bootMemberClientEndpoint": "https://192.0.2.1:12379"}}}' |
    kubectl create -n kube-system -f -"#;
const STORE_OTHER_CA: &str =
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -subj /CN=etcd-ca -keyout data.key -out data.crt &&
    kubectl create -n kube-system secret tls etcd-ca --cert data.crt --key data.key";

const SECRET: &str = "/registry/secrets/kube-system/etcd-ca";
const CLUSTER: &str = "/registry/etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd";
const KEEPS_CA: &str = "etcd will trust the CA of the backup's time";

/// In a backup from release 0.7.0, the Secret has the key.
#[test]
#[ignore = "needs etcd, kubeadm, openssl, ip and root; long"]
fn boot_etcd_gets_the_ca_whose_key_is_in_the_data_and_the_plan_says_so() {
    let mut machines = pivoted();
    let secret = stored_secret(&mut machines);
    machines.ok("back_up && power_off");
    save_keys_as_after_boot(&mut machines);

    machines.ok(&format!("install -D old/{PKI}/ca.crt new/{PKI}/ca.crt"));
    machines.refuses(REBUILD, &["move them away", "pki/etcd/ca.crt"]);
    machines.ok(&format!("rm new/{PKI}/ca.crt"));

    let said = [
        "pki/etcd/ca.crt has another CA for etcd",
        "api-server/ca.crt has another CA for etcd",
        KEEPS_CA,
    ];
    machines.expect(REBUILD, 0, &said);
    assert_boots_with(&mut machines, "data.crt");
    assert_eq!(rebuilt(&machines, SECRET), Some(secret));
}

#[test]
#[ignore = "needs etcd, kubeadm, openssl, ip and root; long"]
fn a_secret_without_a_key_needs_the_saved_one_or_etcd_gets_a_new_ca() {
    let mut machines = pivoted();
    // The saved keys have the key of the second CA, which must never sign.
    machines.ok(&format!(
        r#"cat data.crt old/{PKI}/ca.crt > bundle.crt && kubectl patch -n kube-system secret etcd-ca \
        -p "{{\"data\": {{\"tls.crt\": \"$(base64 -w0 bundle.crt)\", \"tls.key\": \"\"}}}}""#
    ));
    let secret = stored_secret(&mut machines);
    let settled = format!("{REBUILD} --to {}", machines.ok("back_up"));
    machines.ok(&format!("kubectl annotate -n kube-system etcd kube-etcd {NEW_CA}=one"));
    machines.ok("back_up && power_off");
    save_keys_as_after_boot(&mut machines);
    let assert_has_new_ca = |machines: &mut Machines| {
        machines.ok(&format!("cp new/{PKI}/ca.crt made.crt"));
        machines.expect("openssl verify -CAfile bundle.crt made.crt", 2, &[]);
        assert_boots_with(machines, "made.crt");
        assert_eq!(rebuilt(machines, SECRET), None, "`pivot` would refuse another CA's Secret");
    };

    machines.expect(&settled, 0, &["etcd gets a new CA, because the backup lacks the key"]);
    assert_has_new_ca(&mut machines);
    // A run that was killed before its data was in place has left the same files.
    machines.ok(&format!("rm -r new/var/lib/* && {settled} && cmp made.crt new/{PKI}/ca.crt"));

    let key = fs::read(machines.path("data.key")).unwrap();
    let on_node = CaKeys::new(machines.path(&format!("old{}", ca_keys::DIR)));
    on_node.store(&key_id(&key).unwrap(), &key).unwrap();
    machines.ok("rm -r backup/keys new && mkdir -p new/var/lib");
    machines.save_keys();
    machines.expect(&settled, 0, &[KEEPS_CA]);
    let modes = format!("stat -c %a new{} new{}/*", ca_keys::ROOT, ca_keys::DIR);
    assert_eq!(machines.ok(&modes), "700\n644", "only root and the controller can read the key");
    assert_boots_with(&mut machines, "bundle.crt");
    assert_eq!(rebuilt(&machines, SECRET), Some(secret));

    machines.ok("rm -r new && mkdir -p new/var/lib");
    // The administrator's copy of the CA that was to be replaced is not the new one.
    machines.ok(&format!("install -D data.crt new/{PKI}/ca.crt && cp data.key new/{PKI}/ca.key"));
    machines.refuses(REBUILD, &["move them away", "pki/etcd/ca.key"]);
    machines.ok(&format!("rm new/{PKI}/*"));
    machines.expect(REBUILD, 0, &["etcd gets a new CA, because its CA was being replaced"]);
    assert_has_new_ca(&mut machines);
    assert!(!String::from_utf8(rebuilt(&machines, CLUSTER).unwrap()).unwrap().contains("\"one\""));
}

fn pivoted() -> Machines {
    let mut machines = Machines::up();
    machines.ok(MAKE_PIVOTED);
    machines.ok(STORE_OTHER_CA);
    machines
}

/// After `boot`, the API server's files for etcd are in the operator's directory.
fn save_keys_as_after_boot(machines: &mut Machines) {
    machines.ok(&format!(
        r"install -D old/{PKI}/ca.crt old/{CLIENT_PKI}/ca.crt &&
        sed -i -e 's,etcd-cafile=.*,etcd-cafile=/{CLIENT_PKI}/ca.crt,' \
            -e 's#^  volumes:$#&\n  - {{name: client, hostPath: {{path: /{CLIENT_PKI}}}}}#' \
            -e 's#^    volumeMounts:$#&\n    - {{name: client, mountPath: /{CLIENT_PKI}}}#' \
            old/etc/kubernetes/manifests/kube-apiserver.yaml"
    ));
    machines.save_keys();
}

/// Runs `boot`, and lets kubeadm issue its certificates beside those files.
fn assert_boots_with(machines: &mut Machines, bundle: &str) {
    machines.ok("$OPERATOR boot --host-root new --apiserver-advertise-address $NEW");
    machines.ok(&format!(
        "kubeadm init phase certs all --rootfs new --config {}",
        etcd_operator_node::boot::KUBEADM_CONFIG
    ));
    machines.ok(&format!("cmp {bundle} new/{PKI}/ca.crt && cmp {bundle} new/{CLIENT_PKI}/ca.crt"));
    let leaves = format!("new/{CLIENT_PKI}/client.crt new/{PKI}/boot-etcd.crt");
    machines.ok(&format!("openssl verify -CAfile <(openssl x509 -in {bundle}) {leaves}"));
}

/// The Secret as the old machine's etcd has it, encrypted at rest.
fn stored_secret(machines: &mut Machines) -> Vec<u8> {
    machines.ok(&format!("etcdctl get {SECRET} --print-value-only | head -c -1 > secret"));
    fs::read(machines.path("secret")).unwrap()
}

/// A value in boot etcd's data.
fn rebuilt(machines: &Machines, key: &str) -> Option<Vec<u8>> {
    let database = machines.path("new/var/lib/etcd-boot/member/snap/db");
    current_values(&database, |found| found == key).unwrap().remove(key)
}
