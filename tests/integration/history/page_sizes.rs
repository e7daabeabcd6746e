//! bbolt takes the page size of the kernel, which on arm64 may be 16 or 64 KiB, and keeps it for the
//! life of the file. So an empty file with such pages makes any etcd write them.

use std::fs;

use etcd_operator_backup::history::Moment;
use etcd_operator_etcd::damage;
use etcd_operator_salvage::{Input, salvage};

use super::harness::{History, Writes, assert_serves};
use crate::doctor::harness::{Cluster, Machine as _, WITH_SYNCS, operator, text};
use crate::keeper::common::etcd_bin;

/// Two meta pages, an empty list of free pages, and an empty root.
fn empty_database(page_size: u32) -> Vec<u8> {
    let page = |id: u64, flags: u16, content: &[u8]| {
        let mut bytes = [&id.to_le_bytes()[..], &flags.to_le_bytes(), &[0; 6], content].concat();
        bytes.resize(page_size as usize, 0);
        bytes
    };
    let meta = |id: u64| {
        let start = [0xED0C_DAED, 2, page_size, 0].map(u32::to_le_bytes).concat();
        let fields = [start, [3, 0, 2, 4, id].map(u64::to_le_bytes).concat()].concat();
        let fnv = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let sum = fields.iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        page(id, 4, &[&fields[..], &sum.to_le_bytes()].concat())
    };
    [meta(0), meta(1), page(2, 16, &[]), page(3, 2, &[])].concat()
}

#[test]
#[ignore = "needs etcd; long"]
fn pages_of_16_and_64_kib_are_checked_analyzed_recorded_and_salvaged() {
    for page_size in [16 << 10, 64 << 10] {
        let (mut cluster, history, mut writes) =
            (Cluster::new(1, "http", &[WITH_SYNCS]), History::new(), Writes::new());
        let data = cluster.members[0].root.join("data");
        let (db, out) = (data.join("member/snap/db"), data.with_file_name("salvaged.db"));
        fs::create_dir_all(db.parent().unwrap()).unwrap();
        fs::write(&db, empty_database(page_size)).unwrap();
        cluster.start_all();
        let member = &cluster.members[0];
        member.put_all((0..300).map(|it| format!("/registry/secrets/shop/s{it}")), 4000);
        let revision = writes.make(member, 50).revision;
        member.etcdctl(&["compact", "--physical", &revision.to_string()]);
        let recording = history.record(&cluster);
        recording.says("took the snapshot");
        let state = writes.make(member, 50);
        history.reaches(state.revision, &recording);
        drop(recording);
        history.restore(Moment::Revision(state.revision), &state, &etcd_bin("etcd"));
        assert_eq!(member.doctor(&[]).has(&[]).outcome("Files"), "Passed");

        cluster.members[0].stop();
        let usage = operator().args(["snapshot", "usage"]).arg(&data).output().unwrap();
        assert!(usage.status.success() && text(&usage).contains("secrets"), "{}", text(&usage));
        assert_eq!(damage::of_database(&data), None);
        let mut bytes = fs::read(&db).unwrap();
        assert_eq!(bytes[24..28], page_size.to_le_bytes());
        bytes[..2 * page_size as usize].fill(0);
        fs::write(&db, bytes).unwrap();
        // Without the log, only the pages can have the keys.
        let input = Input { wal_dir: data.join("none"), ..Input::of(&data) };
        salvage(&input, None, &out).unwrap();
        assert_serves(&out, &state, &etcd_bin("etcd"));
    }
}
