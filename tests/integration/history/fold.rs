//! The snapshot of any revision is what etcd served at that revision.

use std::path::PathBuf;

use etcd_client::{DeleteOptions, PutOptions, Txn, TxnOp};
use etcd_operator_backup::history::Moment;

use super::harness::{History, State, Writes, now};
use crate::doctor::harness::Cluster;
use crate::keeper::common::{etcd_bin, other_etcd};

fn random_histories_are_folded(program: PathBuf) {
    let mut cluster = Cluster::new(1, "http", &["--max-txn-ops=2000"]);
    cluster.members[0].program = program.clone();
    cluster.start_all();
    let (member, history, mut writes) = (&cluster.members[0], History::new(), Writes::new());
    let mut states = vec![writes.make(member, 300)];
    let recording = history.record(&cluster);
    recording.says("took the snapshot");
    for _ in 0..3 {
        let (from, last) = (states[states.len() - 1].revision, writes.make(member, 400));
        let between = from + writes.below((last.revision - from) as u64) as i64;
        states.push(State::of(member, between));
        history.reaches(last.revision, &recording);
        member.etcdctl(&["compact", "--physical", &last.revision.to_string()]);
        states.push(last);
    }
    let (time, at_that_time) = (now(), states.len() - 1);
    std::thread::sleep(std::time::Duration::from_millis(5));

    // The last revision is a deletion of more than one fragment.
    let lease = member.call(async |etcd| {
        let lease = etcd.lease_grant(555, None).await.unwrap().id();
        etcd.put("leased", "", Some(PutOptions::new().with_lease(lease))).await.unwrap();
        for batch in 0..30 {
            let puts = (0..1000).map(|n| TxnOp::put(format!("many/{batch}/{n:0200}"), "", None));
            etcd.txn(Txn::new().and_then(Vec::from_iter(puts))).await.unwrap();
        }
        etcd.delete("many/", Some(DeleteOptions::new().with_prefix())).await.unwrap();
        lease
    });
    let last = State::of(member, 0);
    history.reaches(last.revision, &recording);
    states.push(State::of(member, last.revision - 1));

    for state in &states {
        history.restore(Moment::Revision(state.revision), state, &program);
    }
    history.restore(Moment::Time(time), &states[at_that_time], &program);
    let restored = history.restore(Moment::Latest, &last, &program);
    let restored = &restored.members[0];
    let granted = restored.call(async |etcd| etcd.lease_time_to_live(lease, None).await.unwrap());
    assert_eq!(granted.granted_ttl(), 555);

    // bbolt splits and merges the pages that the fold has written.
    let changed = writes.make(restored, 300);
    restored.etcdctl(&["compact", "--physical", &changed.revision.to_string()]);
    restored.etcdctl(&["defrag"]);
    assert!(State::of(restored, 0).records == changed.records);
}

#[test]
#[ignore = "needs etcd and etcd 3.5; soak"]
fn etcd_3_5_serves_each_moment() {
    random_histories_are_folded(other_etcd("etcd-3.5"));
}

#[test]
#[ignore = "needs etcd; long"]
fn etcd_3_6_serves_each_moment() {
    random_histories_are_folded(etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd and etcd 3.7; soak"]
fn etcd_3_7_serves_each_moment() {
    random_histories_are_folded(other_etcd("etcd-3.7"));
}
