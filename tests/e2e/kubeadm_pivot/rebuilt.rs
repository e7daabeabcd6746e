//! The README's cluster gets its off-site backup with one command, and loses all machines. The steps
//! that the commands print bring the cluster back. They also do that for one node, from a backup of the
//! last release that claims to be of the first, and from keys that lack etcd's CA.

use std::fs;
use std::path::Path;
use std::process::Command;

use etcd_operator_backup::Identities;
use etcd_operator_bed::layout::{Node, OPERATOR_IMAGE, write};
use etcd_operator_bed::stores::{ID, SECRET};
use serde_json::Value;

use super::page::{Admin, LIMIT, join_command, line_with};
use crate::rebuild::bucket::{Bucket, files_below, until_keys_are_saved};
use crate::rebuild::command::SHARED;
use crate::support::backups::{self, RECIPIENT, can_restore, catalog_of, create_marker};
use crate::support::objects::{get, kubectl, status, wait_ready};
use crate::support::on_node::OPERATOR;
use crate::support::space;

/// The values of a Secret in the first snapshot, and of one that only the recorded changes have.
const VALUES: [&str; 2] = ["in-the-first-snapshot", "in-the-recorded-changes"];
const KEY_FILE: &str = "etcd-backup.key";
/// The last release's image, under a version that is older than this one.
pub const OLD_IMAGE: &str = "localhost/etcd-operator:v0.0.0";

#[test]
#[ignore = "needs a test bed, an object store and zstd; core soak"]
fn one_command_sets_up_the_backup_that_survives_the_loss_of_all_machines() {
    let mut admin = Admin::with_blank_nodes("", 3);
    let lost = admin.fixture.bed.options().all();
    create_cluster(&admin, &lost);
    let bucket = Bucket::empty(&admin.fixture);
    create_secret(&admin, VALUES[0]);

    let variables = bucket.environment(Path::new(SHARED));
    let export =
        String::from_iter(variables.map(|(name, value)| format!("export {name}={value}\n")));
    let offsite = format!("{export}kubectl etcd offsite {} --key-file", Bucket::url());
    let first = admin.run_with_kubectl(&lost[0], &format!("{offsite} first.key"));
    assert!(first.contains("Survives the loss of all machines: yes"));
    assert!(first.contains("the file must leave it"));
    // The first key is not kept, so a key that is added later must open all that a rebuild needs.
    let printed = admin.run_with_kubectl(&lost[0], &format!("{offsite} {KEY_FILE}"));
    admin.run(&lost[0], &format!("mv {KEY_FILE} {SHARED}/"));
    create_secret(&admin, VALUES[1]);
    bucket.until_has_present(&admin.fixture);
    assert_bucket_has_no_secret(&admin, &bucket, &lost[0]);
    let on_nodes = status(&admin.fixture, "etcdbackup", "default")["newest"][0]["path"].take();
    assert!(on_nodes.as_str().unwrap().ends_with(".db.zst"), "the nodes' copies stay plain");

    let ca = ca_secret(&admin);
    let new = replace_machines(&mut admin);
    let steps = rebuild(&admin, &new[0], &printed);
    follow_steps_of_rebuild(&admin, &steps, &lost, &new);

    assert_eq!(admin.fixture.cluster()["status"]["lineage"], 2);
    assert_eq!(ca_secret(&admin), (ca.0, String::new()), "the CA stays, and its key on the nodes");
    for value in VALUES {
        let decoded = "--output=go-template={{base64decode .data.value}}";
        assert_eq!(kubectl(&admin.fixture, &["get", "secret", value, decoded]), value);
    }
    admin.run_with_kubectl(&new[0], "kubectl etcd offsite --timeout 10m");
    bucket.until_records(&admin.fixture);
}

#[test]
#[ignore = "needs a test bed and the last release; core soak"]
fn a_backup_of_the_last_release_becomes_a_cluster_of_this_one() {
    let mut admin = Admin::with_blank_nodes("", 1);
    let lost = admin.fixture.bed.options().all();
    load_release(&admin, &lost[0]);
    create_node_with_backup(&admin, &lost[0], &format!("--image {OLD_IMAGE} --size 1"));
    let ca = ca_secret(&admin);
    let moment = report_old_keeper(&admin, &lost[0]);
    copy_backup(&admin, &lost[0]);

    let new = replace_machines(&mut admin);
    // As with a registry, the backup's pods can start before `pivot` upgrades them.
    load_release(&admin, &new[0]);
    admin.fixture.bed.load_operator().unwrap();
    let steps = rebuild_from_copy(&admin, &new[0], &format!("--to {moment}"));
    assert!(!steps.contains(OLD_IMAGE), "{steps}");
    follow_steps_of_rebuild(&admin, &steps, &lost, &new);

    admin.fixture.assert_has_marker("before-the-loss");
    assert_eq!(ca_secret(&admin), ca);
    admin.fixture.until("the node has the CA's key", LIMIT, || {
        let member = status(&admin.fixture, "etcdmember", &format!("kube-etcd-{}", new[0].name));
        member["caKeys"]["held"][0].is_string()
    });
}

