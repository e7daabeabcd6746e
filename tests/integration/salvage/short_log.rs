//! What `snapshot salvage` returns if the log ends before the database or the backup.

use etcd_client::{DeleteOptions, Txn, TxnOp};

use super::story::Story;

#[test]
#[ignore = "needs etcd"]
fn a_log_that_has_lost_its_end_supplies_the_keys_of_a_lost_page() {
    let story = Story::start();
    story.put("old", 200);
    let short_log = story.power_cut("short-log");
    story.put("stored", 5);
    let stored = story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of("old/0");
    data.salvage(None).has_state_of(&stored).doubts(&["LogNotReplayed"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_ends_before_a_compaction_does_not_bring_a_deleted_key_back() {
    let story = Story::start();
    story.put("old", 200);
    let short_log = story.power_cut("short-log");
    // The put keeps a record of this revision, so the compacted deletion leaves no hole.
    let renaming = [TxnOp::put("renamed", "value", None), TxnOp::delete("old/199", None)];
    story.call(async |mut etcd| etcd.txn(Txn::new().and_then(renaming)).await).unwrap();
    story.put("stored", 5);
    story.compact();
    story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of("old/0");
    let result = data.salvage(None);
    let (keys, _) = result.state();
    assert!(keys.contains_key(b"stored/4".as_slice()), "{}", result.json);
    assert!(!keys.contains_key(b"old/199".as_slice()), "{}", result.json);
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_has_lost_its_end_does_not_overwrite_a_later_value() {
    let story = Story::start();
    // This request deletes nothing, but looks like the writer of the last revision.
    story.delete("range/0", DeleteOptions::new());
    story.put("changed", 1);
    let short_log = story.power_cut("short-log");
    story.put("lost", 200);
    story.put("range", 1);
    story.put("changed", 1);
    let backup = story.compacted_backup("compacted");
    story.delete("range/", DeleteOptions::new().with_prefix());
    let stored = story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of("lost/0");

    let alone = data.salvage(None);
    let (keys, _) = alone.state();
    let changed = b"changed/0".as_slice();
    assert!(keys[changed] == stored.state.0[changed], "{}", alone.json);
    data.salvage(Some(&backup)).has_state_of(&stored).doubts(&["LogNotReplayed"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_has_lost_its_end_does_not_overwrite_a_value_that_only_the_backup_has() {
    let story = Story::start();
    // This is the last key of the range below.
    story.delete("range/99", DeleteOptions::new());
    story.put("changed", 1);
    let short_log = story.power_cut("short-log");
    story.put("changed", 1);
    (0..200).for_each(|number| assert!(story.create(&format!("range/{number}"))));
    story.compact();
    story.delete("range/", DeleteOptions::new().with_prefix());
    let backup = story.backup("backup");
    // Only tombstones are left, so the member's files do not show that the log ends earlier.
    let data = short_log.with_database_of(&story.power_cut("cut")).without_pages_of("created");

    data.salvage(Some(&backup)).has_state_of(&backup).calls_backup("Continued");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_copy_whose_log_ends_before_its_database_is_not_complete() {
    for story in [Story::start(), Story::start_restored()] {
        story.put("logged", 5);
        let earlier = story.backup("earlier");
        let torn = story.power_cut("torn");
        torn.salvage(None).doubts(&[]);
        story.put("stored", 5);
        let stored = story.backup("stored");
        story.put("in-neither-file", 5);
        let torn = torn.with_database_of(&story.power_cut("cut"));
        for backup in [None, Some(&earlier), Some(&stored)] {
            torn.salvage(backup).has_state_of(&stored).doubts(&["LogNotReplayed"]);
        }
        let later = story.backup("later");
        torn.salvage(Some(&later)).has_state_of(&later).doubts(&["LogNotReplayed"]);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_ends_with_an_earlier_deletion_than_its_database_is_not_complete() {
    for later_puts in [0, 5] {
        let story = Story::start();
        story.put("logged", 5);
        story.delete("logged/0", DeleteOptions::new());
        let short_log = story.power_cut("short-log");
        story.put("stored", later_puts);
        story.delete("logged/1", DeleteOptions::new());
        let stored = story.backup("commit");
        let data = short_log.with_database_of(&story.power_cut("cut"));
        data.salvage(None).has_state_of(&stored).doubts(&["LogNotReplayed"]);
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_ends_with_a_revocation_before_a_deletion_of_its_database_is_not_complete() {
    let story = Story::start();
    story.put("logged", 5);
    // The lease has no keys, but its revocation looks like the writer of any tombstone.
    let lease = story.call(async |mut etcd| etcd.lease_grant(3600, None).await).unwrap().id();
    story.call(async |mut etcd| etcd.lease_revoke(lease).await).unwrap();
    let short_log = story.power_cut("short-log");
    story.delete("logged/0", DeleteOptions::new());
    let stored = story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut"));
    data.salvage(None).has_state_of(&stored).doubts(&["LogNotReplayed"]);
}

#[test]
#[ignore = "needs etcd"]
fn one_damaged_value_does_not_pass_for_the_end_of_the_log() {
    let story = Story::start();
    story.put("old", 200);
    let first = story.backup("first");
    let story = story.restore(&first, &[]);
    story.put("new", 3);
    assert!(story.create("damaged"));
    story.delete("new/0", DeleteOptions::new());
    story.backup("commit");
    let database = story.power_cut("committed");
    story.put("only-in-log", 1);
    let data = story.power_cut("cut").with_database_of(&database).without_pages_of("old/0");

    let result = data.with_damage_at("created", |value| value[0] ^= 1).salvage(None);
    let (keys, _) = result.state();
    assert!(keys.contains_key(b"only-in-log/0".as_slice()), "{}", result.json);
}

#[test]
#[ignore = "needs etcd"]
fn a_log_that_ends_before_the_applied_index_of_a_compacted_database_is_not_complete() {
    let story = Story::start();
    story.put("logged", 5);
    story.delete("logged/0", DeleteOptions::new());
    let short_log = story.power_cut("short-log");
    story.put("stored", 1);
    // No record after the compaction matches an entry, so only the applied index is left.
    story.compact();
    story.delete("logged/1", DeleteOptions::new());
    let stored = story.backup("commit");
    let data = short_log.with_database_of(&story.power_cut("cut"));
    data.salvage(None).has_state_of(&stored).doubts(&["LogNotReplayed"]);
}
