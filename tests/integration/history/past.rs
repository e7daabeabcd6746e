//! The database from which a temporary API server reads, and the comparison of a drill.

use std::path::PathBuf;

use etcd_operator_backup::history::{Moment, TimeZone};
use etcd_operator_backup::{
    DiskReserve, Error, Identities, NoLimit, Progress, Request, make_plain, take,
};
use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_past::{Answer, Keys, Question, Span, write_past};
use etcd_operator_test_etcd::temp_dir;
use etcd_operator_undo::{Pattern, Query};

use super::harness::{History, State, Writes, assert_serves, now, runtime};
use crate::backup::common::request;
use crate::doctor::harness::{Cluster, Member};
use crate::keeper::common::{etcd_bin, other_etcd};

const DEFINITION: &str =
    "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

const TERMINATING: &str = r#"{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#;

fn key(name: &str) -> String {
    format!("/registry/secrets/shop/{name}")
}

fn undo(name: &str, from_oldest: bool) -> Question {
    let patterns = vec![Pattern { name: Some(name.into()), ..Pattern::default() }];
    let query = Query { prefix: "/registry".into(), patterns, ..Query::default() };
    Question::Undo(query, Span::Last { from_oldest })
}

/// Writes the database that answers a question, for an etcd that is not started yet.
pub fn ask(history: &History, question: &Question) -> Result<(Answer, Cluster), Error> {
    let cluster = Cluster::new(1, "http", &[]);
    let dir = cluster.members[0].root.join("data/member/snap");
    std::fs::create_dir_all(&dir).unwrap();
    let store = history.store().with_keys(history.keys.clone());
    let space = DiskReserve { dir: dir.clone(), percent: 0, bytes: 0 };
    let answer = runtime().block_on(write_past(&store, question, &dir.join("db"), &space));
    assert_eq!(std::fs::read_dir(dir).unwrap().count(), usize::from(answer.is_ok()));
    Ok((answer?, cluster))
}

fn encrypted() -> History {
    let mut history = History::new();
    history.keys = Identities::generate();
    history.recipients = history.keys.recipients();
    history
}

/// Takes another snapshot, which has only the last version of each key. Returns its revision.
fn compact_and_take_snapshot(history: &History, member: &Member) -> i64 {
    let revision = State::of(member, 0).revision;
    member.etcdctl(&["compact", "--physical", &revision.to_string()]);
    let (id, recipients) = (format!("later-{revision}"), history.recipients.clone());
    let request = Request { id, recipients, cluster_id: None, ..request("continuous") };
    take_snapshot(history, member, &request);
    revision
}

pub fn take_snapshot(history: &History, member: &Member, request: &Request) {
    runtime().block_on(async {
        let etcd = EtcdClient::like_etcdctl(&member.url, None).await.unwrap();
        take(&etcd, &history.store(), &NoLimit, request, now(), &Progress::default())
            .await
            .unwrap();
    });
}

fn a_deletion_is_found(program: PathBuf) {
    let (cluster, history, mut writes) = (Cluster::start(1, &[]), History::new(), Writes::new());
    let member = &cluster.members[0];
    member.etcdctl(&["put", DEFINITION, "{}"]);
    writes.make(member, 50);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    writes.make(member, 50);
    member.etcdctl(&["put", DEFINITION, TERMINATING]);
    let last = writes.make(member, 50);
    member.etcdctl(&["del", DEFINITION]);
    history.reaches(writes.make(member, 50).revision, &recording);

    let (answer, _) = ask(&history, &Question::Changes(Keys(vec![DEFINITION.into()]))).unwrap();
    assert_eq!(Vec::from_iter(answer.changes.iter().map(|change| change.version)), [1, 2, 0]);
    let (_, mut past) = ask(&history, &Question::At(Moment::Revision(last.revision))).unwrap();
    past.members[0].program = program;
    past.start_all();
    assert!(State::of(&past.members[0], last.revision).records == last.records);
    let revived = State::of(&past.members[0], 0)
        .records
        .into_iter()
        .find(|record| record.0 == DEFINITION.as_bytes());
    assert_eq!(revived.unwrap().1, b"{}");
}

