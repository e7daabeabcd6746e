//! What `snapshot salvage` returns after two events in a row, such as a restore and a power cut.
//!
//! Each test plays a story on one real etcd, and compares the result with what that etcd has served.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, Compare, CompareOp,
    DeleteOptions, Txn, TxnOp,
};
use etcd_operator_etcd::wal;
use etcd_operator_test_etcd::temp_dir;
use serde_json::Value;

use super::commands::command;
use super::cuts::served;
use super::etcd::{Etcd, Keys, Program, Users};
use crate::doctor::harness::{Cluster, Member, operator, text};
use crate::keeper::common::etcd_bin;
use crate::wait::eventually;

const DATABASE: &str = "member/snap/db";
const PAGE_BYTES: usize = 4096;
const BUMP: &[&str] = &["--bump-revision=1000", "--mark-compacted"];
/// Puts then reach the database only when a snapshot is saved, so the later ones are only in the log.
const RARE_COMMITS: &[&str] = &["--backend-batch-interval=1h"];

struct Story {
    etcd: Etcd,
    program: Program,
    dir: tempfile::TempDir,
}

/// A data directory or a backup, with the keys and the revision that etcd served at the time.
struct Saved {
    path: PathBuf,
    state: (Keys, i64),
}

impl Story {
    fn start() -> Self {
        let dir = temp_dir();
        let program = Program::new(&etcd_bin("etcd"));
        let etcd = program.start(&dir.path().join("data"), RARE_COMMITS).unwrap();
        Self { etcd, program, dir }
    }

    /// A cluster whose log lacks its first keys.
    fn start_restored() -> Self {
        let story = Self::start();
        story.put("first", 5);
        let first = story.backup("first");
        story.restore(&first, &[])
    }

    fn restore(self, backup: &Saved, flags: &[&str]) -> Self {
        let Self { etcd, program, dir } = self;
        drop(etcd);
        let data = dir.path().join("data");
        fs::remove_dir_all(&data).unwrap();
        assert!(program.restore(&backup.path, &data, flags));
        Self { etcd: program.start(&data, RARE_COMMITS).unwrap(), program, dir }
    }

    fn call<T>(&self, request: impl AsyncFnOnce(Client) -> T) -> T {
        self.etcd.runtime.block_on(request(self.etcd.client.clone()))
    }

    /// Puts `PREFIX/0` and so on, with values that differ from those of earlier calls.
    fn put(&self, prefix: &str, count: usize) {
        let (_, revision) = self.etcd.keys(0).unwrap();
        for number in 0..count {
            let key = format!("{prefix}/{number}");
            self.call(async |mut etcd| etcd.put(key, revision.to_string(), None).await).unwrap();
        }
    }

    fn delete(&self, key: &str, options: DeleteOptions) {
        self.call(async |mut etcd| etcd.delete(key, Some(options)).await).unwrap();
    }

    fn no_space(&self, action: AlarmAction) {
        let mut options = AlarmOptions::new();
        options.with_member(1);
        self.call(async |mut etcd| etcd.alarm(action, AlarmType::Nospace, Some(options)).await)
            .unwrap();
    }

    /// Returns whether etcd has accepted it.
    fn nested_put(&self) -> bool {
        let inner = Txn::new().and_then([TxnOp::put("nested", "1", None)]);
        self.call(async |mut etcd| etcd.txn(Txn::new().and_then([TxnOp::txn(inner)])).await).is_ok()
    }

    /// Puts a key unless it exists, and returns whether it was put.
    fn create(&self, key: &str) -> bool {
        let is_absent = Compare::mod_revision(key, CompareOp::Equal, 0);
        let creation = Txn::new().when([is_absent]).and_then([TxnOp::put(key, "created", None)]);
        self.call(async |mut etcd| etcd.txn(creation).await).unwrap().succeeded()
    }

    /// Also defragments, because free pages would keep the compacted records.
    fn compact(&self) {
        let (_, revision) = self.etcd.keys(0).unwrap();
        let options = CompactionOptions::new().with_physical();
        self.call(async |mut etcd| etcd.compact(revision, Some(options)).await).unwrap();
        self.call(async |mut etcd| etcd.defragment().await).unwrap();
    }

