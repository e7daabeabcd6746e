//! The command, its verdicts, and the inputs that the cuts do not have.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use etcd_client::MemberAddOptions;
use etcd_operator_etcd::restore::{self, NewCluster, REVISION_BUMP, Restore, Revision};
use etcd_operator_salvage::{Input, salvage};
use etcd_operator_test_etcd::temp_dir;
use etcd_operator_types::Sha256;
use serde_json::Value;

use super::cuts::{Source, served};
use super::etcd::{Keys, Program, Users};
use super::workload::{Random, Workload};
use crate::doctor::harness::{Cluster, operator, text};
use crate::history::harness::History;
use crate::keeper::common::{etcd_bin, other_etcd};

pub fn command(data: &Path, out: &Path, flags: &[&str]) -> (Output, Value) {
    let _ = fs::remove_file(out);
    let mut command = operator();
    let output = command
        .args(["snapshot", "salvage", "-o", "json"])
        .args([data, out])
        .args(flags)
        .output()
        .unwrap();
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output, json)
}

/// A copy of the data of a running etcd, its database, and a file for the result.
fn copy(source: &Source) -> (PathBuf, PathBuf, PathBuf) {
    let data = source.dir.path().join("copy");
    source.copy(&data);
    (data.clone(), data.join("member/snap/db"), source.dir.path().join("out.db"))
}

/// The keys that were last written in these revisions.
fn last_written(all: &Keys, revisions: std::ops::Range<i64>) -> Vec<&[u8]> {
    let own = all.iter().filter(|(_, (numbers, _))| revisions.contains(&numbers[1]));
    own.map(|(key, _)| &**key).collect()
}

/// The file with zeros in each block that has one of these keys. Where a key is stored depends on when
/// etcd has committed, so no fixed block is sure to matter.
fn destroy(db: &Path, keys: &[&[u8]]) -> Vec<u8> {
    let mut bytes = fs::read(db).unwrap();
    let has_key =
        |at: &usize| bytes[*at] == b'/' && keys.iter().any(|it| bytes[*at..].starts_with(it));
    let blocks = Vec::from_iter((0..bytes.len()).filter(has_key).map(|at| at / 4096 * 4096));
    assert!(!blocks.is_empty());
    blocks.into_iter().for_each(|start| bytes[start..start + 4096].fill(0));
    bytes
}

