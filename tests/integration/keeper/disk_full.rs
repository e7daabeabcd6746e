//! A full file system, under both etcd's data and the keeper's own files.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use etcd_operator_bed::small_disk::SmallDisk;

use super::common::{Bed, wait_for};

/// Slightly more than two of etcd's log segments, which have 64 MB each.
const MEBIBYTES: u32 = 160;

/// Appends to this file until the disk is full.
fn fill(filler: &Path) {
    let mut filler = fs::OpenOptions::new().create(true).append(true).open(filler).unwrap();
    for chunk in [1 << 20, 4096] {
        let full = std::iter::repeat_with(|| filler.write_all(&vec![1; chunk]))
            .find_map(Result::err)
            .unwrap();
        assert_eq!(full.kind(), ErrorKind::StorageFull, "{full}");
    }
}

#[test]
#[ignore = "needs etcd and root; long"]
fn a_member_recovers_all_acknowledged_writes_once_there_is_free_space() {
    let bed = Bed::new();
    let at = bed.tmp.path().join("disk");
    fs::create_dir(&at).unwrap();
    let disk = SmallDisk::mount(at, MEBIBYTES).unwrap();
    let filler = disk.path().join("filler");
    fs::create_dir(bed.tmp.path().join("cp1")).unwrap();
    for folder in ["operator", "etcd"] {
        fs::create_dir(disk.path().join(folder)).unwrap();
        symlink(disk.path().join(folder), bed.tmp.path().join("cp1").join(folder)).unwrap();
    }
    let node = bed.bootstrapped("cp1");
    fill(&filler);
    let value = "x".repeat(100_000);
    let mut written = 0;
    while bed.try_etcdctl(&node.client(), &["put", &format!("key-{written}"), &value]).is_ok() {
        written += 1;
        assert!(written < 1_000, "100 MB fit on a full disk");
    }
    println!("{written} writes were acknowledged on the full disk");
    // Meanwhile the keeper keeps restarting etcd, although it cannot save its state.
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(node.probe("/livez"), Some(200), "{}", node.log());
    fs::remove_file(filler).unwrap();
    node.wait_ready();
    wait_for(
        "a write",
        || node.log(),
        || bed.try_etcdctl(&node.client(), &["put", "later", "x"]).ok(),
    );
    for n in 0..written {
        let found = bed.etcdctl(&node.client(), &["get", &format!("key-{n}"), "--keys-only"]);
        assert_eq!(found["count"], 1, "key-{n} was acknowledged, and is gone");
    }
}
