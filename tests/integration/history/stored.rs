//! Stored continuous backups of a cluster that was restored by hand. The fixtures' READMEs say how
//! they were made.

use std::collections::BTreeMap;

use etcd_operator_backup::Identities;
use etcd_operator_etcd::db::{Db, DbError, field};

use super::commands::{snapshot, text};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
pub const KEY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-3/test-key.txt");

pub fn keys() -> Identities {
    std::fs::read_to_string(KEY).unwrap().parse().unwrap()
}

/// Extracts a moment, and counts its keys by their prefixes.
#[track_caller]
fn content(dir: &str, flags: &[&str]) -> String {
    let out = tempfile::tempdir().unwrap();
    let file = out.path().join("out.db");
    snapshot(&[&["get", dir, text(&file), "-i", KEY], flags].concat(), 0, "");
    let mut counts = BTreeMap::<String, usize>::new();
    let count = |_: &[u8], record: &[u8]| {
        let key = String::from_utf8_lossy(field(record, 1)[0]);
        *counts.entry(key.split('/').next().unwrap().into()).or_default() += 1;
        Ok(())
    };
    Db::open(&file).unwrap().records::<DbError>(b"key", count).unwrap();
    Vec::from_iter(counts.iter().map(|(prefix, count)| format!("{count} {prefix}"))).join(", ")
}

#[test]
fn both_histories_of_format_4_are_restored() {
    for name in ["continuous", "encrypted"] {
        let dir = &format!("{FIXTURES}/format-4/{name}");
        snapshot(&["verify", dir, "-i", KEY, "-o", "json"], 0, r#""history":1"#);
        assert_eq!(content(dir, &[]), "5 common, 2 later, 40 new");
        assert_eq!(content(dir, &["--to", "26"]), "5 common, 20 old");
    }
}

#[test]
fn a_recording_that_was_resumed_without_a_comparison_opens_whole() {
    let dir = &format!("{FIXTURES}/format-3/resumed");
    snapshot(&["verify", dir, "-i", KEY], 0, "");
    assert_eq!(content(dir, &["--to", "36"]), "5 common, 10 new, 20 old");
}

#[test]
fn two_histories_that_were_recorded_as_one_are_not_mixed() {
    let dir = &format!("{FIXTURES}/format-3/mixed");
    assert_eq!(content(dir, &["--to", "36"]), "5 common, 30 new");
    assert_eq!(content(dir, &["--to", "26"]), "5 common, 20 old");
    assert_eq!(content(dir, &[]), "5 common, 40 new");
    snapshot(&["verify", dir, "-i", KEY], 1, "differ from the next snapshot");
}

#[test]
fn a_later_snapshot_with_a_lower_revision_is_not_passed_over() {
    let dir = &format!("{FIXTURES}/format-3/late");
    let out = tempfile::tempdir().unwrap();
    snapshot(&["get", dir, text(&out.path().join("out.db")), "-i", KEY], 1, "name its file");
    snapshot(&["verify", dir, "-i", KEY], 1, "--to 26");
    assert_eq!(content(dir, &["--to", "26"]), "5 common, 20 old");
}
