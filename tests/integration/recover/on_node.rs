//! Runs `recover` on nodes with real etcd members and keepers: certificate renewal, and the checks
//! of `from-snapshot` and `retire`.
//!
//! Needs `ETCD_BIN` (see tests/tools.sh), and the keeper's example.

use std::fs;
use std::path::{Path, PathBuf};

use etcd_operator_backup::datastore::has_cluster;
use etcd_operator_node::ca_keys::CaKeys;
use etcd_operator_node::recover::check_backup_version;
use etcd_operator_node::{ARCHIVE_LIMIT, clock};
use etcd_operator_pki::{is_due, names};
use etcd_operator_test_etcd::{Member, ports};
use etcd_operator_tls::{ca_ids, issuer_ids};
use etcd_operator_types::KeeperPhase;

use super::harness::{recover, until_stored};
use crate::keeper::common::{Bed, Node, etcd_bin, pki, wait_for};

fn renew(node: &Node, ca_key: &Path, more: &[&str]) -> Result<String, String> {
    recover(node, &[&["renew-certs", "--ca-key", ca_key.to_str().unwrap()], more].concat())
}

/// Renews with the keys that the node has, as a control-plane node does.
fn renew_with_own_key(node: &Node, more: &[&str]) -> Result<String, String> {
    let dir = format!("--ca-key-dir={}", key_dir(node).display());
    recover(node, &[&["renew-certs", &dir], more].concat())
}

fn key_dir(node: &Node) -> PathBuf {
    node.paths.dir.join("root-only/ca")
}

fn give_key(node: &Node, ca: &pki::Ca) {
    let id = &ca_ids(ca.certificate.as_bytes())[0];
    CaKeys::new(key_dir(node)).store(id, ca.key.as_bytes()).unwrap();
}

/// Writes a file that the administrator supplies.
fn write_file(bed: &Bed, name: &str, text: &str) -> PathBuf {
    let path = bed.tmp.path().join(name);
    fs::write(&path, text).unwrap();
    path
}

/// The CA's Secret, as an API server may store it.
fn secret(key: &str) -> String {
    let data = [("tls.key".to_owned(), k8s_openapi::ByteString(key.into()))].into();
    serde_json::to_string(&k8s_openapi::api::core::v1::Secret {
        data: Some(data),
        ..Default::default()
    })
    .unwrap()
}

fn certificate(node: &Node, name: &str) -> String {
    fs::read_to_string(node.paths.pki().join(format!("{name}.crt"))).unwrap()
}

fn certificates(node: &Node) -> [String; 4] {
    ["ca", "peer", "server", "client"].map(|name| certificate(node, name))
}

#[test]
#[ignore = "needs etcd; long"]
fn members_with_expired_certificates_recover_with_their_data() {
    let bed = Bed::new();
    let ca_key = write_file(&bed, "ca.key", &bed.ca.key);
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let store_secret = |text: &str| {
        bed.etcdctl(&nodes[0].client(), &["put", "/registry/secrets/kube-system/etcd-ca", text])
    };
    // The first revision of the Secret holds the key of an earlier CA.
    store_secret(&secret(&pki::Ca::new().key));
    store_secret(&secret(&bed.ca.key));
    bed.etcdctl(&nodes[0].client(), &["put", "key", "acknowledged"]);
    nodes.iter().for_each(|node| until_stored(&bed, node));
    nodes.iter_mut().for_each(Node::power_off);
    for node in &mut nodes {
        bed.ca.expire(&node.paths.pki());
        node.start_keeper();
    }
    for node in &nodes {
        node.wait_phase(KeeperPhase::Running, "ColdStart");
        wait_for(
            "a rejected peer connection",
            || node.log(),
            || node.log().contains("certificate has expired").then_some(()),
        );
        assert_eq!(node.probe("/readyz"), Some(503));
    }
    let inspected = recover(&nodes[0], &["inspect"]).unwrap();
    assert!(
        inspected.contains("no quorum: ") && inspected.contains("peer.crt expired at 2021-01-01"),
        "{inspected}"
    );
    // Expired certificates look like a lost quorum, but need no data recovery.
    let error = recover(&nodes[0], &["from-survivor", "--may-lose-writes"]).unwrap_err();
    assert!(error.contains("renew-certs"), "{error}");

    let pids: Vec<u32> = nodes.iter().map(Node::etcd_pid).collect();
    renew(&nodes[0], &ca_key, &[]).unwrap();
    // The other nodes find the CA's key in their data.
    for node in &nodes[1..] {
        recover(node, &["renew-certs"]).unwrap();
    }
    nodes.iter().for_each(Node::wait_ready);
    assert_eq!(bed.etcdctl(&nodes[2].client(), &["get", "key"])["count"], 1);
    bed.etcdctl(&nodes[1].client(), &["put", "key", "later"]);
    assert_eq!(
        nodes.iter().map(Node::etcd_pid).collect::<Vec<_>>(),
        pids,
        "no member was restarted"
    );
    let inspected = recover(&nodes[0], &["inspect"]).unwrap();
    assert!(
        inspected.contains("the cluster has quorum") && inspected.contains("all valid"),
        "{inspected}"
    );
}

