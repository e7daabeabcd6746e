//! What the command writes, what a second run keeps, and when the wait ends.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use etcd_operator_backup::Identities;
use etcd_operator_bed::stores::{ID, SECRET};
use etcd_operator_types::names::CLUSTER_LABEL;
use serde_json::{Value, json};

use super::{IN_PROGRESS, Site, URL, backup, cluster, expect, new_recipient, public_key};
use crate::wait::wait_for_text;

/// No report of this time grows too old, however long the test takes.
const FUTURE: &str = "2100-01-01T00:00:00Z";
const PAST: &str = "2026-01-01T00:00:00Z";

#[test]
#[ignore = "needs etcd, Kubernetes and an object store; long"]
fn a_second_run_keeps_every_key_and_waits_for_a_drill_of_its_own_keys() {
    let site = Site::up();
    let before = site.state();
    let arguments = [URL, "--key-file", "my.key"];
    expect(site.command(&arguments).arg("--dry-run"), 0, "Would write EtcdBackup offsite");
    assert_eq!(site.state(), before);

    site.set_up(&arguments);
    let key_file = fs::read_to_string(site.file("my.key")).unwrap();
    assert_eq!(fs::metadata(site.file("my.key")).unwrap().permissions().mode() & 0o777, 0o600);
    let own = public_key(&key_file);
    let drill = public_key(&site.entry("identity"));
    assert_eq!(site.recipients(), [own.as_str(), &drill]);
    assert!(site.entry("credentials").contains(SECRET) && site.entry("ca.crt") == site.store.ca);
    let spec = site.get("etcd", "kube-etcd")["spec"].take();
    assert!(spec["backupKeys"] == true && spec["backupEncryption"].is_null(), "{spec}");
    assert_eq!(spec["backupKeyRecipients"], json!([own]));
    assert!(!site.stored("access-test").exists());

    // The same file, as an editor on Windows saves it.
    let key_file = format!("\u{feff}{}", key_file.trim_end().replace('\n', "\r\n"));
    fs::write(site.file("my.key"), &key_file).unwrap();
    let first = site.state();
    site.set_up(&arguments);
    site.set_up(&[]);
    let mut anonymous = site.command(&[URL, "--timeout=0"]);
    anonymous.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    expect(anonymous.env_remove("AWS_CA_BUNDLE"), IN_PROGRESS, "Checking s3://");
    assert_eq!(site.state(), first);
    assert_eq!(fs::read_to_string(site.file("my.key")).unwrap(), key_file);

    only_a_passed_drill_ends_the_wait(&site, &own);
    a_new_recipient_needs_new_evidence(&site, &own, &drill);
    a_recipient_that_only_the_backup_names_is_not_allowed_the_keys(&site);
}

fn a_recipient_that_only_the_backup_names_is_not_allowed_the_keys(site: &Site) {
    let allowed = || site.get("etcd", "kube-etcd")["spec"]["backupKeyRecipients"].take();
    let before = allowed();
    assert_eq!(before.as_array().unwrap().len(), 2);
    let add =
        json!([{"op": "add", "path": "/spec/encryption/recipients/-", "value": new_recipient()}]);
    let how = ["-n", "kube-system", "--type=json", "-p", &add.to_string()];
    site.api.ok(&[&["patch", "etcdbackup/offsite"], &how[..]].concat(), None);
    expect(&mut site.command(&[]), 0, "all machines: yes");
    assert_eq!(allowed(), before);
}

fn only_a_passed_drill_ends_the_wait(site: &Site, own: &str) {
    start_agent(site);
    report_snapshot(site, "first");
    expect(&mut site.command(&["--timeout=0"]), IN_PROGRESS, "control plane's keys");
    report_keys(site, &[own], PAST);
    expect(&mut site.command(&["--timeout=0"]), IN_PROGRESS, "in a drill");

    // A drill that failed before the run is repeated, and its repetition decides.
    report_drill(site, "earlier", "first", json!(false));
    std::thread::scope(|scope| {
        scope.spawn(|| expect(&mut site.command(&[]), 3, "the drill on cp1 has failed: again"));
        until_drill_is_requested(site);
        report_drill(site, "again", "first", json!(false));
    });

    report_drill(site, "passed", "first", json!(true));
    let printed = expect(&mut site.command(&[]), 0, "all machines: yes");
    let rebuild = format!("etcd-operator rebuild '{URL}?endpoint={}' ", site.store.endpoint());
    assert!(printed.contains(&rebuild) && printed.contains(own), "{printed}");

    set_status(site, "etcdbackup/offsite", json!({"keys": {"notSaved": ["the key of a KMS"]}}));
    expect(&mut site.command(&[]), 3, "the key of a KMS");
    set_status(site, "etcdbackup/offsite", json!({"keys": {"notSaved": null}}));
}

