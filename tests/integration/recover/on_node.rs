//! `recover` on a node, with real etcds under real keepers: members whose certificates have all ended find each other again; whom `renew-certs` refuses; and what
//! `from-snapshot` and `retire` look at.
//!
//! Needs `ETCD_BIN` (see tests/tools.sh), and the keeper's example.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_operator_agent::restore::has_cluster;
use etcd_operator_node::ARCHIVE_LIMIT;
use etcd_operator_node::recover::starts_with;
use etcd_operator_pki::{is_due, names};
use etcd_operator_types::KeeperPhase;

use crate::keeper::common::{Bed, Node, Plain, etcd_bin, pki, port, wait_for};

/// `recover …` on a node; what it printed, and whether it succeeded.
fn recover(node: &Node, args: &[&str]) -> Result<String, String> {
    let root = |path: &Path| path.ancestors().nth(2).unwrap().to_owned();
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd-operator"));
    command.arg("recover").args(args).args(["--node", &node.name]);
    command
        .arg("--operator-root")
        .arg(root(&node.paths.dir))
        .arg("--data-root")
        .arg(root(&node.paths.data));
    let out = command.output().unwrap();
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    println!("--- {}: recover {}\n{text}", node.name, args.join(" "));
    if out.status.success() { Ok(text) } else { Err(text) }
}

fn renew(node: &Node, ca_key: &Path, more: &[&str]) -> Result<String, String> {
    recover(node, &[&["renew-certs", "--ca-key", ca_key.to_str().unwrap()], more].concat())
}