#[test]
#[ignore = "needs etcd; long"]
fn a_lost_write_from_before_the_compaction_is_taken_from_the_log_and_each_loss_is_reported() {
    let etcd = etcd_bin("etcd");
    for is_relayed in [false, true] {
        let source = Source::start(&etcd, 7, is_relayed, 800);
        let ((truth, _), (data, db, out)) = (source.etcd.keys(0).unwrap(), copy(&source));
        // The log starts before revision 1200, and the last compaction is after 1400.
        let logged = Vec::from_iter(last_written(&truth, 1210..1390).into_iter().step_by(5));
        let older = Vec::from_iter(last_written(&truth, 100..800).into_iter().step_by(50));
        fs::write(&db, destroy(&db, &[&logged[..], &older].concat())).unwrap();
        let (_, json) = command(&data, &out, &[]);
        let (found, _) = served(&Program::new(&etcd), &out, &[]).unwrap();
        let is_back = |key: &&[u8]| found.get(*key).is_some_and(|it| it.1 == truth[*key].1);
        assert!(logged.iter().any(is_back), "{json}");
        let holes: Vec<(i64, i64)> =
            serde_json::from_value(json["doubts"][0]["revisions"].clone()).unwrap();
        let is_in_hole = |at: i64| holes.iter().any(|(first, last)| (*first..=*last).contains(&at));
        let doubts = json.to_string();
        for key in truth.keys().chain(found.keys()) {
            let name = format!("{}\"", String::from_utf8_lossy(key));
            // The creation and the version of a key from the log are guesses.
            let [real, own] = [&truth, &found].map(|all| {
                all.get(key).map(|([_, revision, _, lease], value)| (*revision, lease, value))
            });
            let is_lost = own.is_none() && real.is_some_and(|it| is_in_hole(it.0));
            let revisions = [real, own].map(|it| it.map(|it| it.0));
            assert!(
                real == own || is_lost || doubts.contains(&name),
                "{name} {revisions:?}: {json}"
            );
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_backup_and_the_log_need_no_database_and_a_loss_is_partial() {
    let etcd = etcd_bin("etcd");
    let (mut source, program) = (Source::start(&etcd, 1, true, 400), Program::new(&etcd));
    let backup = source.dir.path().join("backup.db");
    source.etcd.save(&backup);
    source.workload.write(&source.etcd, 300);
    let (truth, (data, db, out)) = (source.etcd.keys(0).unwrap(), copy(&source));
    let (busy, _) = command(&source.dir.path().join("data"), &out, &[]);
    assert!(text(&busy).contains("stop it first") && !out.exists(), "{}", text(&busy));

    let bytes = destroy(&db, &last_written(&truth.0, 100..400)[..1]);
    fs::write(&db, &bytes).unwrap();
    let (partial, json) = command(&data, &out, &[]);
    assert_eq!(
        (partial.status.code(), &json["doubts"][0]["kind"]),
        (Some(3), &"Holes".into()),
        "{json}"
    );
    assert!(fs::read(&db).unwrap() == bytes, "the input was changed");
    let mut facts = crate::golden::facts::Facts::default();
    facts.add_shape("snapshot salvage $", &json, &[]);
    facts.assert_compatible("output-salvage");

    fs::remove_file(&db).unwrap();
    assert!(text(&command(&data, &out, &[]).0).contains("salvage with a backup"));
    let (complete, json) = command(&data, &out, &["--backup", backup.to_str().unwrap()]);
    assert_eq!(
        (complete.status.code(), &json["source"]),
        (Some(0), &"Backup".into()),
        "{}",
        text(&complete)
    );
    assert!(served(&program, &out, &[]).unwrap() == truth);
}

#[test]
#[ignore = "needs etcd"]
fn a_continuous_backup_is_joined_with_the_last_seconds_of_the_log() {
    let (mut cluster, history) = (Cluster::start(1, &[]), History::new());
    let put = |cluster: &Cluster, prefix| {
        cluster.members[0].put_all((0..50).map(|n| format!("{prefix}/{n}")), 40)
    };
    put(&cluster, "before");
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    put(&cluster, "recorded");
    history.reaches(101, &recording);
    drop(recording);
    put(&cluster, "logged");
    let member = &mut cluster.members[0];
    member.stop();
    let (data, out) = (member.root.join("data"), member.root.join("out.db"));
    fs::write(data.join("member/snap/db"), "").unwrap();
    let (_, json) = command(&data, &out, &["--backup", history.path().to_str().unwrap()]);
    let found = ["complete", "source", "keys", "revisionsFromLog"].map(|it| json[it].to_string());
    assert_eq!(found, ["true", "\"Backup\"", "150", "50"]);
}

#[test]
#[ignore = "needs etcd"]
fn a_damaged_database_with_a_right_digest_is_neither_verified_nor_restored() {
    let source = Source::start(&etcd_bin("etcd"), 2, false, 400);
    let (data, db, out) = copy(&source);
    let bytes = destroy(&db, &last_written(&source.etcd.keys(0).unwrap().0, 100..400));
    fs::write(&out, [&bytes[..], &Sha256::digest(&bytes)].concat()).unwrap();
    let packed = out.with_extension("zst");
    fs::write(&packed, zstd::encode_all(fs::File::open(&out).unwrap(), 0).unwrap()).unwrap();
    let restored = data.join("restored");
    for file in [&out, &packed] {
        for arguments in
            [vec![Path::new("verify"), file], vec![Path::new("restore"), file, &restored]]
        {
            let output = operator().arg("snapshot").args(arguments).output().unwrap();
            assert!(text(&output).contains("damaged before it was saved"), "{}", text(&output));
            assert!(output.status.code() == Some(1) && !restored.exists());
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn a_deletion_that_is_repeated_after_a_restore_is_not_taken_for_the_first() {
    let dir = temp_dir();
    let program = Program::new(&etcd_bin("etcd"));
    let [data, backup, out] = ["data", "backup.db", "out.db"].map(|it| dir.path().join(it));
    let run = |steps: &[(&str, Option<&str>)]| {
        let etcd = program.start(&data, &[]).unwrap();
        for (key, value) in steps {
            let mut client = etcd.client.clone();
            match value {
                Some(value) => drop(etcd.runtime.block_on(client.put(*key, *value, None)).unwrap()),
                None => drop(etcd.runtime.block_on(client.delete(*key, None)).unwrap()),
            }
        }
        etcd.save(&out);
    };
    run(&[("a", Some("1")), ("b", Some("1")), ("a", None)]);
    fs::rename(&out, &backup).and_then(|()| fs::remove_dir_all(&data)).unwrap();
    assert!(program.restore(&backup, &data, &[]));
    run(&[("c", Some("2")), ("a", None), ("d", Some("2"))]);
    let (intact, json) = command(&data, &out, &[]);
    assert_eq!((intact.status.code(), &json["keys"]), (Some(0), &3.into()), "{json}");
    fs::remove_file(data.join("member/snap/db")).unwrap();
    let (_, json) = command(&data, &out, &["--backup", backup.to_str().unwrap()]);
    assert_eq!(json["doubts"][0]["kind"], "LogNotReplayed", "{json}");
}

/// The forums' advice. Without its root pages etcd starts again at revision 2.
#[test]
#[ignore = "needs etcd"]
fn after_the_log_was_deleted_and_etcd_has_run_again_nothing_is_complete() {
    let dir = temp_dir();
    let program = Program::new(&etcd_bin("etcd"));
    let (data, out) = (dir.path().join("data"), dir.path().join("out.db"));
    let run = |seed, count| {
        let etcd = program.start(&data, &[]).unwrap();
        Workload::new(seed, false).create(&etcd, count);
        etcd.save(&out);
        fs::remove_file(&out).unwrap();
        fs::read(data.join("member/snap/db")).unwrap()
    };
    let mut old = run(1, 400);
    fs::remove_dir_all(&data).unwrap();
    let new = run(2, 10);
    let used = new.chunks(4096).rposition(|it| it.iter().any(|byte| *byte != 0)).unwrap() + 1;
    // The new cluster has overwritten the first pages, and some of the old ones are of its revisions.
    old[..used * 4096].copy_from_slice(&new[..used * 4096]);
    fs::write(data.join("member/snap/db"), old).unwrap();
    let report = salvage(&Input::of(&data), None, &out).unwrap();
    assert!(!report.complete && report.keys > 350, "{report}");
    served(&program, &out, &[]).unwrap();
}

#[test]
#[ignore = "needs etcd"]
fn authentication_stays_on_and_a_denied_write_is_not_replayed() {
    let dir = temp_dir();
    let program = Program::new(&etcd_bin("etcd"));
    let (data, out) = (dir.path().join("data"), dir.path().join("out.db"));
    let etcd = program.start(&data, &["--bcrypt-cost=4"]).unwrap();
    let Users { mut root, mut app } = etcd.enable_authentication(&program);
    etcd.runtime.block_on(async {
        app.put("app/1", "1", None).await.unwrap();
        app.put("secret", "denied", None).await.unwrap_err();
        app.put("app/2", "2", None).await.unwrap();
        // A defragmentation commits the database.
        root.defragment().await.unwrap();
    });
    drop(etcd);
    let report = salvage(&Input::of(&data), None, &out).unwrap();
    assert!(report.complete && report.keys == 2, "{report}");
    assert!(served(&program, &out, &[]).unwrap_err().contains("user name is empty"));

    fs::remove_file(data.join("member/snap/db")).unwrap();
    assert!(text(&command(&data, &out, &[]).0).contains("would let anybody in"));
}

fn restores_without_etcdutl(etcd: &Path) {
    let (source, program) = (Source::start(etcd, 3, false, 200), Program::new(etcd));
    let ((keys, revision), (data, _, out)) = (source.etcd.keys(0).unwrap(), copy(&source));
    assert!(salvage(&Input::of(&data), None, &out).unwrap().complete);
    fs::remove_dir_all(data.join("member")).unwrap();
    let peer_urls = std::slice::from_ref(&program.peer);
    let restore = Restore {
        source: restore::Source::Snapshot(out.clone()),
        cluster: NewCluster::of_one(NewCluster::random_owner(), "default", peer_urls),
        revision: Revision::BumpedBy(REVISION_BUMP),
        wal_dir: None,
    };
    restore.create_member_dir(&data.join("member")).unwrap();
    for writes in 0..2 {
        let new = program.start(&data, &["--initial-cluster-state=existing"]).unwrap();
        let (mut found, at) = new.keys(0).unwrap();
        found.remove(&b"new"[..]);
        assert!(found == keys && at == revision + REVISION_BUMP + writes);
        assert!(new.keys(revision).unwrap_err().to_string().contains("compacted"));
        new.runtime.block_on(new.client.clone().put("new", "", None)).unwrap();
        new.save(&out);
    }
    assert!(served(&program, &out, &[]).unwrap().0.len() == keys.len() + 1);

    // A member that joins must be sent the keys, which the new log does not have.
    let (first, other) = (program.start(&data, &[]).unwrap(), Program::new(etcd));
    // It joins as a learner, as the operator's and kubeadm's members do. With a second voter, the
    // leader would step down whenever that one is silent for the election timeout of 100 ms.
    let as_learner = Some(MemberAddOptions::new().with_is_learner());
    first.runtime.block_on(first.client.clone().member_add([&*other.peer], as_learner)).unwrap();
    let cluster = format!("--initial-cluster=default={},other={}", program.peer, other.peer);
    let flags = ["--name=other", "--initial-cluster-state=existing", &cluster];
    let joined = other.join(&data.with_file_name("joined"), &flags).unwrap();
    assert!(joined.local_keys().unwrap() == first.keys(0).unwrap());
}

#[test]
#[ignore = "needs etcd"]
fn a_result_is_restored_without_etcdutl() {
    restores_without_etcdutl(&etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd, etcd 3.5 and etcd 3.7; soak"]
fn a_result_is_restored_for_etcd_3_5_and_3_7_too() {
    ["etcd-3.5", "etcd-3.7"].into_iter().for_each(|it| restores_without_etcdutl(&other_etcd(it)));
}

#[test]
#[ignore = "needs etcd; long"]
fn any_bytes_end_in_a_sound_snapshot_or_an_error() {
    let source = Source::start(&etcd_bin("etcd"), 4, true, 60);
    let ((data, db, out), random) = (copy(&source), &mut Random(4));
    let log = fs::read_dir(data.join("member/wal")).unwrap().map(|it| it.unwrap().path());
    let log = log.filter(|it| it.extension().unwrap() == "wal").max().unwrap();
    let originals = [&db, &log].map(|it| {
        let bytes = fs::read(it).unwrap();
        bytes[..bytes.iter().rposition(|it| *it != 0).unwrap().next_multiple_of(4096)].to_vec()
    });
    let mut results = 0;
    for round in 0..300 {
        let [mut bytes, mut logged] = originals.clone();
        let pages = bytes.len() / 4096;
        for _ in 0..1 + random.below(60) {
            let (page, other) = (random.below(pages) * 4096, random.below(pages) * 4096);
            match random.below(4) {
                // The headers and the tables of the elements are where the structure is.
                0 | 1 => bytes[page + 8 + random.below(72)] = random.below(256) as u8,
                2 => bytes.copy_within(other + 8..other + 4096, page + 8),
                _ => bytes[page + 24..page + 32].copy_from_slice(&(other / 4096).to_le_bytes()),
            }
        }
        let at = random.below(logged.len());
        logged[at] ^= u8::from(round % 3 == 0);
        fs::write(&db, bytes).and_then(|()| fs::write(&log, logged)).unwrap();
        let _ = etcd_operator_etcd::damage::of_database(&data);
        if salvage(&Input::of(&data), None, &out).is_ok() {
            etcd_operator_etcd::db::Db::open(&out).unwrap().verify().unwrap();
            fs::remove_file(&out).unwrap();
            results += 1;
        }
    }
    assert!(results > 250, "{results}");
}
