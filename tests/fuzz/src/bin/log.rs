//! Fuzzes the readers of etcd's WAL. None may panic or hang, and after `commit_all` every entry is
//! committed.
#![no_main]
#![allow(missing_docs, clippy::expect_used, reason = "a setup failure aborts the run")]

use etcd_operator_etcd::wal;
use etcd_operator_fuzz::{folder, sealed_log};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Some((how, log)) = input.split_first() else { return };
    let log = if how % 4 == 0 { log.to_vec() } else { sealed_log(log) };
    let dir = folder("log");
    let wal_dir = dir.join("member/wal");
    std::fs::create_dir_all(&wal_dir).expect("a folder");
    std::fs::create_dir_all(dir.join("member/snap")).expect("a folder");
    std::fs::write(dir.join("member/snap/db"), "db").expect("written");
    std::fs::write(wal_dir.join("0000000000000000-0000000000000000.wal"), log).expect("written");
    let _ = wal::classify(&dir);
    let _ = wal::last_index(&wal_dir);
    let _ = wal::has_v2_requests(&wal_dir);
    let _ = wal::history(&wal_dir);
    if let Ok(committed) = wal::commit_all(&wal_dir) {
        let now = wal::position(&wal_dir).expect("the log is still readable");
        assert_eq!(now, committed);
        assert_eq!(now.commit, now.last_index);
    }
});
