//! Encrypted backups, with the keys of `age-keygen`, and compared with the `age` command.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use etcd_operator_backup::history::{Catalog, Moment, Segment};
use etcd_operator_test_etcd::temp_dir;
use etcd_operator_types::Timestamp;

use super::commands::{snapshot, text};
use super::harness::{DAY, History, SHORT_WINDOW, Writes, assert_serves, now};
use crate::doctor::harness::Cluster;
use crate::keeper::common::{etcd_bin, wait_for};

fn tool(package: &str, program: &str) -> Command {
    Command::new(etcd_operator_test_etcd::tool(&[package]).join(program))
}

#[track_caller]
fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns the file of the private key, and the public key.
fn keygen(dir: &Path, name: &str, flags: &[&str]) -> (PathBuf, String) {
    let file = dir.join(name);
    output(tool("age", "age-keygen").args(flags).arg("-o").arg(&file));
    let public = output(tool("age", "age-keygen").arg("-y").arg(&file));
    (file, String::from_utf8(public).unwrap().trim().to_owned())
}

#[test]
fn a_private_key_on_the_command_line_is_not_printed() {
    let key = "AGE-SECRET-KEY-1EXAMPLE";
    for args in [&["list", ".", "--identity", key][..], &["verify", ".", key], &["list", "-o", key]]
    {
        let printed = snapshot(args, 2, "--identity takes the name of a file");
        assert!(!printed.contains(key), "{printed}");
    }
}

#[test]
#[ignore = "needs etcd, age and zstd"]
fn age_decrypts_a_backup_and_a_wrong_key_is_told_the_right_one() {
    let cluster = Cluster::start(1, &[]);
    let keys = temp_dir();
    let (url, state) = (&cluster.members[0].url, Writes::new().make(&cluster.members[0], 100));
    let (wrong, classic) = keygen(keys.path(), "wrong", &[]);
    for flags in [&[][..], &["-pq"]] {
        let history = History::new();
        let out = temp_dir();
        let [(first, one), (second, other)] = ["a", "b"].map(|it| keygen(out.path(), it, flags));
        let (dir, plain) = (text(history.path()), out.path().join("plain.db"));
        let save = ["save", dir, "--endpoint", url, "-r", &one, "-r"];
        snapshot(&[&save[..], &[&other[..50]]].concat(), 1, "recipient 2 is no public key");
        if !flags.is_empty() {
            snapshot(&[&save[..], &[&classic]].concat(), 1, "all or none");
        }
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
        snapshot(&[&save[..], &[&other]].concat(), 0, ".db.zst.age");
        let file = history.path().join(history.catalog().backups[0].name.data());

        let get = ["get", text(&file), text(&plain), "--identity"];
        snapshot(&get[..3], 1, "pass the private key with --identity");
        snapshot(&[&get[..], &[text(&wrong)]].concat(), 1, &one[..40]);
        snapshot(&[&get[..], &[text(&file)]].concat(), 2, "let age decrypt it");
        snapshot(&[&get[..], &[text(&first)]].concat(), 0, "");
        assert_serves(&plain, &state, &etcd_bin("etcd"));
        let by_age = output(tool("age", "age").args(["-d", "-i"]).args([&second, &file]));
        std::fs::write(out.path().join("age.zst"), by_age).unwrap();
        let by_hand = output(Command::new("zstd").arg("-dc").arg(out.path().join("age.zst")));
        assert!(by_hand == std::fs::read(&plain).unwrap());
        snapshot(&["usage", text(&file), "-i", text(&first)], 0, "");

        snapshot(&["verify", dir], 0, "matches its manifest");
        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
        snapshot(&["verify", dir], 1, "manifest");
        snapshot(&["verify", dir, "-i", text(&first)], 1, "cannot be read completely");
    }
}

#[test]
#[ignore = "needs etcd and age; long"]
fn a_recorder_without_a_private_key_merges_resumes_and_changes_its_keys() {
    static MINUTES: AtomicU64 = AtomicU64::new(0);
    fn clock() -> Timestamp {
        now() + Duration::from_secs(60 * MINUTES.load(Relaxed))
    }
    let cluster = Cluster::start(1, &[]);
    let keys = temp_dir();
    let (mut history, mut writes, member) = (History::new(), Writes::new(), &cluster.members[0]);
    let [(old_file, old), (new_file, new)] = ["old", "new"].map(|it| keygen(keys.path(), it, &[]));
    let read = |file| std::fs::read_to_string(file).unwrap().parse().unwrap();
    let record = |history: &History| history.record_with(&cluster, DAY, clock, Arc::default());

    history.recipients = vec![old.clone()];
    let recording = record(&history);
    recording.says("took the snapshot");
    let (early, time) = (writes.make(member, 50), {
        std::thread::sleep(Duration::from_secs(1));
        clock()
    });
    // The turn of a minute may fall between them, and leave one by itself.
    for _ in 0..3 {
        history.reaches(writes.make(member, 50).revision, &recording);
    }
    // The first is empty, and is not merged across the snapshot.
    let recorded = Vec::from_iter(history.catalog().segments.into_keys().skip(1));
    MINUTES.store(2, Relaxed);
    recording.start_upkeep();
    let left = || recorded.iter().filter(|it| history.path().join(it.name()).exists()).count();
    wait_for("the merge", || recording.log(), || (left() <= 1).then_some(()));
    drop(recording);

    let (missed, last_missed) = (writes.make(member, 50), writes.make(member, 5));
    let recording = record(&history);
    history.reaches(last_missed.revision, &recording);
    recording.says("took the snapshot");
    assert!(!recording.log().contains("are not recorded"), "{}", recording.log());
    drop(recording);

    history.recipients = vec![new];
    let recording = record(&history);
    recording.says("took the snapshot");
    let last = writes.make(member, 50);
    history.reaches(last.revision, &recording);
    drop(recording);

    let files = output(Command::new("find").arg(history.path()).args(["-type", "f"]));
    for file in String::from_utf8(files).unwrap().lines().filter(|it| !it.contains('#')) {
        let is_encrypted = std::fs::read(file).unwrap().starts_with(b"age-encryption.org/v1");
        assert!(is_encrypted || file.ends_with(".age.json"), "{file}");
    }
    history.keys = read(&new_file);
    history.restore(Moment::Latest, &last, &etcd_bin("etcd"));
    let error = history.extract(Moment::Time(time)).unwrap_err().to_string();
    assert!(error.contains(&format!("encrypted with age to {old}")), "{error}");
    history.keys = read(&old_file);
    history.restore(Moment::Time(time), &early, &etcd_bin("etcd"));
    history.restore(Moment::Revision(missed.revision), &missed, &etcd_bin("etcd"));

    // What the old key opens leaves the window like anything else.
    let recording = history.record_with(&cluster, SHORT_WINDOW, clock, Arc::default());
    let is_gone = || {
        let Catalog { backups, segments, .. } = history.catalog();
        let is_old = |it: &Segment| it.tag == recorded[0].tag;
        backups.iter().all(|it| it.manifest.recipients != [old.as_str()])
            && !segments.keys().any(is_old)
    };
    recording.prunes_until(is_gone);
}