fn a_new_recipient_needs_new_evidence(site: &Site, own: &str, drill: &str) {
    let added = new_recipient();
    let printed = site.set_up(&["--recipient", &added]);
    assert!(printed.contains("Upload an encrypted snapshot"), "{printed}");
    assert_eq!(site.recipients(), [own, drill, &added]);
    report_snapshot(site, "second");
    expect(&mut site.command(&["--timeout=0"]), IN_PROGRESS, "control plane's keys");
    report_keys(site, &[own, &added], FUTURE);
    std::thread::scope(|scope| {
        scope.spawn(|| expect(&mut site.command(&[]), 0, "all machines: yes"));
        until_drill_is_requested(site);
        report_drill(site, "of-the-new-key", "second", json!(true));
    });
}

#[test]
#[ignore = "needs etcd, Kubernetes and an object store; long"]
fn the_manifest_has_no_secret_and_is_what_the_command_would_apply() {
    let site = Site::up();
    let recipient = Identities::generate_beside(&["age1pq1".into()]).recipients().remove(0);
    let mut command =
        site.command(&[URL, "--recipient", &recipient, "--window=72h", "--manifests"]);
    expect(&mut command, 0, "kind: EtcdBackup");
    let manifest = String::from_utf8(command.arg("--dry-run").output().unwrap().stdout).unwrap();
    assert!(!manifest.contains("kind: Secret") && !manifest.contains("suspend"), "{manifest}");
    assert_eq!(site.api.ok(&["get", "etcdbackups", "-A", "-o", "name"], None), "");

    fs::write(site.file("offsite.yaml"), manifest).unwrap();
    site.api.ok(&["apply", "-f", site.file("offsite.yaml").to_str().unwrap()], None);
    assert_eq!(site.recipients(), [recipient.clone(), public_key(&site.entry("identity"))]);
    assert_eq!(site.get("etcdbackup", "offsite")["spec"]["continuous"]["windowInSecond"], 259_200);
    let applied = site.state();
    site.set_up(&[URL, "--recipient", &recipient]);
    assert_eq!(site.state(), applied);
}

#[test]
#[ignore = "needs etcd, Kubernetes and an object store; long"]
fn a_backup_that_was_set_up_by_hand_keeps_its_recipients_and_settings() {
    let site = Site::up();
    let of_cluster = new_recipient();
    let encryption = json!({"spec": {"backupEncryption": {"recipients": [of_cluster]}}});
    site.api.patch_cluster("kube-etcd", &encryption.to_string());
    let credentials = format!("[default]\naws_access_key_id={ID}\naws_secret_access_key={SECRET}");
    site.api.create(&json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "etcd-backup", "namespace": "kube-system"},
        "stringData": {"credentials": credentials, "note": "mine"},
    }));
    let endpoint = site.store.endpoint();
    let spec = json!({
        "continuous": {"windowInSecond": 3600},
        "unencrypted": true,
        "storageType": "S3",
        "s3": {"path": "bucket/prefix", "endpoint": endpoint, "awsSecret": "etcd-backup"},
        "restoreDrill": {"intervalInSecond": 86400},
    });
    site.api.create(&backup("offsite", spec));

    site.set_up(&[URL]);
    assert_eq!(site.recipients(), [of_cluster, public_key(&site.entry("identity"))]);
    assert_eq!((site.entry("credentials"), site.entry("note")), (credentials, "mine".into()));
    let spec = site.get("etcdbackup", "offsite")["spec"].take();
    assert_eq!(spec["continuous"]["windowInSecond"], 3600);
    assert_eq!(spec["restoreDrill"]["intervalInSecond"], 86400);

    // A standalone cluster has no keys to save, and with a workload identity no credentials are stored.
    site.api.create(&cluster("events", json!({})));
    let other = ["s3://bucket/events", "--cluster=events", "--name=events", "--workload-identity"];
    site.set_up(&[&other[..], &["--key-file", "events.key"]].concat());
    assert!(site.get("etcd", "events")["spec"]["backupKeys"].is_null());
    assert!(site.get("etcdbackup", "events")["spec"]["s3"]["awsSecret"].is_null());
}

#[test]
#[ignore = "needs etcd, Kubernetes and an object store; long"]
fn an_operator_that_would_ignore_a_part_of_a_request_does_not_get_it() {
    let site = Site::up();
    start_agent(&site);
    set_status(&site, "etcdmember/kube-etcd-cp1", json!({"agentVersion": "0.7.0"}));
    let mut command = site.command(&[URL, "--recipient", &new_recipient()]);
    site.assert_refuses(command.arg("--dry-run"), "the agent on cp1 has release 0.7.0");

    start_pod(&site, "controller", "cp2", "newer");
    set_status(&site, "etcdmember/kube-etcd-cp1", json!({"agentVersion": "0.8.0"}));
    site.assert_refuses(&mut command, "its pods run agent and newer");

    // cp1 was switched off before the upgrade.
    set_status(&site, "etcdmember/kube-etcd-cp1", json!({"agentVersion": "0.7.0"}));
    set_status(&site, "pod/agent", json!({"conditions": [{"type": "Ready", "status": "False"}]}));
    expect(&mut command, 0, "Would write EtcdBackup offsite");

    a_history_is_not_restored_through_a_crd_that_drops_it(&site);
}