/// A file of the installer's.
fn file(bed: &Bed, name: &str, text: &str) -> PathBuf {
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

fn all(node: &Node) -> [String; 4] {
    ["ca", "peer", "server", "client"].map(|name| certificate(node, name))
}

fn now_ms() -> u64 {
    etcd_operator_keeper::clock::unix_millis()
}

#[test]
fn members_whose_certificates_have_all_ended_come_back_with_their_data() {
    let bed = Bed::new();
    let ca_key = file(&bed, "ca.key", &bed.ca.key);
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let stored = |text: &str| {
        bed.etcdctl(&nodes[0].client(), &["put", "/registry/secrets/kube-system/etcd-ca", text])
    };
    // Of an earlier CA.
    stored(&secret(&pki::Ca::new().key));
    stored(&secret(&bed.ca.key));
    bed.etcdctl(&nodes[0].client(), &["put", "key", "acknowledged"]);
    nodes.iter_mut().for_each(Node::power_off);
    for node in &mut nodes {
        bed.ca.expire(&node.paths.pki());
        node.start_keeper();
    }
    for node in &nodes {
        node.wait_phase(KeeperPhase::Running, "ColdStart");
        wait_for(
            "a peer that is turned away",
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
    // It looks like a lost quorum, and is none.
    let why = recover(&nodes[0], &["from-survivor", "--may-lose-writes"]).unwrap_err();
    assert!(why.contains("renew-certs"), "{why}");

    let pids: Vec<u32> = nodes.iter().map(Node::etcd_pid).collect();
    renew(&nodes[0], &ca_key, &[]).unwrap();
    // The others have the key in their data.
    for node in &nodes[1..] {
        recover(node, &["renew-certs"]).unwrap();
    }
    nodes.iter().for_each(Node::wait_ready);
    assert_eq!(bed.etcdctl(&nodes[2].client(), &["get", "key"])["count"], 1);
    bed.etcdctl(&nodes[1].client(), &["put", "key", "later"]);
    assert_eq!(nodes.iter().map(Node::etcd_pid).collect::<Vec<_>>(), pids, "none was restarted");
    let inspected = recover(&nodes[0], &["inspect"]).unwrap();
    assert!(
        inspected.contains("the cluster has quorum") && inspected.contains("all valid"),
        "{inspected}"
    );
}

#[test]
fn a_ca_that_has_ended_itself_gets_a_new_certificate_of_its_key() {
    let bed = Bed::new();
    let ca_key = file(&bed, "ca.key", &bed.ca.key);
    let mut node = bed.bootstrapped("cp1");
    bed.etcdctl(&node.client(), &["put", "key", "acknowledged"]);
    node.stop_keeper();
    fs::write(node.paths.pki().join("ca.crt"), bed.ca.again(2010, 2020)).unwrap();
    node.start_keeper();
    node.wait_ready();
    bed.try_etcdctl(&node.client(), &["get", "key"]).unwrap_err();
    let why = renew(&node, &ca_key, &[]).unwrap_err();
    assert!(
        why.contains("the CA's own certificate expired at 2020-01-01") && why.contains("--ca-cert"),
        "{why}"
    );
    let new = file(&bed, "new.crt", &bed.ca.again(2015, 2999));
    let said = renew(&node, &ca_key, &["--ca-cert", new.to_str().unwrap()]).unwrap();
    assert!(said.contains("Restart it on this node"), "{said}");
    // As the command says.
    node.stop_keeper();
    node.start_keeper();
    node.wait_ready();
    assert_eq!(bed.etcdctl(&node.client(), &["get", "key"])["count"], 1);
}

#[test]
fn only_what_is_due_is_signed_anew_and_names_what_it_did() {
    let bed = Bed::new();
    let ca_key = file(&bed, "ca.key", &bed.ca.key);
    let node = bed.node("cp1");
    node.write_order();
    bed.ca.expire(&node.paths.pki());
    let ended = all(&node);
    let said = renew(&node, &ca_key, &["--dry-run"]).unwrap();
    assert!(
        said.contains("peer.crt expired at 2021-01-01T00:00:00Z: would be renewed for 127.0.0.1"),
        "{said}"
    );
    assert_eq!(all(&node), ended);
    renew(&node, &ca_key, &[]).unwrap();
    let new = all(&node);
    for (n, kind) in ["ca", "peer", "server", "client"].into_iter().enumerate() {
        assert_eq!(new[n] == ended[n], kind == "ca", "{kind}");
        assert!(kind == "ca" || !is_due(&new[n], now_ms()), "{kind}");
        let loopback: Vec<std::net::IpAddr> = vec!["127.0.0.1".parse().unwrap()];
        assert_eq!(names(&new[n]).0, if n == 0 || n == 3 { vec![] } else { loopback }, "{kind}");
    }
    let said = renew(&node, &ca_key, &[]).unwrap();
    assert!(said.contains("unchanged") && !said.contains("renewed"), "{said}");
    assert_eq!(all(&node), new);
    // One that was lost or torn is made anew, and the others stay.
    fs::write(node.paths.pki().join("server.crt"), "torn").unwrap();
    renew(&node, &ca_key, &[]).unwrap();
    let mended = all(&node);
    assert_eq!((&mended[1], &mended[3]), (&new[1], &new[3]));
    assert!(!is_due(&mended[2], now_ms()));
    renew(&node, &ca_key, &["--address=10.0.0.7,fd00::7"]).unwrap();
    let moved = all(&node);
    let wanted: Vec<std::net::IpAddr> =
        ["127.0.0.1", "10.0.0.7", "fd00::7"].map(|ip| ip.parse().unwrap()).into();
    assert_eq!((names(&moved[1]).0, names(&moved[2]).0), (wanted.clone(), wanted));
    assert_eq!(moved[3], mended[3], "a client's names nothing");
    renew(&node, &ca_key, &["--force"]).unwrap();
    assert!(all(&node).iter().zip(&moved).skip(1).all(|(forced, before)| forced != before));
}

#[test]
fn what_nobody_would_take_is_not_signed() {
    let bed = Bed::new();
    let (ca_key, ca_cert) =
        (file(&bed, "ca.key", &bed.ca.key), file(&bed, "ca.crt", &bed.ca.certificate));
    let other = pki::Ca::new();
    let (other_key, other_cert) =
        (file(&bed, "other.key", &other.key), file(&bed, "other.crt", &other.certificate));
    let node = bed.node("cp1");
    let refused = |ca_key: &Path, more: &[&str], word: &str| {
        let before = all(&node);
        let why = renew(&node, ca_key, more).unwrap_err();
        assert!(why.contains(word), "{word}: {why}");
        assert_eq!(all(&node), before, "{word}");
    };
    refused(&ca_key, &[], "there is no member on this node");
    node.write_order();
    bed.ca.expire(&node.paths.pki());
    let with = |cert: &Path| format!("--ca-cert={}", cert.display());
    refused(&other_key, &[&with(&other_cert)], "is not the CA that this node's member trusts");
    refused(&other_key, &[&with(&ca_cert)], "the key does not belong to the certificate");
    refused(&other_key, &[], "the key does not belong to the certificate");
    refused(&file(&bed, "torn.key", "torn"), &[], "the key cannot be used");
    refused(&bed.tmp.path().join("nowhere.key"), &[], "nowhere.key: No such file");
    refused(&ca_key, &[&with(&bed.tmp.path().join("nowhere.crt"))], "nowhere.crt: No such file");
    let leaf = node.paths.pki().join("peer.crt");
    refused(&ca_key, &[&with(&leaf)], "is not the CA");
    let why = recover(&node, &["renew-certs"]).unwrap_err();
    assert!(why.contains("--ca-key"), "there is no data yet: {why}");
    // All or nothing.
    let key = node.paths.pki().join("client.key");
    let client = fs::read(&key).unwrap();
    fs::write(&key, "torn").unwrap();
    refused(&ca_key, &[], "client.key");
    fs::write(&key, client).unwrap();
    renew(&node, &ca_key, &[&with(&ca_cert)]).unwrap();
}

#[test]
fn a_recovery_looks_first_whether_it_can_end_well_and_last_whether_it_is_alone() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let saved = bed.tmp.path().join("saved.db");
    let save = || bed.etcdctl(&nodes[0].client(), &["snapshot", "save", saved.to_str().unwrap()]);
    save();
    let why = has_cluster(&saved, "kube-system", "kube-etcd", None).unwrap_err();
    assert!(
        why.contains(
            "does not contain /etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd"
        ),
        "{why}"
    );
    let object = r#"{"metadata": {"uid": "a"}}"#;
    bed.etcdctl(
        &nodes[0].client(),
        &["put", "/registry/etcd.database.coreos.com/etcdclusters/kube-system/kube-etcd", object],
    );
    save();
    let of = |uid| has_cluster(&saved, "kube-system", "kube-etcd", uid);
    assert_eq!([of(None), of(Some("")), of(Some("a"))], [Ok(()), Ok(()), Ok(())]);
    assert!(
        of(Some("b")).unwrap_err().contains("etcd.database.coreos.com/overrule=AnotherCluster")
    );
    assert_eq!(starts_with("3.6.16", &saved), Ok(()));
    assert!(
        starts_with("3.5.33", &saved)
            .unwrap_err()
            .contains("set spec.version of the EtcdCluster to 3.6.x first")
    );

    nodes[0].wait_state("the others' endpoints", |state| state.known_endpoints.len() == 3);
    bed.remove(&nodes[0].client(), &nodes[2].member_id());
    nodes[2].wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    nodes[1].power_off();
    assert!(recover(&nodes[2], &["retire"]).unwrap().contains("there is nothing to retire"));

    // All of them are at one address here.
    let args = ["from-snapshot", saved.to_str().unwrap(), "--gone=10.0.0.2,10.0.0.3"];
    let old = nodes[0].paths.archive().join("old");
    fs::create_dir_all(nodes[0].paths.archive()).unwrap();
    fs::File::create(&old).unwrap().set_len(ARCHIVE_LIMIT).unwrap();
    let why = recover(&nodes[0], &args).unwrap_err();
    assert!(
        why.contains("Delete archived data that is no longer needed")
            && !nodes[0].paths.recovery_order().exists(),
        "{why}"
    );
    fs::remove_file(old).unwrap();

    // Another node is recovered at the same time.
    let beside = nodes[1].client();
    let why = std::thread::scope(|scope| {
        let recovery = scope.spawn(|| recover(&nodes[0], &args));
        wait_for("the order", String::new, || {
            nodes[0].paths.recovery_order().exists().then_some(())
        });
        let _other =
            Plain::start_at(&bed, "other", &beside, &format!("https://127.0.0.1:{}", port()));
        recovery.join().unwrap().unwrap_err()
    });
    assert!(
        why.contains("etcd is serving after")
            && why.contains("API servers that list both nodes use both"),
        "{why}"
    );
}
