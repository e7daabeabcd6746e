//! The proof of fit, against what a real API server has encrypted.

use std::path::Path;
use std::process::Command;

use etcd_operator_backup::history::Moment;
use etcd_operator_backup::keys::{self, Bundle, Verdict, Wanted};
use etcd_operator_backup::{Error, Store};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::harness::{ControlPlane, Machine, UID, provider, rule, save, seal, stdout};
use crate::doctor::harness::Cluster;
use crate::history::commands::{snapshot, text};
use crate::history::harness::{History, State, runtime};
use crate::history::stored::{KEY, keys as identities};

fn encrypted_backup() -> History {
    let mut backup = History::new();
    backup.recipients = identities().recipients();
    backup.keys = identities();
    backup
}

#[track_caller]
fn assert_mismatch(bundle: &Bundle, plain: &Path, phrase: &str) {
    let proof = bundle.prove(plain).unwrap();
    assert!(proof.mismatches().any(|why| why.contains(phrase)), "{phrase}: {proof:#?}");
}

/// Every provider with every length of key, and every way to name a resource.
fn every_provider(letter: &str) -> Vec<Value> {
    vec![
        rule("serviceaccounts", &[&json!({ "identity": {} })]),
        rule("secrets", &[&provider("aescbc", "cbc32", letter, 32)]),
        rule("nodes", &[&provider("aescbc", "cbc24", letter, 24)]),
        rule("*.apiregistration.k8s.io", &[&provider("aescbc", "cbc16", letter, 16)]),
        rule("configmaps", &[&provider("aesgcm", "gcm32", letter, 32)]),
        rule("priorityclasses.scheduling.k8s.io", &[&provider("aesgcm", "gcm24", letter, 24)]),
        rule("*.", &[&provider("aesgcm", "gcm16", letter, 16)]),
        rule("*.*", &[&provider("secretbox", "box", letter, 32)]),
    ]
}