#[test]
#[ignore = "needs a test bed; soak"]
fn without_the_key_of_etcds_ca_the_rebuilt_cluster_has_a_new_one() {
    let mut admin = Admin::with_blank_nodes("", 1);
    let lost = admin.fixture.bed.options().all();
    create_node_with_backup(&admin, &lost[0], "");
    let (old_ca, _) = ca_secret(&admin);
    let copy_keys = format!(
        "mkdir -p {SHARED}/keys && cp -r --parents /etc/kubernetes/{{pki,manifests}} {SHARED}/keys
        rm -r {SHARED}/keys/etc/kubernetes/pki/{{etcd,etcd-operator}}"
    );
    admin.run(&lost[0], &copy_keys);

    let new = replace_machines(&mut admin);
    let steps = rebuild_from_copy(&admin, &new[0], &format!("--keys-from {SHARED}/keys"));
    assert!(steps.contains("etcd gets a new CA"), "{steps}");
    follow_steps_of_rebuild(&admin, &steps, &lost, &new);

    admin.fixture.assert_has_marker("before-the-loss");
    let (ca, key) = ca_secret(&admin);
    assert!(ca != old_ca && key.is_empty());
    admin.fixture.wait_for("CaCurrent", LIMIT);
}

/// Makes `etcd-operator` on the nodes the last release, and gives this node its image.
pub fn load_release(admin: &Admin, node: &Node) {
    admin.fixture.bed.load_release().unwrap();
    admin.run(node, &format!("ctr -n k8s.io images tag {OPERATOR_IMAGE} {OLD_IMAGE}"));
}

/// Makes the node's keeper look like one from which no running cluster may be upgraded. Returns the
/// revision of that report, because the agent corrects it.
fn report_old_keeper(admin: &Admin, node: &Node) -> String {
    let member = format!("etcdmember/kube-etcd-{}", node.name);
    let patch = r#"--patch={"status": {"keeper": {"version": "0.1.0"}}}"#;
    let revision = "--output=jsonpath={.metadata.resourceVersion}";
    let flags = ["--subresource=status", "--type=merge", patch, revision];
    kubectl(&admin.fixture, &[&["patch", "-n", "kube-system", &member], &flags[..]].concat())
}

/// Pivots with saved keys, and with this flag in place of the page's image. Then copies the backup.
fn create_node_with_backup(admin: &Admin, node: &Node, image_flag: &str) {
    let fixture = &admin.fixture;
    admin.boot_and_init(node);
    let [.., mut pivot] = admin.first_commands();
    if !image_flag.is_empty() {
        pivot = format!("etcd-operator pivot {image_flag}");
    }
    admin.run(node, &format!("{pivot} --backup-keys --recipient {RECIPIENT}"));
    until_keys_are_saved(fixture, "default");
    create_marker(fixture, "before-the-loss");
    copy_backup(admin, node);
}

/// Copies the node's default backup and its identity to the shared folder.
fn copy_backup(admin: &Admin, node: &Node) {
    let fixture = &admin.fixture;
    let revision = space::revision(fixture);
    let on_node = fixture.bed.layout.disk(node, OPERATOR).join("backups/default");
    let copy = fixture.bed.layout.shared().join("backup");
    fixture.until("the copy of the backup has the marker", LIMIT, || {
        let _ = fs::remove_dir_all(&copy);
        for (name, content) in files_below(&on_node) {
            write(&copy.join(name), content, 0o600).unwrap();
        }
        catalog_of(&copy).is_some_and(|catalog| can_restore(&catalog, revision))
    });
    fs::copy(backups::KEY_FILE, fixture.bed.layout.shared().join(KEY_FILE)).unwrap();
}

fn rebuild_from_copy(admin: &Admin, machine: &Node, flags: &str) -> String {
    let source = format!("{SHARED}/backup --identity {SHARED}/{KEY_FILE}");
    admin.run(machine, &format!("etcd-operator rebuild {source} --yes {flags}"))
}

/// Destroys all machines, and returns blank ones that are on.
fn replace_machines(admin: &mut Admin) -> Vec<Node> {
    let new = admin.fixture.bed.replace_control_plane().unwrap();
    for machine in &new {
        admin.fixture.bed.start_blank(machine).unwrap();
    }
    admin.load_etcd();
    new
}

/// The certificates and the key in the CA's Secret, in base64.
fn ca_secret(admin: &Admin) -> (String, String) {
    let data = get(&admin.fixture, "secret", "etcd-ca")["data"].take();
    let entry = |name: &str| data[name].as_str().unwrap_or_default().to_owned();
    (entry("tls.crt"), entry("tls.key"))
}

