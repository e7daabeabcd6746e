//! Restores a backup that the released version took.

use std::process::{Command, Stdio};

use crate::keeper::common::etcd_bin;
use crate::ports;
use crate::wait::timeout_flag;

#[test]
#[ignore = "needs etcd"]
fn a_backup_of_the_release_restores_into_an_etcd_that_serves_its_data() {
    let backups =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-1/backups"))
            .unwrap();
    let backup = backups
        .map(|entry| entry.unwrap().path())
        .find(|file| file.extension().unwrap() == "zst")
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut restore = Command::new(crate::operator_path());
    restore
        .args(["snapshot", "restore"])
        .arg(backup)
        .arg(&data)
        .arg("--etcdutl")
        .arg(etcd_bin("etcdutl"));
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{restored:?}");

    let [client, peer] =
        [ports::reserve(1), ports::reserve(1)].map(|port| format!("http://127.0.0.1:{port}"));
    let urls = [
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
    ];
    let mut etcd = Command::new(etcd_bin("etcd"))
        .arg("--data-dir")
        .arg(&data)
        .args(urls)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let get = [
        "--endpoints",
        &client,
        &timeout_flag("dial-timeout"),
        &timeout_flag("command-timeout"),
        "get",
        "greeting",
        "--print-value-only",
    ];
    let read = Command::new(etcd_bin("etcdctl")).args(get).output();
    etcd.kill().unwrap();
    etcd.wait().unwrap();
    let read = read.unwrap();
    assert_eq!(
        String::from_utf8_lossy(&read.stdout).trim(),
        "written before the backup",
        "{read:?}"
    );
}
