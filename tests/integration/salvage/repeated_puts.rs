//! A put that a client repeats after the end of the log looks like the log's own. The entries after
//! that one must not pass for the newest writes, also if no root page names the applied index.

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp};

use super::story::{Saved, Story};

/// Only root pages have this text.
const ROOT: &str = "consistent_index";
/// Fewer keys would lie in the root page.
const KEPT: usize = 100;

fn repeat(story: &Story, key: &str) {
    story.call(async |mut etcd| etcd.put(key, "same", None).await).unwrap();
}

/// A request that looks like [`repeat`], and writes nothing.
fn fail_to_put(story: &Story, key: &str) {
    let exists = Compare::version("missing", CompareOp::Greater, 0);
    let put = Txn::new().when([exists]).and_then([TxnOp::put(key, "same", None)]);
    assert!(!story.call(async |mut etcd| etcd.txn(put).await).unwrap().succeeded());
}

/// Adds entries that take no revision, so that the log seems long enough for the lost writes.
fn delete_nothing(story: &Story) {
    (0..5).for_each(|_| story.delete("missing", DeleteOptions::new()));
}

#[track_caller]
fn assert_keeps_database(story: &Story, short_log: Saved) {
    let stored = story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of(ROOT);
    let result = data.salvage(None);
    assert_eq!(result.json["complete"], false, "{}", result.json);
    result.has_state_of(&stored);
}

#[test]
#[ignore = "needs etcd"]
fn a_compaction_that_the_log_lacks_shows_its_lost_end() {
    for story in [Story::start(), Story::start_restored()] {
        story.put("kept", KEPT);
        delete_nothing(&story);
        repeat(&story, "repeated");
        story.put("changed", 1);
        let short_log = story.power_cut("short-log");
        story.put("changed", 1);
        repeat(&story, "repeated");
        story.compact();
        assert_keeps_database(&story, short_log);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_request_that_failed_does_not_take_the_replay_back() {
    let story = Story::start_restored();
    story.put("kept", KEPT);
    delete_nothing(&story);
    fail_to_put(&story, "repeated");
    story.put("changed", 1);
    let short_log = story.power_cut("short-log");
    story.put("changed", 1);
    repeat(&story, "repeated");
    assert_keeps_database(&story, short_log);
}

#[test]
#[ignore = "needs etcd"]
fn a_single_match_without_an_applied_index_is_not_complete() {
    let story = Story::start_restored();
    story.put("kept", KEPT);
    // The replay then cannot start before the request that fails.
    (0..2).for_each(|_| repeat(&story, "twice"));
    story.compact();
    delete_nothing(&story);
    fail_to_put(&story, "repeated");
    (0..2).for_each(|_| repeat(&story, "deleted"));
    let short_log = story.power_cut("short-log");
    story.delete("deleted", DeleteOptions::new());
    repeat(&story, "repeated");
    story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of(ROOT);
    assert_eq!(data.salvage(None).json["complete"], false);
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_ends_with_a_repeated_put_does_not_get_a_deleted_key_back() {
    let story = Story::start_restored();
    story.put("kept", KEPT);
    repeat(&story, "repeated");
    story.put("deleted", 1);
    let short_log = story.power_cut("short-log").without_database();
    story.delete("deleted/0", DeleteOptions::new());
    repeat(&story, "repeated");
    let backup = story.compacted_backup("backup");
    let result = short_log.salvage(Some(&backup));
    assert_eq!(result.json["complete"], false, "{}", result.json);
    result.has_state_of(&backup);
}
