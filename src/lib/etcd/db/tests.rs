//! The readers share one walk, and differ in the damage that they tolerate.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;

use prost::Message as _;
use tempfile::NamedTempFile;

use super::format::{HEADER, KEY_BUCKET};
use super::tree::Node;
use super::{Db, DbError, KeyValue, Writer, revision_of};

/// Enough revisions for two levels of branches, and for several runs of a scan.
const NEWEST: i64 = 3000;

fn database() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    let mut writer = Writer::new(file.reopen().unwrap()).unwrap();
    for revision in 2..=NEWEST {
        let name = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        let record = KeyValue {
            key: "k".into(),
            modified: revision,
            value: vec![0_u8; 900].into(),
            ..KeyValue::default()
        };
        writer.put(&name, &record.encode_to_vec()).unwrap();
    }
    writer.end_bucket(KEY_BUCKET).unwrap();
    writer.put(b"consistent_index", &[0; 8]).unwrap();
    writer.end_bucket(b"meta").unwrap();
    writer.finish_database().unwrap();
    file
}

fn copied(db: &Db) -> Result<Vec<i64>, DbError> {
    let mut revisions = Vec::new();
    db.records::<DbError>(KEY_BUCKET, |name, _| {
        revisions.push(revision_of(name));
        Ok(())
    })?;
    Ok(revisions)
}

fn scanned(db: &mut Db) -> Result<Vec<i64>, DbError> {
    let mut revisions = Vec::new();
    db.scan(|record| {
        revisions.push(record.revision);
        ControlFlow::Continue(())
    })?;
    Ok(revisions)
}

fn root_of_revisions(db: &Db) -> u64 {
    let bytes = db.revisions().unwrap().unwrap();
    Node::root(&bytes).id()
}

/// The offset in the file of a page's first element.
fn first_element(db: &Db, page: u64) -> u64 {
    page * db.meta.page_size + HEADER as u64
}

fn assert_whole_reads_fail_at(db: &mut Db, page: u64) {
    for error in [copied(db).unwrap_err(), scanned(db).unwrap_err(), db.verify().unwrap_err()] {
        assert!(matches!(error, DbError::Damaged(id) if id == page), "{error}");
    }
}

#[test]
fn an_intact_tree_is_read_whole_in_both_orders() {
    let file = database();
    let mut db = Db::open(file.path()).unwrap();
    assert_eq!(copied(&db).unwrap(), Vec::from_iter(2..=NEWEST));
    assert_eq!(scanned(&mut db).unwrap(), Vec::from_iter((2..=NEWEST).rev()));
    let pages = db.verified_pages().unwrap().len() as u64;
    let totals = db.scan(|_| ControlFlow::Continue(())).unwrap();
    assert_eq!(totals.in_use, pages * db.meta.page_size);
}

#[test]
fn only_a_search_tolerates_an_unreadable_name_in_a_branch() {
    let file = database();
    let mut db = Db::open(file.path()).unwrap();
    let root = root_of_revisions(&db);
    file.as_file().write_all_at(&[0x7f; 4], first_element(&db, root)).unwrap();
    assert_eq!(db.keys().unwrap().revision, NEWEST);
    assert_whole_reads_fail_at(&mut db, root);
}

#[test]
fn a_cycle_fails_the_readers_that_reach_it() {
    let file = database();
    let mut db = Db::open(file.path()).unwrap();
    let root = root_of_revisions(&db);
    // The root becomes its own first child.
    file.as_file().write_all_at(&root.to_le_bytes(), first_element(&db, root) + 8).unwrap();
    assert_eq!(db.revision().unwrap(), NEWEST);
    assert_whole_reads_fail_at(&mut db, root);
}
