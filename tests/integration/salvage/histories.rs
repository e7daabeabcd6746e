//! What `snapshot salvage` returns after two events in a row, such as a restore and a power cut.
//!
//! Each test plays a story on one real etcd, and compares the result with what that etcd has served.

use std::fs;
use std::path::Path;
use std::process::Command;

use etcd_client::{AlarmAction, DeleteOptions};
use etcd_operator_etcd::wal;

use super::commands::command;
use super::cuts::served;
use super::etcd::{Program, Users};
use super::story::{PAGE_BYTES, Salvaged, Saved, Story};
use crate::doctor::harness::{Cluster, Member, operator, text};
use crate::keeper::common::etcd_bin;
use crate::wait::eventually;

const BUMP: &[&str] = &["--bump-revision=1000", "--mark-compacted"];

#[test]
#[ignore = "needs etcd; long"]
fn a_backup_from_before_a_restore_is_not_used() {
    for flags in [&[], BUMP] {
        let story = Story::start();
        story.put("kept", 30);
        let early = story.backup("early");
        story.put("discarded", 25);
        let abandoned = [story.backup("abandoned"), story.compacted_backup("compacted")];
        let story = story.restore(&early, flags);
        let unwritten = story.power_cut("unwritten");
        story.put("new", 20);
        let only_logged = story.power_cut("only-logged");
        story.backup("commit");
        for data in [story.power_cut("committed"), only_logged, unwritten] {
            for backup in &abandoned {
                let overlaps = flags.is_empty() && data.state != early.state;
                let relation = if overlaps { "Diverged" } else { "Unknown" };
                data.salvage(Some(backup)).has_state_of(&data).doubts(&[]).calls_backup(relation);
            }
            data.salvage(Some(&early)).has_state_of(&data).doubts(&[]).calls_backup("Continued");
        }
        let only_log = story.power_cut("only-log").without_database();
        let result = only_log.salvage(Some(&abandoned[0]));
        result.has_state_of(&abandoned[0]).doubts(&["LogNotReplayed"]).calls_backup("Unknown");
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_is_ahead_in_the_same_history_is_the_result() {
    let story = Story::start_restored();
    story.put("stable", 5);
    story.put("changing", 5);
    let lagging = story.power_cut("lagging");
    story.put("changing", 10);
    let whole = story.backup("later");
    for backup in [&whole, &story.compacted_backup("compacted")] {
        lagging.salvage(Some(backup)).has_state_of(backup).doubts(&[]).calls_backup("Ahead");
    }
    let result = lagging.without_database().salvage(Some(&whole));
    result.has_state_of(&whole).doubts(&[]).calls_backup("Ahead");
}

#[test]
#[ignore = "needs etcd"]
fn files_from_before_a_restore_are_not_complete_beside_a_backup_from_after_it() {
    let story = Story::start();
    story.put("kept", 10);
    let early = story.backup("early");
    story.put("discarded", 20);
    let old = story.power_cut("old");
    let story = story.restore(&early, &[]);
    story.put("new", 3);
    let result = old.salvage(Some(&story.backup("newer")));
    result.has_state_of(&old).doubts(&["BackupMayBeNewer"]).calls_backup("Newer");
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_ends_with_a_deletion_is_not_joined_at_a_later_one_of_that_key() {
    let story = Story::start_restored();
    story.put("stable", 3);
    story.put("twice", 1);
    story.delete("twice/", DeleteOptions::new().with_prefix());
    let backup = story.compacted_backup("compacted");
    story.put("between", 3);
    story.put("twice", 1);
    story.delete("twice/0", DeleteOptions::new());
    let data = story.power_cut("cut").without_database();
    data.salvage(Some(&backup)).has_state_of(&data).doubts(&[]).calls_backup("Continued");
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_ends_with_a_deletion_supplies_the_keys_of_a_lost_page() {
    let story = Story::start();
    story.put("old", 200);
    let first = story.backup("first");
    let story = story.restore(&first, &[]);
    story.put("range", 3);
    story.put("new", 3);
    story.backup("commit");
    let database = story.power_cut("committed");
    story.delete("new/0", DeleteOptions::new());
    let backup = story.compacted_backup("compacted");
    story.delete("range/", DeleteOptions::new().with_prefix());
    let after_deletion = story.power_cut("after-deletion");
    // Without the lost page this request seems to succeed, and to take one more revision.
    assert!(!story.create("old/0"));
    for data in [after_deletion, story.power_cut("after-creation")] {
        let data = data.with_database_of(&database).without_pages_of("old/0");
        let result = data.salvage(Some(&backup));
        result.has_state_of(&data).doubts(&["LogNotReplayed"]).calls_backup("Continued");
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_whole_log_supplies_the_keys_of_a_lost_page_although_a_request_is_in_doubt() {
    let story = Story::start();
    story.put("old", 200);
    story.no_space(AlarmAction::Activate);
    assert!(!story.nested_put());
    story.backup("commit");
    let result = story.power_cut("cut").without_pages_of("old/0").salvage(None);
    // The nested put is kept too.
    assert_eq!(result.doubts(&["MaybeDenied"]).json["keys"], 201);
}

#[test]
#[ignore = "needs etcd"]
fn a_log_with_denied_requests_does_not_hide_a_lost_page() {
    let mut story = Story::start();
    let Users { root, mut app } = story.etcd.enable_authentication(&story.program);
    story.etcd.client = root;
    story.etcd.runtime.block_on(async {
        app.put("secret", "denied", None).await.unwrap_err();
        for number in 0..200 {
            app.put(format!("app/{number}"), "allowed", None).await.unwrap();
        }
    });
    story.backup("commit");
    story.power_cut("cut").without_pages_of("app/0").salvage(None).doubts(&["Holes"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_that_a_database_does_not_overlap_is_named_with_a_command_that_works() {
    let story = Story::start();
    story.put("changing", 3);
    let earlier = story.compacted_backup("yesterday's backup");
    story.put("changing", 3);
    let database = story.compacted_backup("database");
    story.put("changing", 3);
    for backup in [earlier, story.compacted_backup("later")] {
        let out = backup.path.with_extension("out");
        let flags = ["--backup", backup.path.to_str().unwrap()];
        let (output, json) = command(&database.path, &out, &flags);
        let said = text(&output);
        assert_eq!(output.status.code(), Some(3), "{said}");
        let result = Salvaged { out, json };
        result.has_state_of(&database).calls_backup("Unknown");

        let step = said.lines().find_map(|line| line.strip_prefix("  etcd-operator "));
        let script = format!("\"$0\" {}", step.expect(&said));
        let ran = Command::new("sh").args(["-c", &script]).arg(crate::operator_path()).status();
        assert!(ran.unwrap().success(), "{said}");
        Salvaged { out: backup.path.with_extension("backup.db"), ..result }.has_state_of(&backup);
    }
}

#[test]
#[ignore = "needs etcd"]
fn an_unusable_backup_or_data_directory_leaves_the_other() {
    let story = Story::start_restored();
    let backup = story.backup("backup");
    story.put("new", 3);
    let empty = story.saved("empty");
    fs::create_dir(&empty.path).unwrap();
    empty.salvage(Some(&backup)).has_state_of(&backup).doubts(&["LogNotReplayed"]);

    fs::write(&backup.path, "no backup").unwrap();
    let data = story.power_cut("cut");
    let users_file = data.path.with_extension("out.part");
    fs::write(&users_file, "").unwrap();
    data.salvage(Some(&backup)).has_state_of(&data).doubts(&[]).calls_backup("Unusable");
    assert!(users_file.exists());
}

#[test]
#[ignore = "needs etcd"]
fn a_nested_put_under_nospace_is_in_doubt_unless_the_records_decide() {
    let story = Story::start();
    story.put("before", 3);
    story.no_space(AlarmAction::Activate);
    assert!(!story.nested_put());
    let result = story.power_cut("undecided").salvage(None);
    assert_eq!(result.doubts(&["MaybeDenied"]).json["doubts"][0]["keys"][0], "nested");

    story.no_space(AlarmAction::Deactivate);
    story.put("after", 3);
    story.backup("commit");
    let decided = story.power_cut("decided");
    decided.salvage(None).has_state_of(&decided).doubts(&[]);

    story.no_space(AlarmAction::Activate);
    assert!(!story.nested_put());
    story.no_space(AlarmAction::Deactivate);
    assert!(story.nested_put());
    story.backup("commit");
    story.power_cut("repeated").salvage(None).doubts(&["MaybeDenied"]);
}

#[test]
#[ignore = "needs etcd"]
fn disarming_an_alarm_that_was_not_raised_hides_no_write() {
    for story in [Story::start(), Story::start_restored()] {
        story.put("logged", 3);
        story.no_space(AlarmAction::Deactivate);
        let data = story.power_cut("cut");
        data.salvage(None).has_state_of(&data).doubts(&[]);
    }
}

#[test]
#[ignore = "needs etcd"]
fn one_of_several_members_is_told_that_the_others_may_have_more() {
    for size in [1, 3] {
        let mut cluster = Cluster::start(size, &[]);
        let member = &mut cluster.members[0];
        member.put_all(["key".to_owned()], 10);
        member.stop();
        let data: &Path = &member.root.join("data");
        let (_, json) = command(data, &member.root.join("json.db"), &[]);
        assert_eq!(json["otherVoters"], size - 1, "{json}");
        let out = member.root.join("text.db");
        let output = operator().args(["snapshot", "salvage"]).args([data, &out]).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        assert_eq!(text(&output).contains("others may have later writes"), size > 1);
    }
}

/// A cluster whose members are all stopped. The first was the leader, and only its log has the last
/// put.
fn cluster_with_an_uncommitted_put() -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    let (leader, followers) = cluster.members.split_first_mut().unwrap();
    leader.put_all(["committed".to_owned()], 10);
    followers.iter_mut().for_each(Member::stop);
    let last_index = || wal::position(&leader.data().join("member/wal")).unwrap().last_index;
    let committed = last_index();
    leader.call(async |etcd| {
        tokio::select! {
            response = etcd.put("proposed", "value", None) => panic!("{response:?}"),
            () = eventually("the proposal", || async { last_index() > committed }) => {}
        }
    });
    leader.stop();
    let (_, json) = command(&leader.root.join("data"), &leader.root.join("out.db"), &[]);
    assert_eq!(json["keys"], 2);
    cluster
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_replaces_what_a_deposed_leader_has_only_proposed() {
    let mut cluster = cluster_with_an_uncommitted_put();
    cluster.members[1..].iter_mut().for_each(Member::start);
    cluster.wait_for_leader();
    let (deposed, others) = cluster.members.split_first_mut().unwrap();
    let backup = deposed.root.join("backup.db");
    others[0].etcdctl(&["put", "acknowledged", "1"]);
    others[0].etcdctl(&["snapshot", "save", backup.to_str().unwrap()]);
    let state = served(&Program::new(&etcd_bin("etcd")), &backup, &[]).unwrap();
    let backup = Saved { path: backup, state };

    let out = deposed.root.join("out.db");
    let flags = ["--backup", backup.path.to_str().unwrap()];
    let (_, json) = command(&deposed.root.join("data"), &out, &flags);
    Salvaged { out, json }.has_state_of(&backup).doubts(&[]).calls_backup("Ahead");
}

/// A cluster with an old large value that its log does not have, as after the log was purged.
fn with_old_values() -> Story {
    let story = Story::start();
    story.put("early", 5);
    let large = format!("large-value{}", "x".repeat(5 * PAGE_BYTES));
    story.call(async |mut etcd| etcd.put("secret", large, None).await).unwrap();
    story.put("object", 300);
    let first = story.backup("first");
    story.restore(&first, &[])
}

#[test]
#[ignore = "needs etcd; long"]
fn damage_that_only_a_backup_shows_is_mended_or_named() {
    let story = with_old_values();
    story.put("changing", 3);
    let nightly = story.compacted_backup("nightly");
    story.put("changing", 3);
    let continuous = story.compacted_backup("continuous");
    let erased = |name| {
        story
            .power_cut(name)
            .with_damage_at("large-value", |value| value[PAGE_BYTES..][..PAGE_BYTES].fill(0))
    };
    let flipped = |name| story.power_cut(name).with_damage_at("secret", |key| key[0] ^= 1);
    for data in [erased("erased"), flipped("flipped")] {
        for backup in [&continuous, &nightly] {
            let result = data.salvage(Some(backup));
            result.has_state_of(&data).doubts(&[]).calls_backup("Continued");
            assert_eq!(result.json["damagedKeys"], serde_json::json!(["secret"]));
        }
    }

    // The member no longer has the backup's last revision, so the two cannot be joined.
    story.put("changing", 3);
    story.compact();
    let last = story.compacted_backup("last");
    let story = story.restore(&last, &[]);
    story.put("new", 3);
    story.backup("commit");
    let data = story.power_cut("unjoined").with_damage_at("secret", |key| key[0] ^= 1);
    let result = data.salvage(Some(&nightly));
    result.doubts(&["Damaged"]).calls_backup("Unknown");
    assert_eq!(result.json["doubts"][0]["keys"], serde_json::json!(["secret"]));
}

#[test]
#[ignore = "needs etcd"]
fn a_fragment_does_not_replace_a_whole_backup() {
    let story = with_old_values();
    story.put("changing", 3);
    let nightly = story.compacted_backup("nightly");
    story.put("changing", 3);
    let last = story.compacted_backup("last");
    let story = story.restore(&last, &[]);
    story.put("new", 3);
    story.backup("commit");
    let data = story.power_cut("fragment").without_pages_of("object/1");
    data.salvage(Some(&nightly)).has_state_of(&nightly).doubts(&["LogNotReplayed"]);
}

#[test]
#[ignore = "needs etcd"]
fn the_oldest_pages_without_a_log_do_not_replace_a_later_backup() {
    let story = Story::start();
    story.put("old", 200);
    story.backup("commit");
    let data = story.power_cut("cut").without_pages_of("consistent_index");
    fs::remove_dir_all(data.path.join("member/wal")).unwrap();
    story.put("old", 210);
    let later = story.compacted_backup("later");

    data.salvage(None).has_state_of(&data).doubts(&["LogNotReplayed"]);
    data.salvage(Some(&later)).has_state_of(&later).doubts(&["LogNotReplayed"]);
}