#[test]
#[ignore = "needs etcd and etcd 3.5; soak"]
fn etcd_3_5_serves_the_time_before_a_deletion() {
    a_deletion_is_found(other_etcd("etcd-3.5"));
}

#[test]
#[ignore = "needs etcd"]
fn etcd_3_6_serves_the_time_before_a_deletion() {
    a_deletion_is_found(etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd and etcd 3.7; soak"]
fn etcd_3_7_serves_the_time_before_a_deletion() {
    a_deletion_is_found(other_etcd("etcd-3.7"));
}

#[test]
#[ignore = "needs etcd; long"]
fn more_deletions_than_a_pods_log_can_hold_are_refused() {
    let (cluster, history) = (Cluster::start(1, &["--max-txn-ops=16000"]), History::new());
    let member = &cluster.members[0];
    let put = |number| etcd_client::TxnOp::put(key(&format!("s{number}")), "1", None);
    let all = etcd_client::Txn::new().and_then(Vec::from_iter((0..15_001).map(put)));
    member.call(async |etcd| etcd.txn(all).await.unwrap());
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    member.etcdctl(&["del", "--prefix", &key("")]);
    history.reaches(State::of(member, 0).revision, &recording);
    let patterns = vec![Pattern::default()];
    let query = Query { prefix: "/registry".into(), patterns, ..Query::default() };
    let refused = ask(&history, &Question::Undo(query, Span::Last { from_oldest: false }));
    assert!(refused.err().unwrap().to_string().contains("narrow it with -n"));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_deletion_is_read_from_the_newest_snapshot_that_can_answer() {
    let (cluster, history, mut writes) = (Cluster::start(1, &[]), encrypted(), Writes::new());
    let member = &cluster.members[0];
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let mut snapshot_after = |commands: &[&[&str]]| {
        commands.iter().for_each(|args| drop(member.etcdctl(args)));
        history.reaches(writes.make(member, 20).revision, &recording);
        compact_and_take_snapshot(&history, member)
    };
    let [early, slow, quick] = ["early", "slow", "quick"].map(key);
    let first =
        snapshot_after(&[&["put", &early, "1"], &["put", &slow, "1"], &["put", &quick, "1"]]);
    snapshot_after(&[&["del", &early]]);
    let third = snapshot_after(&[&["put", &slow, "terminating"]]);
    for args in [&["del", &quick][..], &["del", &slow], &["put", &quick, "again"]] {
        member.etcdctl(args);
    }
    history.reaches(State::of(member, 0).revision, &recording);
    drop(recording);

    let answer = |name: &str, from_oldest| {
        let (answer, _) = ask(&history, &undo(name, from_oldest)).unwrap();
        let own = answer.deletions.into_iter().find(|deletion| deletion.key.name == name).unwrap();
        (answer.start, answer.has_older, own.versions)
    };
    for (name, snapshot) in [("quick", third), ("early", first)] {
        let (_, has_older, versions) = answer(name, true);
        assert!(!has_older && answer(name, false) == (snapshot, true, versions));
    }
    // The plugin sees that the object was being deleted before that snapshot, and asks again.
    assert_eq!([false, true].map(|from_oldest| answer("slow", from_oldest).2.len()), [1, 2]);

    let catalog = history.catalog();
    let snapshots = catalog.backups.iter().filter(|backup| backup.manifest.revision < third);
    let segments = catalog.segments.keys().filter(|segment| segment.last <= third);
    for name in
        snapshots.map(|backup| backup.name.data()).chain(segments.map(|segment| segment.name()))
    {
        let file = history.path().join(name);
        std::fs::write(&file, vec![0; std::fs::read(&file).unwrap().len()]).unwrap();
    }
    assert!(ask(&history, &undo("quick", true)).is_err());
    assert_eq!(answer("quick", false).0, third);
}

#[test]
#[ignore = "needs etcd; long"]
fn only_the_deleted_object_is_in_the_database_also_from_before_a_gap() {
    let (cluster, history) = (Cluster::start(1, &[]), History::new());
    let member = &cluster.members[0];
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    member.etcdctl(&["put", &key("object"), "1"]);
    member.call(async |etcd| {
        for number in 0..10 {
            etcd.put(key(&number.to_string()), vec![b'x'; 1_000_000], None).await.unwrap();
        }
    });
    member.etcdctl(&["del", &key("object")]);
    history.reaches(13, &recording);
    drop(recording);
    Writes::new().make(member, 20);
    compact_and_take_snapshot(&history, member);
    assert_eq!(history.catalog().windows().len(), 2);

    let (answer, mut past) = ask(&history, &undo("object", false)).unwrap();
    let database = past.members[0].root.join("data/member/snap/db");
    assert!(std::fs::metadata(database).unwrap().len() < 1_000_000);
    assert_eq!(answer.deletions[0].versions, [2]);
    assert!(answer.former_history.is_some_and(|former| !former.is_abandoned));
    past.start_all();
    let keys = |revision| {
        let records = State::of(&past.members[0], revision).records.into_iter();
        Vec::from_iter(records.map(|record| String::from_utf8(record.0).unwrap()))
    };
    assert_eq!([keys(2), keys(0)], [[key("object")], ["etcd-operator/past".into()]]);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_deletion_that_began_before_a_gap_leads_to_the_earlier_window() {
    let (cluster, history) = (Cluster::start(1, &[]), History::new());
    let member = &cluster.members[0];
    let namespace = "/registry/namespaces/shop";
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    member.etcdctl(&["put", namespace, r#"{"metadata":{"uid":"1"}}"#]);
    member.etcdctl(&["put", &key("password"), r#"{"metadata":{"uid":"2"}}"#]);
    member.etcdctl(&["put", namespace, &format!(r#"{{"metadata":{TERMINATING}}}"#)]);
    member.etcdctl(&["del", &key("password")]);
    history.reaches(5, &recording);
    drop(recording);
    let in_gap = Writes::new().make(member, 20).revision;
    member.etcdctl(&["compact", "--physical", &in_gap.to_string()]);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    member.etcdctl(&["del", namespace]);
    history.reaches(in_gap + 1, &recording);
    drop(recording);

    let Question::Undo(query, last) = undo("shop", true) else { unreachable!() };
    let (later, _) = ask(&history, &Question::Undo(query.clone(), last)).unwrap();
    let [held] = &later.deletions[..] else { panic!("{later:?}") };
    assert!(held.meta.as_ref().unwrap().is_terminating);
    assert_eq!((later.has_older, later.earlier_end), (false, Some(5)));

    let (earlier, _) = ask(&history, &Question::Undo(query, Span::Window(5))).unwrap();
    let found = earlier.deletions.iter().map(|one| (&*one.key.name, &*one.versions, one.ended));
    assert_eq!(Vec::from_iter(found), [("shop", &[2][..], None), ("password", &[3], Some(5))]);
    assert_eq!(earlier.earlier_end, None);
}

#[test]
#[ignore = "needs etcd; long"]
fn the_past_refuses_a_revision_that_two_histories_have() {
    let history = History::new();
    let old = Cluster::start(1, &[]);
    let recording = history.record(&old);
    recording.says("took the snapshot");
    history.reaches(Writes::new().make(&old.members[0], 10).revision, &recording);
    drop(recording);
    let supersedes = vec![history.catalog().ends()[0].history_name()];
    let new = Cluster::start(1, &[]);
    new.members[0].etcdctl(&["put", &key("new"), "1"]);
    let request = Request { id: "new".into(), supersedes, cluster_id: None, ..request("other") };
    take_snapshot(&history, &new.members[0], &request);

    let Question::Undo(query, _) = undo("new", false) else { unreachable!() };
    let since = Span::Between(Moment::Revision(2), Moment::Latest);
    for question in [Question::At(Moment::Revision(2)), Question::Summary(query, since, None)] {
        let refusal = ask(&history, &question).err().unwrap().to_string();
        assert!(refusal.contains("Choose one with --history"), "{refusal}");
    }
    let (latest, _) = ask(&history, &Question::At(Moment::Latest)).unwrap();
    assert_eq!(latest.history, Some(history.catalog().ends()[0].history_name()));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_history_that_a_restore_has_abandoned_is_read_only_on_request_and_the_answer_says_so() {
    let history = History::new();
    let cluster = Cluster::start(1, &[]);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    cluster.members[0].etcdctl(&["put", &key("discarded"), "1"]);
    cluster.members[0].etcdctl(&["del", &key("discarded")]);
    history.reaches(3, &recording);
    drop(recording);

    // The operator's restore begins a lineage, with higher revisions.
    let restored = Cluster::start(1, &[]);
    let newest = Writes::new().make(&restored.members[0], 20).revision;
    let request =
        Request { id: "restored".into(), lineage: 9, cluster_id: None, ..request("continuous") };
    take_snapshot(&history, &restored.members[0], &request);

    let (answer, _) = ask(&history, &undo("discarded", false)).unwrap();
    assert_eq!((answer.last, answer.deletions, answer.former_history), (newest, vec![], None));
    let (answer, _) = ask(&history, &Question::At(Moment::Revision(2))).unwrap();
    let former = answer.former_history.unwrap();
    assert!(former.is_abandoned && !former.are_revisions_reused && former.revision == 3);

    let only_snapshot = history.catalog().backups.pop().unwrap().name.data();
    std::fs::remove_file(history.path().join(only_snapshot)).unwrap();
    for question in [undo("discarded", false), Question::At(Moment::Latest)] {
        let refusal = ask(&history, &question).err().unwrap().to_string();
        assert!(refusal.contains("name revision 3"), "{refusal}");
    }
    let (answer, _) = ask(&history, &Question::At(Moment::Revision(3))).unwrap();
    assert!(answer.former_history.unwrap().is_abandoned);
}

#[test]
#[ignore = "needs etcd; long"]
fn segments_are_not_copied_and_may_be_pruned_while_they_are_read() {
    let (cluster, history) = (Cluster::start(1, &[]), encrypted());
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let state = Writes::new().make(&cluster.members[0], 100);
    history.reaches(state.revision, &recording);
    drop(recording);

    let store = history.store().with_keys(history.keys.clone());
    let dir = temp_dir();
    let (out, space) =
        (dir.path().join("out.db"), DiskReserve { dir: dir.path().into(), percent: 0, bytes: 0 });
    let chain = history.catalog().chains(Moment::Latest, &TimeZone::UTC).unwrap().remove(0);
    let staged = runtime().block_on(chain.stage(&store, &out, &space)).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "a staged file has a name");
    std::fs::remove_dir_all(history.path()).unwrap();
    runtime().block_on(staged.write(&out)).unwrap();
    assert_serves(&out, &state, &etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd; long"]
fn a_chain_equals_the_next_snapshot_and_not_that_of_another_history() {
    let history = History::new();
    let dir = temp_dir();
    let [own, other] = ["own", "other"].map(|name| {
        let (cluster, file) = (Cluster::start(1, &[]), dir.path().join(name));
        let recording = (name == "own").then(|| history.record(&cluster));
        recording.iter().for_each(|recording| recording.says("took the snapshot"));
        for args in [&["put", "a", "1"][..], &["put", "b", name], &["del", "a"]] {
            cluster.members[0].etcdctl(args);
        }
        recording.iter().for_each(|recording| history.reaches(4, recording));
        cluster.members[0].etcdctl(&["snapshot", "save", file.to_str().unwrap()]);
        file
    });
    let (store, catalog) = (history.store(), history.catalog());
    let space = DiskReserve { dir: dir.path().into(), percent: 0, bytes: 0 };
    let compare = |later: &PathBuf| {
        runtime().block_on(async {
            let chain = catalog.chains(Moment::Latest, &TimeZone::UTC)?.remove(0);
            let plain = later.with_extension("db");
            make_plain(later, &Default::default(), &plain, &space).await.unwrap();
            Ok::<_, Error>(chain.stage(&store, &plain, &space).await?.compare(&plain).await?)
        })
    };
    assert_eq!(compare(&own).unwrap(), Some(4));
    let error = compare(&other).unwrap_err().to_string();
    assert!(error.contains("a key that was written at revision 3"), "{error}");
}
