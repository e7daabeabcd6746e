//! Who the control plane's keys may be encrypted to: the schema, `pivot`, and the real controller.

use std::process::Command;

use etcd_operator_types::names::CLUSTER_LABEL;
use serde_json::{Value, json};

use super::controller::start_controller;
use super::harness::{Api, BOOT_ENDPOINT, ROOT, cluster, self_hosted};
use crate::keeper::common::other_etcd;
use crate::wait::{timeout_flag, wait_for_text};

/// A key pair of age.
struct KeyPair {
    private: String,
    public: String,
}

impl KeyPair {
    fn generate() -> Self {
        let output = Command::new(other_etcd("age").with_file_name("age-keygen")).output().unwrap();
        let private = String::from_utf8(output.stdout).unwrap();
        let identities: etcd_operator_backup::Identities = private.parse().unwrap();
        Self { private, public: identities.recipients().remove(0) }
    }
}

fn api_with_crds() -> Api {
    let api = Api::up();
    api.ok(&["apply", "-k", &format!("{ROOT}/crds")], None);
    api.ok(
        &["wait", "--for=condition=Established", &timeout_flag("timeout"), "crd", "--all"],
        None,
    );
    api
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let mut object = cluster(name, spec);
    object["kind"] = kind.into();
    object["metadata"]["labels"] = json!({CLUSTER_LABEL: "kube-etcd"});
    object
}

#[test]
#[ignore = "needs etcd, Kubernetes and age; long"]
fn saving_the_keys_needs_a_recipient_and_a_control_plane() {
    let api = api_with_crds();
    let key = KeyPair::generate().public;
    let standalone = json!({"backupKeys": true, "backupEncryption": {"recipients": [key]}});
    let standalone = cluster("kube-etcd", standalone);
    api.assert_rejected(&["create", "-f", "-"], Some(&standalone), "has no control plane");

    let run = |command: &[&str], flags: &[&str]| {
        let mut operator = Command::new(crate::operator_path());
        operator.args(command).args(flags).arg("--kubeconfig");
        operator.arg(api.folder.path().join("admin.kubeconfig")).output().unwrap()
    };
    let assert_refused = |command: &[&str]| {
        let output = run(command, &["--backup-keys"]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("needs --recipient"));
    };
    // No controller runs, so an accepted command writes the EtcdCluster and times out.
    let pivot = ["pivot", "--timeout=1", "--boot-endpoint", BOOT_ENDPOINT];
    assert_refused(&["adopt"]);
    assert_refused(&pivot);
    api.create(&cluster("kube-etcd", self_hosted(BOOT_ENDPOINT)));
    assert_refused(&pivot);
    run(&pivot, &["--recipient", &key]);
    assert_eq!(api.field("etcd", "kube-etcd", ".spec.backupKeys"), "");
    run(&pivot, &["--backup-keys"]);
    assert_eq!(api.field("etcd", "kube-etcd", ".spec.backupKeys"), "true");
    assert_eq!(api.field("etcd", "kube-etcd", ".spec.backupEncryption.recipients[*]"), key);
}

#[test]
#[ignore = "needs etcd, Kubernetes and age; long"]
fn the_keys_are_never_requested_for_a_recipient_that_the_cluster_may_hold() {
    let api = api_with_crds();
    let inside = KeyPair::generate();
    let outside = KeyPair::generate();
    let set_identity = |text: &str| {
        let metadata = json!({"name": "etcd-backup", "namespace": "kube-system"});
        let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata});
        secret["stringData"] = json!({"identity": text});
        api.ok(&["apply", "-f", "-"], Some(&secret));
    };
    let requested = || api.field("etcdmember", "kube-etcd-cp1", ".spec.keys.recipients[*]");
    let status = || api.field("etcdbackup", "nightly", ".status.keys");

    let mut spec = self_hosted(BOOT_ENDPOINT);
    spec["backupKeys"] = true.into();
    spec["backupEncryption"] =
        json!({"recipients": [inside.public, outside.public], "identitySecret": "etcd-backup"});
    api.create(&cluster("kube-etcd", spec));
    let member = json!({"clusterName": "kube-etcd", "nodeName": "cp1", "role": "Member"});
    api.create(&object("EtcdMember", "kube-etcd-cp1", member));
    let backup = json!({"clusterName": "kube-etcd", "backupPolicy": {"schedule": "@daily"}});
    api.create(&object("EtcdBackup", "nightly", backup));
    let _controller = start_controller(&api, crate::ports::port(), "only");

    wait_for_text("the missing Secret is reported", status, |text| text.contains("etcd-backup"));
    assert_eq!(requested(), "");

    set_identity(&inside.private);
    let recipients = wait_for_text("the keys are requested", requested, |text| !text.is_empty());
    assert_eq!(recipients, outside.public);

    // The API server responds with an internal error to a read of what it cannot decrypt.
    let stored = "/registry/secrets/kube-system/etcd-backup";
    api.server.etcd.etcdctl(&["put", stored, "k8s:enc:aescbc:v1:gone:data"]);
    wait_for_text("the failure is reported", status, |text| text.contains("cannot read Secret"));
    assert_eq!(requested(), outside.public, "a failed read leaves the earlier request");
    api.server.etcd.etcdctl(&["del", stored]);
    wait_for_text("the Secret is missing", status, |text| text.contains("etcd-backup not found"));
    assert_eq!(requested(), "");
    set_identity(&inside.private);
    wait_for_text("the keys are requested again", requested, |text| text == outside.public);

    set_identity(&format!("{}{}", inside.private, outside.private));
    wait_for_text("no recipient is left", status, |text| text.contains("keys of all recipients"));
    assert_eq!(requested(), "");

    api.patch_cluster("kube-etcd", r#"{"spec": {"backupKeys": false}}"#);
    wait_for_text("the status is removed", status, str::is_empty);
}

