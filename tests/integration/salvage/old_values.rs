//! A salvage does not replay entries that are older than the database, and still replays newer ones.

use etcd_client::{DeleteOptions, PutOptions};

use super::story::{Saved, Story};

const CHANGED: &[u8] = b"changed/0";

/// Loses the end of a log that has a request to delete `range/last`, which has deleted nothing, and
/// after it a put of `changed/0`. The database has what `later` does, and then really deletes
/// `range/last`. Its earlier records are lost, so only that tombstone looks like an entry.
fn assert_keeps_later_change(
    story: &Story,
    damage_log: impl Fn(Saved) -> Saved,
    later: impl Fn(&Story),
) {
    story.delete("range/last", DeleteOptions::new());
    story.put("changed", 1);
    let short_logs = ["first", "second"].map(|name| damage_log(story.power_cut(name)));
    assert!(story.create("range/last"));
    (0..200).for_each(|number| assert!(story.create(&format!("filler/{number}"))));
    story.delete("filler/", DeleteOptions::new().with_prefix());
    later(story);
    story.delete("range/last", DeleteOptions::new());
    let stored = story.backup("commit");
    let database = story.power_cut("cut");
    let [with_index, without_index] =
        short_logs.map(|log| log.with_database_of(&database).without_pages_of("created"));
    for data in [with_index, without_index.without_pages_of("consistent_index")] {
        let result = data.salvage(None);
        let (keys, revision) = result.state();
        assert!(keys.get(CHANGED) == stored.state.0.get(CHANGED), "{}", result.json);
        assert_eq!(revision, stored.state.1, "{}", result.json);
        assert_eq!(result.json["complete"], false);
    }
}

fn put_twice(story: &Story) {
    story.put("changed", 2);
}

/// Gives a key a new revision, with a request that does not name its value.
fn touch(story: &Story, key: &str) {
    let options = Some(PutOptions::new().with_ignore_value());
    story.call(async |mut etcd| etcd.put(key, "", options).await).unwrap();
}

#[test]
#[ignore = "needs etcd"]
fn a_short_log_with_a_gap_does_not_overwrite_a_later_value() {
    let story = Story::start();
    story.put("in-gap", 1);
    assert_keeps_later_change(&story, |log| log.without_entries_of("in-gap"), put_twice);
}

#[test]
#[ignore = "needs etcd"]
fn a_short_log_with_ignore_value_does_not_overwrite_a_later_value() {
    let story = Story::start();
    story.put("touched", 1);
    touch(&story, "touched/0");
    assert_keeps_later_change(&story, |log| log, put_twice);
}

#[test]
#[ignore = "needs etcd"]
fn a_short_log_does_not_overwrite_the_only_later_put() {
    assert_keeps_later_change(&Story::start(), |log| log, |story| story.put("changed", 1));
}

#[test]
#[ignore = "needs etcd"]
fn a_short_log_that_only_deletions_follow_does_not_bring_a_key_back() {
    let delete = |story: &Story| story.delete("changed/0", DeleteOptions::new());
    assert_keeps_later_change(&Story::start(), |log| log, delete);
}

#[test]
#[ignore = "needs etcd"]
fn a_put_that_is_repeated_after_the_end_of_the_log_does_not_restart_the_replay() {
    let story = Story::start();
    let repeat = || story.call(async |mut etcd| etcd.put("repeated", "same", None).await).unwrap();
    story.put("first", 1);
    repeat();
    story.put("changed", 1);
    let short_log = story.power_cut("short-log");
    story.put("changed", 1);
    repeat();
    story.compact();
    let stored = story.backup("commit");
    let result = short_log.with_database_of(&story.power_cut("cut")).salvage(None);
    result.has_state_of(&stored);
    assert_eq!(result.json["complete"], false);
}

/// Ends the database with a deletion, and adds a put that only the log has.
fn with_write_in_log_only(story: &Story) -> Saved {
    story.delete("logged/0", DeleteOptions::new());
    story.backup("commit");
    let database = story.power_cut("committed");
    story.put("only-in-log", 1);
    story.power_cut("cut").with_database_of(&database)
}

#[test]
#[ignore = "needs etcd"]
fn puts_in_a_gap_do_not_pass_for_the_end_of_the_log() {
    let story = Story::start();
    story.put("logged", 5);
    story.put("in-gap", 2);
    let data = with_write_in_log_only(&story).without_entries_of("in-gap");
    data.salvage(None).has_state_of(&data);
}

#[test]
#[ignore = "needs etcd"]
fn puts_with_ignore_value_do_not_pass_for_the_end_of_the_log() {
    let story = Story::start_restored();
    story.put("logged", 5);
    touch(&story, "first/0");
    touch(&story, "first/1");
    // The replay can then only start after these puts.
    story.compact();
    let data = with_write_in_log_only(&story);
    data.salvage(None).has_state_of(&data);
}

#[test]
#[ignore = "needs etcd"]
fn the_replay_goes_on_after_the_deletion_of_a_lost_key() {
    let story = Story::start_restored();
    story.put("lost", 200);
    let backup = story.backup("lost");
    let story = story.restore(&backup, &[]);
    story.put("logged", 200);
    story.delete("lost/100", DeleteOptions::new());
    story.backup("commit");
    let database = story.power_cut("committed");
    story.put("only-in-log", 1);
    let data = story.power_cut("cut").with_database_of(&database);
    // Without the applied index, only the tombstone shows where the replay goes on.
    let data = data.without_pages_of("lost/101").without_pages_of("consistent_index");
    let result = data.salvage(None);
    assert!(result.state().0.contains_key(b"only-in-log/0".as_slice()), "{}", result.json);
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_only_a_hint_continues_is_not_complete() {
    let story = Story::start();
    story.put("lost", 200);
    let first = story.backup("first");
    let story = story.restore(&first, &[]);
    story.put("logged", 1);
    story.backup("commit");
    let database = story.power_cut("committed");
    // Without the lost page this request seems to write, so the member's replay is one revision ahead.
    assert!(!story.create("lost/100"));
    story.put("short-lived", 1);
    story.delete("short-lived/0", DeleteOptions::new());
    story.delete("logged/0", DeleteOptions::new());
    // No key of this backup is in the log, so only a hint can continue it.
    let backup = story.compacted_backup("backup");
    let later_database = story.power_cut("committed-later");
    story.put("only-in-log", 1);
    let damaged = |name, database| {
        let data = story.power_cut(name).with_database_of(database);
        data.without_pages_of("lost/100").without_pages_of("consistent_index")
    };

    let miscounted = damaged("miscounted", &database).salvage(Some(&backup));
    assert_eq!(miscounted.json["complete"], false, "{}", miscounted.json);
    // Records correct the count here, and the hint still proves nothing.
    let data = damaged("counted", &later_database);
    let counted = data.salvage(Some(&backup));
    counted.has_state_of(&data).doubts(&["LogNotReplayed"]).calls_backup("Continued");
}
