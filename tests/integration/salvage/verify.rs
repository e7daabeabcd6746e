//! `snapshot verify` against etcdutl and etcd, on databases that were damaged before they were saved.
//!
//! Each case edits a real snapshot, and gives it right checksums again.

use std::fs;

use etcd_operator_test_etcd::temp_dir;
use etcd_operator_types::Sha256;

use super::cuts::served;
use super::etcd::Program;
use super::workload::Workload;
use crate::doctor::harness::{operator, text};
use crate::keeper::common::etcd_bin;

const PAGE: usize = 4096;
// The offsets in a meta page.
const VERSION: usize = 20;
const ROOT: usize = 32;
const FREE_LIST: usize = 48;
const END: usize = 56;
const CHECKSUM: usize = 72;

/// A snapshot without its digest.
#[derive(Clone)]
struct Database(Vec<u8>);

impl Database {
    fn meta(&self, field: usize) -> u64 {
        u64::from_le_bytes(*self.0[field..].first_chunk().unwrap())
    }

    fn with_meta(&self, field: usize, value: &[u8]) -> Self {
        let mut bytes = self.0.clone();
        for page in bytes.chunks_mut(PAGE).take(2) {
            page[field..][..value.len()].copy_from_slice(value);
            let fnv = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let sum = page[16..CHECKSUM].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
            page[CHECKSUM..][..8].copy_from_slice(&sum.to_le_bytes());
        }
        Self(bytes)
    }

    /// Appends an unused page, and then a free list with this count and these words.
    fn with_free_list(&self, count: u16, words: &[u64]) -> Self {
        let id = self.meta(END) + 1;
        let mut bytes = self.0.clone();
        bytes.resize(id as usize * PAGE, 0);
        bytes.extend([&id.to_le_bytes()[..], &[16, 0], &count.to_le_bytes(), &[0; 4]].concat());
        bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
        bytes.resize((id as usize + 1) * PAGE, 0);
        Self(bytes).with_meta(FREE_LIST, &id.to_le_bytes()).with_meta(END, &(id + 1).to_le_bytes())
    }

    /// Puts an `x` at a distance from each occurrence of a text.
    fn with_x_near(&self, wanted: &str, distance: isize) -> Self {
        let mut bytes = self.0.clone();
        for (at, window) in self.0.windows(wanted.len()).enumerate() {
            if window == wanted.as_bytes() {
                bytes[at.wrapping_add_signed(distance)] = b'x';
            }
        }
        Self(bytes)
    }
}

#[test]
#[ignore = "needs etcd"]
fn verify_rejects_what_etcd_fails_on_and_passes_a_sound_free_list() {
    let dir = temp_dir();
    let file = dir.path().join("snapshot.db");
    let program = Program::new(&etcd_bin("etcd"));
    let etcd = program.start(&dir.path().join("data"), &[]).unwrap();
    Workload::new(1, false).create(&etcd, 30);
    etcd.save(&file);
    let truth = etcd.keys(0).unwrap();
    drop(etcd);
    let bytes = fs::read(&file).unwrap();
    let db = Database(bytes[..bytes.len() - 32].to_vec());
    let unused = db.meta(END);
    let root = db.meta(ROOT);

    let sound = vec![
        ("no free list", db.clone()),
        ("an empty free list", db.with_free_list(0, &[])),
        ("a free list", db.with_free_list(1, &[unused])),
        ("a free list with a long count", db.with_free_list(u16::MAX, &[1, unused])),
    ];
    let damaged = vec![
        ("a leaf as the free list", db.with_meta(FREE_LIST, &root.to_le_bytes())),
        ("a free page in use", db.with_free_list(1, &[root])),
        ("an endless free list", db.with_free_list(u16::MAX, &[u64::MAX])),
        ("another file format", db.with_meta(VERSION, &[3])),
        ("a member without an ID", db.with_x_near(r#"{"id":"#, -1)),
        ("no cluster version", db.with_x_near("clusterVersion", 14)),
    ];
    for (is_sound, cases) in [(true, sound), (false, damaged)] {
        for (name, Database(bytes)) in cases {
            fs::write(&file, [&bytes[..], &Sha256::digest(&bytes)].concat()).unwrap();
            let restores = served(&program, &file, &[]).is_ok_and(|found| found == truth);
            assert_eq!(restores, is_sound, "etcd with {name}");
            let output = operator().args(["snapshot", "verify"]).arg(&file).output().unwrap();
            assert_eq!(output.status.success(), is_sound, "{name}: {}", text(&output));
        }
    }
}