#[test]
#[ignore = "needs etcd, Kubernetes and age; long"]
fn the_keys_are_requested_for_a_backups_own_recipients_while_the_nodes_copies_stay_plain() {
    let api = api_with_crds();
    let [drill, user, of_suspended, added, stranger] = [(); 5].map(|()| KeyPair::generate());
    for (name, pair) in [("etcd-backup", &drill), ("earlier", &of_suspended)] {
        let identity = format!("--from-literal=identity={}", pair.private);
        api.ok(&["create", "secret", "generic", name, "-n", "kube-system", &identity], None);
    }
    let mut spec = self_hosted(BOOT_ENDPOINT);
    spec["backupKeys"] = true.into();
    spec["backupKeyRecipients"] =
        json!([drill.public, user.public, of_suspended.public, added.public]);
    api.create(&cluster("kube-etcd", spec));
    let member = json!({"clusterName": "kube-etcd", "nodeName": "cp1", "role": "Member"});
    api.create(&object("EtcdMember", "kube-etcd-cp1", member));
    let yearly = json!({"clusterName": "kube-etcd", "backupPolicy": {"schedule": "@yearly"}});
    api.create(&object("EtcdBackup", "local", yearly.clone()));
    // Without its Secret, no request reaches the store.
    let mut far = yearly;
    far["storageType"] = "S3".into();
    far["s3"] = json!({"path": "b/p", "endpoint": "https://127.0.0.1", "awsSecret": "absent"});
    let recipients = json!([drill.public, user.public, of_suspended.public, stranger.public]);
    far["encryption"] = json!({"recipients": recipients, "identitySecret": "etcd-backup"});
    api.create(&object("EtcdBackup", "far", far.clone()));
    // The EtcdCluster does not name this recipient, and the Secret has no key.
    api.ok(&["create", "secret", "generic", "empty", "-n", "kube-system"], None);
    let mut unrelated = far.clone();
    unrelated["encryption"] = json!({"recipients": [stranger.public, KeyPair::generate().public], "identitySecret": "empty"});
    api.create(&object("EtcdBackup", "unrelated", unrelated));
    far["suspend"] = true.into();
    for (name, secret) in [("suspended", "earlier"), ("left-over", "deleted")] {
        far["encryption"]["identitySecret"] = secret.into();
        api.create(&object("EtcdBackup", name, far.clone()));
    }
    let _controller = start_controller(&api, crate::ports::port(), "only");

    let of_member = |path: &str| api.field("etcdmember", "kube-etcd-cp1", path);
    let requested = || of_member(".spec.keys.recipients[*]");
    let recipients = wait_for_text("the keys are requested", requested, |text| !text.is_empty());
    assert_eq!(recipients, user.public);
    assert_eq!([of_member(".spec.recipients"), of_member(".spec.keys.backups")], ["", ""]);

    let status = || api.field("etcdbackup", "unrelated", ".status.keys.message");
    wait_for_text("the way out is named", status, |text| text.contains("spec.backupKeyRecipients"));

    // The Secret still has the drill's key when no object names that Secret any more.
    let encryption = json!({"identitySecret": null, "recipients": [drill.public, added.public]});
    let patch = json!({"spec": {"encryption": encryption}}).to_string();
    api.ok(
        &["patch", "etcdbackup", "far", "-n", "kube-system", "--type=merge", "-p", &patch],
        None,
    );
    let recipients = wait_for_text("a new request", requested, |text| text.contains(&added.public));
    assert_eq!(recipients, added.public);

    let assert_rejected = |spec: &Value, message| {
        let backup = object("EtcdBackup", "invalid", spec.clone());
        api.assert_rejected(&["create", "-f", "-"], Some(&backup), message);
    };
    far["unencrypted"] = true.into();
    assert_rejected(&far, "not allowed together with spec.encryption");
    far["unencrypted"] = false.into();
    far["encryption"]["recipients"] = json!([drill.public]);
    assert_rejected(&far, "add a second recipient");
}
