//! The readers of the log and of the database, on a real etcd's files.

use std::fs;
use std::os::unix::fs::FileExt;

use etcd_operator_etcd::db::{Db, DbError};
use etcd_operator_etcd::wal::{Damage, DataDir, classify, position};
use etcd_operator_test_etcd::Member;
use etcd_operator_types::MinorVersion;

use super::common::{Bed, wait_for};

#[test]
#[ignore = "needs etcd"]
fn a_real_log_names_its_owner_and_has_the_position_that_etcd_reports() {
    let mut bed = Bed::with_boot();
    let client = bed.boot().url.clone();
    bed.put_all(&client, (0..20).map(|number| format!("k{number}")), &"v".repeat(200));
    let status = bed.etcdctl(&client, &["endpoint", "status"])[0]["Status"].clone();
    let (cluster, member) = (
        status["header"]["cluster_id"].as_u64().unwrap(),
        status["header"]["member_id"].as_u64().unwrap(),
    );
    bed.boot.as_mut().unwrap().stop();
    let data = bed.boot().data();
    let DataDir::Intact(owner) = classify(&data).unwrap() else { panic!("not intact") };
    assert_eq!((owner.cluster.0, owner.member.0), (cluster, member));
    let got = position(&data.join("member/wal")).unwrap();
    eprintln!("{got:?}, etcd reported {status}");
    assert!(
        got.last_index >= status["raftIndex"].as_u64().unwrap() && got.commit <= got.last_index
    );
    assert_eq!(
        (got.term, got.vote, got.torn),
        (status["raftTerm"].as_u64().unwrap(), member, false)
    );

    // A power loss may truncate the log at any byte. That must never cause a panic, a longer log or
    // another owner.
    let segment = data.join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&segment).unwrap();
    let written = bytes.iter().rposition(|b| *b != 0).unwrap() + 1;
    for length in 0..written {
        fs::write(&segment, &bytes[..length]).unwrap();
        match classify(&data).unwrap() {
            DataDir::Intact(cut) => assert_eq!(cut, owner),
            DataDir::Damaged(Damage::Wal(_)) => assert!(length < 256, "{length}"),
            other => panic!("{length}: {other:?}"),
        }
        if let Ok(cut) = position(&data.join("member/wal")) {
            assert!(cut.last_index <= got.last_index);
        }
    }
    fs::remove_file(&segment).unwrap();
    assert_eq!(classify(&data).unwrap(), DataDir::Damaged(Damage::DbWithoutWal));
}

#[test]
#[ignore = "needs etcd"]
fn an_etcd_killed_in_its_very_first_start_leaves_a_database_without_a_log() {
    let mut etcd = Member::new("new", "http");
    etcd.set_flag("unsafe-no-fsync", false);
    let data = etcd.data();
    // This peer accepts connections but never responds, so etcd hangs after creating its database.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let both = format!("{},old=http://{}", etcd.as_peer(), silent.local_addr().unwrap());
    etcd.set_flag("initial-cluster", both);
    etcd.set_flag("initial-cluster-state", "existing");
    etcd.start();
    wait_for("a database", String::new, || data.join("member/snap/db").exists().then_some(()));
    etcd.stop();
    assert_eq!(classify(&data).unwrap(), DataDir::Damaged(Damage::DbWithoutWal));
}

#[test]
#[ignore = "needs etcd; soak"]
fn a_real_database_is_read_while_its_etcd_writes_it() {
    let mut bed = Bed::with_boot();
    let client = bed.boot().url.clone();
    let file = bed.boot().data().join("member/snap/db");
    let value = |key: &str| {
        Db::open(&file).unwrap().newest(|found| found.ends_with(key.as_bytes())).unwrap()
    };
    let put = |key: &str, value: &str| drop(bed.etcdctl(&client, &["put", key, value]));
    // etcd commits its database every 100 ms.
    let until = |key: &str, wanted: Option<&str>| {
        let is_stored = || (value(key).as_deref() == wanted.map(str::as_bytes)).then_some(());
        wait_for(&format!("{key} is {wanted:?}"), String::new, is_stored);
    };
    put("/a/first", "x");
    until("/first", Some("x"));
    // etcd sets the cluster version a few seconds after its start.
    wait_for("its version", String::new, || {
        (Db::open(&file).unwrap().version().unwrap() == Some(MinorVersion(3, 6))).then_some(())
    });
    assert_eq!(value("/second"), None);
    // Write a value that exceeds a page, and enough keys for a tree of pages.
    let large = "y".repeat(20_000);
    put("/a/large", &large);
    bed.put_all(&client, (0..300).map(|number| format!("/a/{number}")), &"v".repeat(300));
    put("/a/first", "z");
    until("/first", Some("z"));
    until("/large", Some(&large));
    until("/0", Some(&"v".repeat(300)));
    bed.etcdctl(&client, &["del", "/a/first"]);
    until("/first", None);
    bed.boot.as_mut().unwrap().stop();
    let whole = fs::read(&file).unwrap();
    let copy = bed.tmp.path().join("copy.db");
    let open = |bytes: &[u8]| {
        fs::write(&copy, bytes).unwrap();
        Db::open(&copy)
    };
    assert!(matches!(open(&whole[..8 << 10]), Err(DbError::Truncated { .. })));
    assert!(matches!(open(&[7; 100_000]), Err(DbError::NoMetaPage)));
    // Any damage must yield an error or a value, and never a panic.
    open(&whole).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&copy).unwrap();
    let mut damaged = 0;
    for at in (2..whole.len() >> 12)
        .flat_map(|page| [0, 8, 10, 12, 16, 20, 24, 28].map(|at| (page << 12) + at))
    {
        file.write_all_at(&[0xff; 4], at as u64).unwrap();
        damaged += usize::from(Db::open(&copy).unwrap().newest(|found| found == b"/a/0").is_err());
        file.write_all_at(&whole[at..at + 4], at as u64).unwrap();
    }
    assert!(damaged > 0);
}
