//! The database from which a temporary API server reads, and the comparison of a drill.

use std::path::PathBuf;

use etcd_operator_backup::history::{Answer, Keys, Moment, Question, TimeZone};
use etcd_operator_backup::{DiskReserve, Error, make_plain};

use super::harness::{History, State, Writes, runtime};
use crate::doctor::harness::Cluster;
use crate::keeper::common::{etcd_bin, other_etcd};

const DEFINITION: &str =
    "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

/// Starts an etcd on the database that answers the question.
fn ask(
    history: &History,
    question: Question,
    program: PathBuf,
) -> Result<(Answer, Cluster), Error> {
    let mut cluster = Cluster::new(1, "http", &[]);
    let dir = cluster.members[0].root.join("data/member/snap");
    std::fs::create_dir_all(&dir).unwrap();
    let (store, catalog) = (history.store(), history.catalog());
    let space = DiskReserve { dir: dir.clone(), percent: 0, bytes: 0 };
    let answer = runtime().block_on(async {
        let chain = catalog.chains(Moment::Latest, &TimeZone::UTC)?.pop().unwrap();
        let staged = chain.stage(&store, &dir.join("work"), &space).await?;
        Ok::<_, Error>(staged.write_past(question, &dir.join("db")).await?)
    })?;
    cluster.members[0].program = program;
    cluster.start_all();
    Ok((answer, cluster))
}

fn a_deletion_is_found(program: PathBuf) {
    let (cluster, history, mut writes) = (Cluster::start(1, &[]), History::new(), Writes::new());
    let member = &cluster.members[0];
    member.etcdctl(&["put", DEFINITION, "{}"]);
    writes.make(member, 50);
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    let before = writes.make(member, 50);
    member.etcdctl(&["put", DEFINITION, r#"{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#]);
    writes.make(member, 50);
    member.etcdctl(&["del", DEFINITION]);
    history.reaches(writes.make(member, 50).revision, &recording);

    let deletion =
        |key: &str| ask(&history, Question::Deletion(Keys(vec![key.into()])), program.clone());
    let (answer, past) = deletion(DEFINITION).unwrap();
    assert_eq!(Vec::from_iter(answer.changes.iter().map(|it| it.version)), [1, 2, 0]);
    assert_eq!(answer.first, before.revision);
    assert!(State::of(&past.members[0], before.revision).records == before.records);
    let revived =
        State::of(&past.members[0], 0).records.into_iter().find(|it| it.0 == DEFINITION.as_bytes());
    assert_eq!(revived.unwrap().1, b"{}");
    assert!(deletion("/other").err().unwrap().to_string().contains("was not deleted since 20"));
}

#[test]
#[ignore = "needs etcd"]
fn etcd_3_5_serves_the_time_before_a_deletion() {
    a_deletion_is_found(other_etcd("etcd-3.5"));
}

#[test]
#[ignore = "needs etcd"]
fn etcd_3_6_serves_the_time_before_a_deletion() {
    a_deletion_is_found(etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd"]
fn etcd_3_7_serves_the_time_before_a_deletion() {
    a_deletion_is_found(other_etcd("etcd-3.7"));
}

#[test]
#[ignore = "needs etcd"]
fn a_chain_equals_the_next_snapshot_and_not_that_of_another_history() {
    let (history, dir) = (History::new(), tempfile::tempdir().unwrap());
    let [own, other] = ["own", "other"].map(|name| {
        let (cluster, file) = (Cluster::start(1, &[]), dir.path().join(name));
        let recording = (name == "own").then(|| history.record(&cluster));
        recording.iter().for_each(|it| it.says("took the snapshot"));
        for args in [&["put", "a", "1"][..], &["put", "b", name], &["del", "a"]] {
            cluster.members[0].etcdctl(args);
        }
        recording.iter().for_each(|it| history.reaches(4, it));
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