fn a_history_is_not_restored_through_a_crd_that_drops_it(site: &Site) {
    site.set_up(&[URL, "--recipient", &new_recipient()]);
    let ready = json!({
        "type": "Ready", "status": "True", "reason": "AsExpected", "message": "",
        "lastTransitionTime": PAST, "observedGeneration": 1,
    });
    set_status(site, "etcd/kube-etcd", json!({"phase": "Running", "conditions": [ready]}));
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let remove = |part: &str| json!({"op": "remove", "path": format!("{spec}/{part}")});
    let patch =
        json!([remove("properties/history"), remove("x-kubernetes-validations")]).to_string();
    let crd = "crd/etcdrestores.etcd.database.coreos.com";
    site.api.ok(&["patch", crd, "--type=json", "-p", &patch], None);
    let restore = || {
        let mut command = Command::new(crate::operator_path());
        command.args(["ctl", "restore", "offsite", "--history=ab-1.0", "--dry-run"]);
        command.env("KUBECONFIG", site.api.folder.path().join("admin.kubeconfig"));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    crate::wait::wait_for_text("a refusal", restore, |text| {
        text.contains("CRD lacks spec.history")
    });
}

fn set_status(site: &Site, object: &str, status: Value) {
    let patch = json!({"status": status}).to_string();
    let how = ["-n", "kube-system", "--subresource=status", "--type=merge", "-p", &patch];
    site.api.ok(&[&["patch", object], &how[..]].concat(), None);
}

fn start_agent(site: &Site) {
    let spec = json!({"clusterName": "kube-etcd", "nodeName": "cp1", "role": "Member"});
    let mut member = cluster("kube-etcd-cp1", spec);
    member["kind"] = "EtcdMember".into();
    member["metadata"]["labels"] = json!({CLUSTER_LABEL: "kube-etcd"});
    site.api.create(&member);
    site.api.ok(&["create", "serviceaccount", "default", "-n", "kube-system"], None);
    start_pod(site, "agent", "cp1", "agent");
}

fn start_pod(site: &Site, component: &str, node: &str, image: &str) {
    let labels = json!({"app.kubernetes.io/name": "etcd-operator", "app.kubernetes.io/component": component});
    site.api.create(&json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": component, "namespace": "kube-system", "labels": labels},
        "spec": {"nodeName": node, "containers": [{"name": component, "image": image}]},
    }));
    let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    set_status(site, &format!("pod/{component}"), ready);
}

fn snapshot_path(run: &str) -> String {
    format!("{URL}/20260101T000000Z-{run}.db.zst.age")
}

/// Reports a run's snapshot, and a recording that reaches the present.
pub fn report_snapshot(site: &Site, run: &str) {
    let snapshot = json!({
        "path": snapshot_path(run),
        "time": PAST,
        "etcdVersion": "3.6.18",
        "clusterID": "1",
        "revision": 1,
        "bytes": 1,
        "dbBytes": 1,
        "sha256": "0",
    });
    let window = json!({"from": PAST, "until": PAST, "firstRevision": 1, "lastRevision": 2});
    let recording = json!({"name": "offsite", "path": URL, "time": FUTURE, "windows": [window]});
    let status = json!({"succeeded": true, "newest": [snapshot], "recordings": [recording]});
    set_status(site, "etcdbackup/offsite", status);
}

fn report_keys(site: &Site, recipients: &[&str], time: &str) {
    let report = json!({"time": time, "recipients": recipients});
    set_status(site, "etcdmember/kube-etcd-cp1", json!({"keys": report}));
    set_status(site, "etcdbackup/offsite", json!({"keys": {"time": time, "current": true}}));
}

fn report_drill(site: &Site, id: &str, run: &str, succeeded: Value) {
    let drill = json!({
        "id": id,
        "path": snapshot_path(run),
        "node": "cp1",
        "began": PAST,
        "succeeded": succeeded,
        "message": id,
    });
    set_status(site, "etcdbackup/offsite", json!({"drill": drill}));
}

fn until_drill_is_requested(site: &Site) {
    let drill = || site.api.field("etcdbackup", "offsite", ".status.drill");
    wait_for_text("the last drill is forgotten", drill, str::is_empty);
}
