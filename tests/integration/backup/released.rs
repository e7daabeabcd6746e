//! Restores a backup that the released version took.

use std::process::Command;

use etcd_operator_test_etcd::{Member, etcd_bin};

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
    let mut etcd = Member::new("default", "http");
    let mut restore = Command::new(crate::operator_path());
    restore
        .args(["snapshot", "restore"])
        .arg(backup)
        .arg(etcd.data())
        .arg("--etcdutl")
        .arg(etcd_bin("etcdutl"));
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{restored:?}");

    etcd.start_alone();
    let read = etcd.call(async |client| client.get("greeting", None).await.unwrap());
    assert_eq!(read.kvs()[0].value_str().unwrap(), "written before the backup");
}