#[test]
#[ignore = "needs etcd; long"]
fn a_quorum_that_needs_a_worker_returns_although_the_secret_has_no_key() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    bed.etcdctl(&nodes[0].client(), &["put", "/registry/secrets/kube-system/etcd-ca", &secret("")]);
    nodes.iter().for_each(|node| until_stored(&bed, node));
    nodes.iter_mut().for_each(Node::power_off);
    let [control_plane, worker, _lost] = &mut nodes[..] else { panic!() };
    for node in [&mut *control_plane, &mut *worker] {
        bed.ca.expire(&node.paths.pki());
        node.start_keeper();
    }
    give_key(control_plane, &bed.ca);
    renew_with_own_key(control_plane, &[]).unwrap();
    let error = renew_with_own_key(worker, &[]).unwrap_err();
    assert!(error.contains("Secret etcd-ca has no key") && error.contains("--copies"), "{error}");

    let copies = bed.tmp.path().join("copies");
    let copy = |from: &Path, to: &Path| {
        for file in ["peer.crt", "server.crt", "client.crt"] {
            fs::copy(from.join(file), to.join(file)).unwrap();
        }
    };
    fs::create_dir(&copies).unwrap();
    let flag = format!("--copies={}", copies.display());
    // Anybody can make a certificate with a CA's name as its issuer.
    pki::Ca::new().write(&copies, &[]);
    let error = renew_with_own_key(control_plane, &[&flag]).unwrap_err();
    assert!(error.contains("peer.crt is no certificate of the CA"), "{error}");

    copy(&worker.paths.pki(), &copies);
    renew_with_own_key(control_plane, &[&flag, "--dry-run"]).unwrap();
    assert_eq!(fs::read_to_string(copies.join("peer.crt")).unwrap(), certificate(worker, "peer"));
    renew_with_own_key(control_plane, &[&flag]).unwrap();
    copy(&copies, &worker.paths.pki());
    worker.wait_ready();
    bed.etcdctl(&worker.client(), &["put", "key", "later"]);
}

#[test]
#[ignore = "needs etcd"]
fn during_a_replacement_of_the_ca_the_present_issuer_signs() {
    let bed = Bed::new();
    let node = bed.node("cp1");
    node.write_order();
    bed.ca.expire(&node.paths.pki());
    let next = pki::Ca::new();
    let bundle = format!("{}{}", next.certificate, bed.ca.certificate);
    fs::write(node.paths.pki().join("ca.crt"), &bundle).unwrap();
    give_key(&node, &next);
    give_key(&node, &bed.ca);

    renew_with_own_key(&node, &[]).unwrap();
    let renewed = certificate(&node, "peer");
    assert!(!is_due(&renewed, clock::now()));
    let issuers = issuer_ids(renewed.as_bytes(), bundle.as_bytes());
    assert_eq!(issuers, ca_ids(bed.ca.certificate.as_bytes()));
}