/// The README's commands. Other scenarios check that no client notices them.
fn create_cluster(admin: &Admin, nodes: &[Node]) {
    let initialized = admin.boot_and_init(&nodes[0]);
    let [.., pivot] = admin.first_commands();
    let pivoted = admin.run(&nodes[0], &pivot);
    grow(admin, nodes, [&pivoted, &initialized]);
}

/// Joins the other nodes as `pivot` and `kubeadm init` have printed, and waits for their members.
fn grow(admin: &Admin, nodes: &[Node], [pivoted, initialized]: [&str; 2]) {
    let commands = [line_with(pivoted, "etcd-operator boot --join"), join_command(initialized)];
    for node in &nodes[1..] {
        admin.join(node, &commands);
    }
    wait_ready(&admin.fixture, "kube-etcd", nodes.len().try_into().unwrap(), LIMIT);
}

fn create_secret(admin: &Admin, value: &str) {
    let entry = format!("--from-literal=value={value}");
    kubectl(&admin.fixture, &["create", "secret", "generic", value, &entry]);
}

/// Searches each object, as it is stored and decompressed.
fn assert_bucket_has_no_secret(admin: &Admin, bucket: &Bucket, node: &Node) {
    let disk = |path: &str| admin.fixture.bed.layout.disk(node, path);
    let ca_key = fs::read_to_string(disk("etc/kubernetes/pki/ca.key")).unwrap();
    // The first lines of an RSA key are its public part.
    let others = [SECRET, "AGE-SECRET-KEY-", "/registry/secrets/", ca_key.lines().nth(12).unwrap()];
    let secrets = [&VALUES[..], &others].concat();
    let found_in = |content: &[u8]| {
        let text =
            String::from_utf8_lossy(&[content, &decompressed(content)].concat()).into_owned();
        Vec::from_iter(secrets.iter().filter(|secret| text.contains(**secret)))
    };
    let plain_copy = status(&admin.fixture, "etcdbackup", "default")["newest"][0].take();
    let nodes = admin.fixture.bed.options().all();
    let holder = nodes.iter().find(|node| plain_copy["node"] == node.name).unwrap();
    let path = plain_copy["path"].as_str().unwrap().trim_start_matches('/');
    let plain = fs::read(admin.fixture.bed.layout.disk(holder, path)).unwrap();
    assert!(!found_in(&plain).is_empty(), "the search would find the Secrets of a plain backup");

    let decoded = "--output=go-template={{base64decode .data.identity}}";
    let get = ["get", "secret", "etcd-backup", "-n", "kube-system", decoded];
    let drill_key: Identities = kubectl(&admin.fixture, &get).parse().unwrap();
    let mut versions_of_keys = 0;
    for (name, content) in bucket.objects() {
        assert!(found_in(&content).is_empty(), "{} has a secret", name.display());
        if name.starts_with("keys") && name.extension().is_some_and(|suffix| suffix == "json") {
            let version: Value = serde_json::from_slice(&content).unwrap();
            let recipients = version["recipients"].as_array().unwrap();
            assert!(!recipients.contains(&drill_key.recipients()[0].as_str().into()), "{version}");
            versions_of_keys += 1;
        }
    }
    assert!(versions_of_keys > 0);
}

/// What zstd gets out of some bytes, which is nothing if they are not compressed.
fn decompressed(content: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    Command::new("zstd").arg("-dc").arg(file.path()).output().unwrap().stdout
}

/// Runs the commands that `offsite` has printed, with only what it said to keep.
fn rebuild(admin: &Admin, machine: &Node, printed: &str) -> String {
    let export = line_with(printed, "export AWS_");
    let export = export.replace("YOUR_KEY_ID", ID).replace("YOUR_SECRET", SECRET);
    let rebuild = line_with(printed, "etcd-operator rebuild");
    let kept = format!("cp {SHARED}/{KEY_FILE} {SHARED}/bucket-ca.crt .");
    admin.run(machine, &format!("{kept}\n{export}\necho y | {rebuild}"))
}

fn follow_steps_of_rebuild(admin: &Admin, steps: &str, lost: &[Node], new: &[Node]) {
    let first = &new[0];
    assert!(!steps.contains("keep a copy"));
    let boot = line_with(steps, "etcd-operator boot --namespace");
    let booted = admin.run(first, &format!("{boot} --config /etc/kubernetes/kubeadm.yaml"));
    let initialized = admin.run(first, &line_with(&booted, "kubeadm init"));
    let names = Vec::from_iter(lost.iter().map(|node| node.name.as_str())).join(" ");
    admin.run_with_kubectl(first, &line_with(steps, "kubectl delete node").replace("NAME", &names));
    assert!(!steps.contains("--replicas"), "{steps}");
    let pivoted = admin.run(first, &line_with(steps, "etcd-operator pivot"));
    grow(admin, new, [&pivoted, &initialized]);
}
