//! The archive: who can open it, and where its files may go.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use etcd_operator_backup::keys::{Flag, Sealed};
use etcd_operator_backup::{Error, Identities};
use etcd_operator_types::{Sha256, hex};
use jiff::Timestamp;
use tar::EntryType;

use super::harness::{FIXTURE, Machine, TOKEN, UID, fixture_bundle, seal, stdout};
use crate::history::commands::snapshot;
use crate::history::stored::{KEY, keys as identities};
use crate::keeper::common::other_etcd;

fn age() -> Command {
    Command::new(other_etcd("age").with_file_name("age"))
}

#[test]
fn the_keys_of_format_4_are_listed_and_fit() {
    snapshot(&["list", FIXTURE], 0, "keys: of node cp1");
    snapshot(&["verify", FIXTURE], 0, "the saved keys were not compared");
    snapshot(&["verify", FIXTURE, "-i", KEY, "-o", "json"], 0, r#""fits":true"#);
    let report = snapshot(&["verify", FIXTURE, "-i", KEY], 0, "the keys fit");
    assert_eq!(report.matches("proven: decrypted").count(), 7, "{report}");
    assert!(!report.contains("not proven"), "{report}");
}

#[test]
fn only_a_recipient_sees_a_secret() {
    let mut bundle = fixture_bundle();
    bundle.api_server.env.push(Flag { name: "PASSWORD".into(), value: TOKEN.into() });
    assert!(bundle.seal(UID, &[], Timestamp::now()).is_err());
    let sealed = seal(&bundle, Timestamp::now());
    let json = serde_json::to_string(&sealed).unwrap();
    let received: Sealed = serde_json::from_str(&json).unwrap();
    assert_eq!(received.open(&identities()).unwrap(), bundle);

    let refusal = sealed.open(&Identities::generate()).unwrap_err().to_string();
    assert!(refusal.contains(&identities().recipients()[0]), "{refusal}");
    let archive = String::from_utf8_lossy(&sealed.archive);
    assert_eq!(archive.matches("-> X25519 ").count(), 1);
    let visible = format!("{bundle:?} {json} {archive} {refusal}");
    let token_as_numbers = format!("{:?}", TOKEN.as_bytes());
    for secret in ["PRIVATE KEY", TOKEN, token_as_numbers.trim_matches(['[', ']'])] {
        assert!(!visible.contains(secret), "{secret}");
    }
}

#[test]
#[ignore = "needs age"]
fn age_and_tar_open_it() {
    let bundle = fixture_bundle();
    let machine = Machine::blank();
    machine.write("/keys.age", seal(&bundle, Timestamp::now()).archive);
    let decrypt = ["-d", "-i", KEY, "-o", "keys.tar", "keys.age"];
    stdout(age().current_dir(machine.root()).args(decrypt)).unwrap();
    stdout(Command::new("tar").current_dir(machine.root()).args(["-xf", "keys.tar"])).unwrap();
    for file in &bundle.files {
        assert!(fs::read(machine.path(&file.path)).unwrap() == file.content(), "{file:?}");
    }
    assert!(machine.read("/control-plane.json").contains("encryption-provider-config"));
}

#[test]
#[ignore = "needs age"]
fn links_and_paths_that_leave_the_archive_are_refused() {
    let bundle = fixture_bundle();
    let index = serde_json::to_vec(&bundle).unwrap();
    let open_with = |name: &str, kind: EntryType| {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, kind) in [("control-plane.json", EntryType::Regular), (name, kind)] {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_mode(0o4777);
            header.set_size(index.len() as u64);
            header.set_cksum();
            tar.append(&header, index.as_slice()).unwrap();
        }
        let machine = Machine::blank();
        machine.write("/keys.tar", tar.into_inner().unwrap());
        let encrypted = age().args(["-e", "-i", KEY]).arg(machine.path("/keys.tar")).output();
        let mut sealed = seal(&bundle, Timestamp::now());
        sealed.archive = encrypted.unwrap().stdout;
        sealed.version.bytes = sealed.archive.len() as u64;
        sealed.version.sha256 = hex(&Sha256::digest(&sealed.archive));
        sealed.open(&identities())
    };
    assert_eq!(open_with("etc/file", EntryType::Regular).unwrap().files[0].mode, 0o600);
    for (name, kind) in [
        ("etc/../../file", EntryType::Regular),
        ("/etc/file", EntryType::Regular),
        ("control-plane.json", EntryType::Regular),
        ("etc/file", EntryType::Symlink),
        ("etc/file", EntryType::Link),
    ] {
        assert!(matches!(open_with(name, kind), Err(Error::Damaged(_))), "{name} {kind:?}");
    }
}

#[test]
fn unpacking_replaces_nothing_stays_below_the_root_and_can_be_repeated() {
    let bundle = fixture_bundle();
    let machine = Machine::blank();
    let tokens = "/srv/extra/tokens.csv";
    machine.write(tokens, "of another cluster");
    assert_eq!(bundle.conflicts(machine.root()).unwrap(), [Path::new(tokens)]);
    assert!(bundle.unpack(machine.root()).unwrap_err().to_string().contains(tokens));
    assert!(!machine.path("/etc").exists());
    assert_eq!(machine.read(tokens), "of another cluster");

    fs::remove_file(machine.path(tokens)).unwrap();
    let outside = Machine::blank();
    machine.link("/etc/kubernetes/pki", outside.root().to_str().unwrap());
    bundle.unpack(machine.root()).unwrap();
    bundle.unpack(machine.root()).unwrap();
    assert_eq!(fs::read_dir(outside.root()).unwrap().count(), 0);
    let pki = machine.path(outside.root());
    let mode = |name| pki.join(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!([mode("ca.crt"), mode("ca.key")], [0o644, 0o600]);
}