#[test]
#[ignore = "needs etcd; long"]
fn an_expired_ca_is_renewed_with_the_same_key() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    give_key(&node, &bed.ca);
    bed.etcdctl(&node.client(), &["put", "key", "acknowledged"]);
    node.stop_keeper();
    fs::write(node.paths.pki().join("ca.crt"), bed.ca.reissue(2010, 2020)).unwrap();
    node.start_keeper();
    node.wait_ready();
    bed.try_etcdctl(&node.client(), &["get", "key"]).unwrap_err();
    let error = renew_with_own_key(&node, &[]).unwrap_err();
    assert!(
        error.contains("the CA's own certificate expired at 2020-01-01")
            && error.contains("--ca-cert"),
        "{error}"
    );
    let new = write_file(&bed, "new.crt", &bed.ca.reissue(2015, 2999));
    let output = renew_with_own_key(&node, &["--ca-cert", new.to_str().unwrap()]).unwrap();
    assert!(output.contains("Restart it on this node"), "{output}");
    // The command asks for a restart.
    node.stop_keeper();
    node.start_keeper();
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "key"])["count"], 1);
}

#[test]
#[ignore = "needs etcd"]
fn only_due_certificates_are_renewed_and_keep_their_addresses() {
    let bed = Bed::new();
    let ca_key = write_file(&bed, "ca.key", &bed.ca.key);
    let node = bed.node("cp1");
    node.write_order();
    bed.ca.expire(&node.paths.pki());
    let expired = certificates(&node);
    let output = renew(&node, &ca_key, &["--dry-run"]).unwrap();
    assert!(
        output.contains("peer.crt expired at 2021-01-01T00:00:00Z: would be renewed for 127.0.0.1"),
        "{output}"
    );
    assert_eq!(certificates(&node), expired);
    renew(&node, &ca_key, &[]).unwrap();
    let new = certificates(&node);
    let ips =
        |cert: &str| names(cert).0.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let kinds = [("ca", ""), ("peer", "127.0.0.1"), ("server", "127.0.0.1 ::1"), ("client", "")];
    for (n, (kind, addresses)) in kinds.into_iter().enumerate() {
        assert_eq!(new[n] == expired[n], kind == "ca", "{kind}");
        assert!(kind == "ca" || !is_due(&new[n], clock::now()), "{kind}");
        assert_eq!(ips(&new[n]), addresses, "{kind}");
    }
    let output = renew(&node, &ca_key, &[]).unwrap();
    assert!(output.contains("unchanged") && !output.contains("renewed"), "{output}");
    assert_eq!(certificates(&node), new);
    // A missing or damaged certificate is reissued, and the others are kept.
    fs::write(node.paths.pki().join("server.crt"), "torn").unwrap();
    renew(&node, &ca_key, &[]).unwrap();
    let repaired = certificates(&node);
    assert_eq!((&repaired[1], &repaired[3]), (&new[1], &new[3]));
    assert!(!is_due(&repaired[2], clock::now()));
    renew(&node, &ca_key, &["--address=10.0.0.7,fd00::7"]).unwrap();
    let moved = certificates(&node);
    assert_eq!(ips(&moved[1]), "127.0.0.1 10.0.0.7 fd00::7");
    assert_eq!(ips(&moved[2]), "127.0.0.1 ::1 10.0.0.7 fd00::7");
    assert_eq!(moved[3], repaired[3], "a client certificate has no addresses");
    renew(&node, &ca_key, &["--force"]).unwrap();
    assert!(
        certificates(&node).iter().zip(&moved).skip(1).all(|(forced, before)| forced != before)
    );
}

#[test]
#[ignore = "needs etcd"]
fn renewal_is_refused_if_the_certificates_would_be_unusable() {
    let bed = Bed::new();
    let (ca_key, ca_cert) =
        (write_file(&bed, "ca.key", &bed.ca.key), write_file(&bed, "ca.crt", &bed.ca.certificate));
    let other = pki::Ca::new();
    let (other_key, other_cert) = (
        write_file(&bed, "other.key", &other.key),
        write_file(&bed, "other.crt", &other.certificate),
    );
    let node = bed.node("cp1");
    let refused = |ca_key: &Path, more: &[&str], message: &str| {
        let before = certificates(&node);
        let error = renew(&node, ca_key, more).unwrap_err();
        assert!(error.contains(message), "{message}: {error}");
        assert_eq!(certificates(&node), before, "{message}");
    };
    refused(&ca_key, &[], "there is no member on this node");
    node.write_order();
    bed.ca.expire(&node.paths.pki());
    let with = |cert: &Path| format!("--ca-cert={}", cert.display());
    refused(&other_key, &[&with(&other_cert)], "is not the CA that this node's member trusts");
    refused(&other_key, &[&with(&ca_cert)], "the key does not belong to the certificate");
    refused(&other_key, &[], "the key does not belong to the certificate");
    refused(&write_file(&bed, "torn.key", "torn"), &[], "the key cannot be used");
    refused(&bed.tmp.path().join("nowhere.key"), &[], "nowhere.key: No such file");
    refused(&ca_key, &[&with(&bed.tmp.path().join("nowhere.crt"))], "nowhere.crt: No such file");
    let leaf = node.paths.pki().join("peer.crt");
    refused(&ca_key, &[&with(&leaf)], "is not the CA");
    let error = recover(&node, &["renew-certs"]).unwrap_err();
    assert!(error.contains("--ca-key"), "there is no data yet: {error}");
    // One damaged key must leave all certificates unchanged.
    let key = node.paths.pki().join("client.key");
    let client = fs::read(&key).unwrap();
    fs::write(&key, "torn").unwrap();
    refused(&ca_key, &[], "client.key");
    fs::write(&key, client).unwrap();
    renew(&node, &ca_key, &[&with(&ca_cert)]).unwrap();
}

