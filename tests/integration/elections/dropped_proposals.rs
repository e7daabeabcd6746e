//! `doctor --fix` while the leader drops its writes. A leader does that during a transfer, and one
//! to a dead member lasts until the test ends it with an election.

use std::thread;

use etcd_operator_test_etcd::wait::until;
use etcd_operator_test_etcd::{Cluster, Member};

use super::{FIX, QUOTA, fill_database, hand_over, request_transfer};
use crate::doctor::harness::{Machine as _, Report};

#[test]
#[ignore = "needs etcd; long"]
fn a_compaction_is_repeated() {
    let mut cluster = Cluster::start(3, &[QUOTA]);
    fill_database(cluster.leader());
    let keys = cluster.leader().keys();

    let report = fix_with_election_in("Compact", &mut cluster, &[]);
    report.has(&["MemberDown"]).says(&["Compacting", "etcd accepts writes"]);
    assert!(cluster.members[0].metric("etcd_server_proposals_failed_total") > 0.0);
    assert_eq!(cluster.leader().keys(), keys);
    assert_eq!(cluster.leader().put_all(["large".to_owned()], 1_000_000), 1);
}

#[test]
#[ignore = "needs etcd; long"]
fn the_removal_of_a_member_is_not_repeated() {
    let mut cluster = Cluster::start(3, &[]);
    let report = fix_with_election_in("MemberRemove", &mut cluster, &["--dead=m2"]);
    report.fails_with("it is safe to run this again");
    let removals = cluster.members[..2].iter().map(|member| calls(member, "MemberRemove"));
    assert_eq!(removals.sum::<f64>(), 1.0);
    let list = cluster.leader().etcdctl(&["member", "list"]);
    assert_eq!(list["members"].as_array().unwrap().len(), 3);
}

/// Kills `m2`, and runs `doctor --fix`. Proposals are dropped until the follower has got this call.
fn fix_with_election_in(method: &str, cluster: &mut Cluster, flags: &[&str]) -> Report {
    let dead = cluster.members[2].id();
    cluster.members[2].stop();
    let leader = cluster.leader();
    let follower = cluster.follower();
    request_transfer(leader, dead);
    thread::scope(|scope| {
        let doctor = scope.spawn(|| leader.doctor(&[&FIX, flags].concat()));
        until(method, || {
            let was_called = calls(follower, method) > 0.0;
            // The leader gives a transfer up after its election timeout.
            request_transfer(leader, dead);
            was_called || doctor.is_finished()
        });
        hand_over(leader, follower);
        doctor.join().unwrap()
    })
}

fn calls(member: &Member, method: &str) -> f64 {
    member.metric(&format!("grpc_server_started_total{{grpc_method=\"{method}\""))
}
