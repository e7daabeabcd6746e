//! Fuzzes the offline reader of etcd's database, which must not panic or hang.
#![no_main]
#![allow(missing_docs, clippy::expect_used, reason = "a setup failure aborts the run")]

use etcd_operator_etcd::db::Db;
use etcd_operator_fuzz::{folder, sealed_db};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let path = folder("db").join("db");
    std::fs::write(&path, sealed_db(input)).expect("written");
    if let Ok(mut db) = Db::open(&path) {
        let _ = db.keys();
        let _ = db.newest(|key| key.starts_with(b"/registry/secrets/"));
    }
});