#[test]
#[ignore = "needs etcd; long"]
fn a_recovery_checks_its_preconditions_and_detects_a_concurrent_recovery() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let saved = bed.tmp.path().join("saved.db");
    snapshots_of_other_clusters_or_versions_are_rejected(&bed, &nodes[0], &saved);

    nodes[0].wait_state("the others' endpoints", |state| state.known_endpoints.len() == 3);
    bed.remove(&nodes[0].client(), &nodes[2].member_id());
    nodes[2].wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    nodes[1].power_off();
    assert!(recover(&nodes[2], &["retire"]).unwrap().contains("there is nothing to retire"));

    // All nodes share one address in this test.
    let args = ["from-snapshot", saved.to_str().unwrap(), "--gone=10.0.0.2,10.0.0.3"];
    let old = nodes[0].paths.archive().join("old");
    fs::create_dir_all(nodes[0].paths.archive()).unwrap();
    fs::File::create(&old).unwrap().set_len(ARCHIVE_LIMIT).unwrap();
    let error = recover(&nodes[0], &args).unwrap_err();
    assert!(
        error.contains("Delete archived data that is no longer needed")
            && !nodes[0].paths.recovery_request().exists(),
        "{error}"
    );
    fs::remove_file(old).unwrap();

    // Another node is recovered at the same time.
    let other_url = nodes[1].client();
    let error = std::thread::scope(|scope| {
        let recovery = scope.spawn(|| recover(&nodes[0], &args));
        wait_for("the recovery request", String::new, || {
            nodes[0].paths.recovery_request().exists().then_some(())
        });
        let _other = bed.start_plain(Member::at("other", &other_url, &ports::url("https")));
        let error = recovery.join().unwrap().unwrap_err();
        let again = recover(&nodes[0], &["--yes"]).unwrap_err();
        assert!(again.contains("API servers that list both nodes use both"), "{again}");
        error
    });
    assert!(
        error.contains("etcd is serving after")
            && error.contains("API servers that list both nodes use both"),
        "{error}"
    );
}

/// Leaves a usable snapshot at `saved`.
fn snapshots_of_other_clusters_or_versions_are_rejected(bed: &Bed, node: &Node, saved: &Path) {
    let save = || bed.etcdctl(&node.client(), &["snapshot", "save", saved.to_str().unwrap()]);
    save();
    let error = has_cluster(saved, "kube-system", "kube-etcd", None).unwrap_err().to_string();
    assert!(
        error.contains(
            "does not contain /etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd"
        ),
        "{error}"
    );
    let object = r#"{"metadata": {"uid": "a"}}"#;
    bed.etcdctl(
        &node.client(),
        &["put", "/registry/etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd", object],
    );
    save();
    let check = |uid| {
        has_cluster(saved, "kube-system", "kube-etcd", uid).map_err(|error| error.to_string())
    };
    assert_eq!([check(None), check(Some("")), check(Some("a"))], [Ok(()), Ok(()), Ok(())]);
    assert!(
        check(Some("b")).unwrap_err().contains("etcd.database.coreos.com/overrule=AnotherCluster")
    );
    check_backup_version("3.6.16", saved).unwrap();
    assert!(
        check_backup_version("3.5.33", saved)
            .unwrap_err()
            .to_string()
            .contains("set spec.version of the EtcdCluster to 3.6.x first")
    );
}