/// `FIXTURE=DIR` also writes the files of a new format.
#[test]
#[ignore = "needs etcd, Kubernetes and root; long"]
fn the_right_keys_are_proven_and_each_wrong_one_is_named() {
    let etcd = Cluster::start(1, &[]);
    let url = &etcd.members[0].url;
    let machine = Machine::encrypting(json!(every_provider("a")));
    let right = machine.collect();
    let mut api = ControlPlane::start(&machine, &right, url);
    api.publish_root_ca();
    machine.write("/node.yaml", "apiVersion: v1\nkind: Node\nmetadata: {name: worker}");
    api.kubectl("create -f node.yaml --validate=false").unwrap();
    api.kubectl("create serviceaccount robot").unwrap();
    let token = api.kubectl("create token robot").unwrap();
    api.kubectl(&format!("create secret generic robot --from-literal=token={token}")).unwrap();
    api.kubectl("create configmap kubeadm-config --from-literal=name=shop").unwrap();
    drop(api);

    let backup = encrypted_backup();
    let dir = text(backup.path());
    snapshot(&["save", dir, "--endpoint", url, "-r", &backup.recipients[0]], 0, "");
    save(&backup.store(), &seal(&right, Timestamp::now()));
    if let Some(fixtures) = std::env::var_os("FIXTURE") {
        let to = Path::new(&fixtures).join("with-keys");
        stdout(Command::new("cp").args(["-rT", dir]).arg(to)).unwrap();
    }
    let report = snapshot(&["verify", dir, "-i", KEY], 0, "the keys fit");
    assert_eq!(report.matches("proven: decrypted").count(), 7, "{report}");
    assert!(!report.contains("not proven"), "{report}");
    let plain = &machine.path("/plain.db");
    snapshot(&["get", dir, text(plain), "-i", KEY], 0, "");
    let config_map = "/configmaps/kube-system/kubeadm-config";
    assert_eq!(right.read_data(plain, config_map).unwrap().unwrap()["name"], b"shop");

    // Other secrets under the same names.
    machine.encrypt(json!(every_provider("b")));
    let proof = machine.collect().prove(plain).unwrap();
    assert_eq!(proof.mismatches().filter(|why| why.contains("a different one")).count(), 7);
    assert!(!format!("{proof:?}").contains("decrypted"), "{proof:#?}");
    assert!(matches!(machine.collect().read(plain, config_map), Err(Error::Key(_))));

    // The right secrets, for the wrong resources.
    let mut rules = every_provider("a");
    rules[1]["resources"] = json!(["pods"]);
    machine.encrypt(json!(rules[1..]));
    assert_mismatch(&machine.collect(), plain, "secrets/kube-system/robot: the saved encryption");
    assert_mismatch(&machine.collect(), plain, "1 value without encryption");
    machine.write("/srv/extra/encryption.yaml", "resources: [{");
    assert_mismatch(&machine.collect(), plain, "is invalid");
    machine.encrypt(json!(every_provider("a")));

    // Another cluster's keys, one at a time and then all.
    let other = Machine::encrypting(json!(every_provider("a")));
    for name in ["ca.key", "front-proxy-ca.key", "etcd/ca.key", "sa.key"] {
        let path = format!("/etc/kubernetes/pki/{name}");
        machine.write(&path, other.read(&path));
        assert_mismatch(&machine.collect(), plain, &format!("{path} is not the private key"));
    }
    assert_mismatch(&other.collect(), plain, "/ca.crt is not the CA in ConfigMap kube-root-ca.crt");
    assert_mismatch(&other.collect(), plain, "front-proxy-ca.crt is not the CA");
    std::fs::remove_dir_all(backup.path().join("keys")).unwrap();
    save(&backup.store(), &seal(&other.collect(), Timestamp::now()));
    snapshot(&["verify", dir, "-i", KEY, "-o", "json"], 1, r#""verdict":"Mismatch""#);
    let report = snapshot(&["verify", dir, "-i", KEY], 1, "no saved keys fit");
    assert!(report.contains("not proven: no Secret has a token"), "{report}");
}

/// The keys for a revision, by a clock that may be wrong.
fn keys_for(backup: &History, revision: i64, time: Timestamp) -> Result<Bundle, Error> {
    let (_, dir) = backup.extract(Moment::Revision(revision)).unwrap();
    let plain = dir.path().join("snapshot.db");
    let wanted = Wanted { cluster_uid: UID, time: Some(time), copies: &[] };
    let choice =
        runtime().block_on(keys::choose(&backup.store(), &identities(), &plain, wanted))?;
    Ok(choice.unwrap().bundle)
}

fn save_keys(machine: &Machine, store: &Store) -> Bundle {
    let bundle = machine.collect();
    save(store, &seal(&bundle, Timestamp::now()));
    bundle
}

#[test]
#[ignore = "needs etcd, Kubernetes and root; long"]
fn each_moment_of_a_rotation_gets_keys_with_which_a_new_machine_reads_it() {
    let etcd = Cluster::start(1, &[]);
    let member = &etcd.members[0];
    let backup = encrypted_backup();
    let verify = ["verify", text(backup.path()), "-i", KEY];
    let old = provider("aescbc", "old", "a", 32);
    let new = provider("secretbox", "new", "b", 32);
    let machine = Machine::encrypting(json!([rule("secrets", &[&old])]));
    let only_old = save_keys(&machine, &backup.store());
    let api = ControlPlane::start(&machine, &only_old, &member.url);
    let recording = backup.record(&etcd);
    recording.says("took the snapshot");
    api.kubectl("create secret generic kept --from-literal=word=one").unwrap();
    api.kubectl("create secret generic deleted").unwrap();
    api.kubectl("create serviceaccount robot").unwrap();
    let token = api.kubectl("create token robot").unwrap();
    let before = State::of(member, 0);
    drop(api);

    machine.encrypt(json!([rule("secrets", &[&new, &old])]));
    let both = machine.collect();
    let api = ControlPlane::start(&machine, &both, &member.url);
    api.kubectl("label secret kept rewritten=yes").unwrap();
    let during = State::of(member, 0).revision;
    api.kubectl("delete secret deleted").unwrap();
    drop(api);
    let after = State::of(member, 0).revision;
    backup.reaches(after, &recording);
    drop(recording);

    // The only snapshot has no Secret, so only the recorded changes show that a key is missing.
    snapshot(&verify, 1, r#"mismatch: 1 value with secretbox key "new""#);
    machine.encrypt(json!([rule("secrets", &[&new])]));
    let only_new = save_keys(&machine, &backup.store());
    snapshot(&verify, 0, r#"proven: decrypted 1 value with secretbox key "new""#);
    for time in [Timestamp::MIN, Timestamp::MAX] {
        assert_eq!(keys_for(&backup, before.revision, time).unwrap(), only_old);
        assert_eq!(keys_for(&backup, after, time).unwrap(), only_new);
        assert!(matches!(keys_for(&backup, during, time), Err(Error::Key(_))));
    }
    let chosen = keys_for(&backup, before.revision, Timestamp::now()).unwrap();
    save(&backup.store(), &seal(&both, Timestamp::now()));
    assert_eq!(keys_for(&backup, during, Timestamp::MIN).unwrap(), both);

    let restored = backup.restore(Moment::Revision(before.revision), &before, &member.program);
    let replacement = Machine::blank();
    chosen.unpack(replacement.root()).unwrap();
    replacement.issue_certificates("/etc/kubernetes/pki");
    let api = ControlPlane::start(&replacement, &chosen, &restored.members[0].url);
    let word = api.kubectl("get secret kept -o go-template={{.data.word|base64decode}}");
    assert_eq!(word.unwrap(), "one");
    assert!(api.kubectl(&format!("auth whoami --token={token}")).unwrap().contains("robot"));
}

#[test]
#[ignore = "needs etcd, Kubernetes and root"]
fn values_of_a_kms_are_not_proven_and_need_its_name_in_the_configuration() {
    let etcd = Cluster::start(1, &[]);
    let rules = |name: &str| json!([rule("secrets", &[&json!({ "kms": { "name": name } })])]);
    let machine = Machine::encrypting(rules("vault"));
    let member = &etcd.members[0];
    member.etcdctl(&["put", "/registry/secrets/shop/db", "k8s:enc:kms:v2:vault:opaque"]);
    let dir = text(machine.root());
    let plain = &machine.path("/plain.db");
    snapshot(&["save", dir, "--endpoint", &member.url], 0, "");
    snapshot(&["get", dir, text(plain)], 0, "");

    let proof = machine.collect().prove(plain).unwrap();
    let finding = proof.findings.iter().find(|finding| finding.text.contains("vault")).unwrap();
    assert!(proof.fits() && finding.verdict == Verdict::NotProven, "{proof:#?}");
    machine.encrypt(rules("other"));
    assert_mismatch(&machine.collect(), plain, "no key of that name");
}