    fn saved(&self, name: &str) -> Saved {
        Saved { path: self.dir.path().join(name), state: self.etcd.keys(0).unwrap() }
    }

    fn backup(&self, name: &str) -> Saved {
        let backup = self.saved(name);
        self.etcd.save(&backup.path);
        backup
    }

    /// A backup without old revisions, as a continuous one gives.
    fn compacted_backup(&self, name: &str) -> Saved {
        let backup = self.saved(name);
        command(&self.backup("whole").path, &backup.path, &[]);
        backup
    }

    /// The data directory as a power cut would leave it now.
    fn power_cut(&self, name: &str) -> Saved {
        let copy = self.saved(name);
        let mut cp = Command::new("cp");
        cp.args(["-r", "--sparse=always"]).arg(self.dir.path().join("data")).arg(&copy.path);
        assert!(cp.status().unwrap().success());
        copy
    }
}

impl Saved {
    fn without_database(self) -> Self {
        fs::remove_file(self.path.join(DATABASE)).unwrap();
        self
    }

    fn with_database_of(self, other: &Self) -> Self {
        fs::copy(other.path.join(DATABASE), self.path.join(DATABASE)).unwrap();
        self
    }

    /// Erases each page of the database that has this key.
    fn without_pages_of(self, key: &str) -> Self {
        let database = self.path.join(DATABASE);
        let mut bytes = fs::read(&database).unwrap();
        for page in bytes.chunks_mut(PAGE_BYTES) {
            if page.windows(key.len()).any(|window| window == key.as_bytes()) {
                page.fill(0);
            }
        }
        fs::write(database, bytes).unwrap();
        self
    }

    /// Changes each place of the database at which this text starts.
    fn with_damage_at(self, text: &str, damage: impl Fn(&mut [u8])) -> Self {
        let database = self.path.join(DATABASE);
        let mut bytes = fs::read(&database).unwrap();
        let places =
            Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())));
        assert!(!places.is_empty(), "the database lacks {text}");
        places.into_iter().for_each(|place| damage(&mut bytes[place..]));
        fs::write(database, bytes).unwrap();
        self
    }

    fn salvage(&self, backup: Option<&Saved>) -> Salvaged {
        let out = self.path.with_extension("out");
        let flags = backup.iter().flat_map(|backup| ["--backup", backup.path.to_str().unwrap()]);
        let (output, json) = command(&self.path, &out, &Vec::from_iter(flags));
        let code = if json["complete"] == true { 0 } else { 3 };
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        Salvaged { out, json }
    }
}

struct Salvaged {
    out: PathBuf,
    json: Value,
}

impl Salvaged {
    #[track_caller]
    fn has_state_of(&self, expected: &Saved) -> &Self {
        let found = served(&Program::new(&etcd_bin("etcd")), &self.out, &[]).unwrap();
        assert!(found == expected.state, "not revision {}: {}", expected.state.1, self.json);
        self
    }

    #[track_caller]
    fn doubts(&self, kinds: &[&str]) -> &Self {
        let doubts = self.json["doubts"].as_array().unwrap().iter();
        let found = Vec::from_iter(doubts.map(|doubt| doubt["kind"].as_str().unwrap()));
        assert_eq!(found, kinds, "{}", self.json);
        self
    }

    #[track_caller]
    fn calls_backup(&self, relation: &str) {
        assert_eq!(self.json["backup"]["relation"], relation, "{}", self.json);
    }
}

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
    let (keys, _) = served(&Program::new(&etcd_bin("etcd")), &result.out, &[]).unwrap();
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
    let (keys, _) = served(&Program::new(&etcd_bin("etcd")), &alone.out, &[]).unwrap();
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
    let (keys, _) = served(&Program::new(&etcd_bin("etcd")), &result.out, &[]).unwrap();
    assert!(keys.contains_key(b"only-in-log/0".as_slice()), "{}", result.json);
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
