//! The README's cluster gets its off-site backup with one command, and loses all machines. The steps
//! that the commands print bring the cluster back.

use std::fs;
use std::path::Path;
use std::process::Command;

use etcd_operator_backup::Identities;
use etcd_operator_bed::layout::Node;
use etcd_operator_bed::stores::{ID, SECRET};
use serde_json::Value;

use super::page::{Admin, DEFAULT_ETCD, LIMIT, join_command, line_with};
use crate::rebuild::bucket::Bucket;
use crate::rebuild::command::SHARED;
use crate::support::objects::{kubectl, status, wait_ready};

/// The values of a Secret in the first snapshot, and of one that only the recorded changes have.
const VALUES: [&str; 2] = ["in-the-first-snapshot", "in-the-recorded-changes"];
const KEY_FILE: &str = "etcd-backup.key";

#[test]
#[ignore = "needs a test bed, an object store and zstd; core soak"]
fn one_command_sets_up_the_backup_that_survives_the_loss_of_all_machines() {
    let mut admin = Admin::with_blank_nodes("", 3, DEFAULT_ETCD);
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

    let new = admin.fixture.bed.replace_control_plane().unwrap();
    for machine in &new {
        admin.fixture.bed.start_blank(machine).unwrap();
    }
    admin.fixture.bed.load_etcd(DEFAULT_ETCD.0, &format!("v{}", DEFAULT_ETCD.1)).unwrap();
    let steps = rebuild(&admin, &new[0], &printed);
    follow_steps_of_rebuild(&admin, &steps, &lost, &new);

    assert_eq!(admin.fixture.cluster()["status"]["lineage"], 2);
    for value in VALUES {
        let decoded = "--output=go-template={{base64decode .data.value}}";
        assert_eq!(kubectl(&admin.fixture, &["get", "secret", value, decoded]), value);
    }
    admin.run_with_kubectl(&new[0], "kubectl etcd offsite --timeout 10m");
    bucket.until_records(&admin.fixture);
}

/// The README's commands. Other scenarios check that no client notices them.
fn create_cluster(admin: &Admin, nodes: &[Node]) {
    let [boot, init, pivot] = admin.first_commands();
    admin.run(&nodes[0], &boot);
    let initialized = admin.run(&nodes[0], &init);
    admin.fixture.bed.take_credentials_of_boot(&nodes[0]).unwrap();
    let pivoted = admin.run(&nodes[0], &pivot);
    grow(admin, nodes, [&pivoted, &initialized]);
}

/// Joins the other nodes as `pivot` and `kubeadm init` have printed, and waits for their members.
fn grow(admin: &Admin, nodes: &[Node], [pivoted, initialized]: [&str; 2]) {
    let commands = [line_with(pivoted, "etcd-operator boot --join"), join_command(initialized)];
    for node in &nodes[1..] {
        admin.join(node, &commands);
    }
    wait_ready(&admin.fixture, "kube-etcd", 3, LIMIT);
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
