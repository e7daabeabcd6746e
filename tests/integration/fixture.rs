//! The etcd fixture in `tests/etcd` keeps its promises.

use std::time::Duration;

use etcd_operator_test_etcd::{Cluster, Member, Timeouts};
use rustix::process::Signal;

use crate::wait::PATIENCE;

fn term(member: &Member) -> u64 {
    member.status()["raftTerm"].as_u64().unwrap()
}

#[test]
#[ignore = "needs etcd; long"]
fn frozen_members_cause_no_election() {
    // Raft waits for up to twice its timeout.
    let stall = Duration::from_millis(Timeouts::Real.election_ms().into()) * 3;
    let cluster = Cluster::start(3, &[]);
    let before = term(cluster.leader());
    let (leader, followers) = cluster.members.split_at(1);
    for frozen in [leader, followers] {
        frozen.iter().for_each(|member| member.signal(Signal::STOP));
        std::thread::sleep(stall);
        frozen.iter().for_each(|member| member.signal(Signal::CONT));
        for member in &cluster.members {
            member.etcdctl(&["put", "key", "value"]);
            assert_eq!(term(member), before);
        }
    }
    assert_eq!(cluster.leader().name, leader[0].name);
}

#[test]
#[ignore = "needs etcd"]
fn with_real_timeouts_a_frozen_leader_is_replaced() {
    let cluster = Cluster::new(3, "http", &[]).with_timeouts(Timeouts::Real).started();
    let frozen = cluster.leader();
    assert!(frozen.log().contains(r#""election-timeout":"1s""#));
    frozen.signal(Signal::STOP);
    let elected = cluster.wait_for_leader();
    assert_ne!(elected.name, frozen.name);
    assert!(!elected.log().contains("MsgTimeoutNow"));
}

#[test]
#[ignore = "needs etcd"]
fn the_leader_is_moved_and_a_dead_one_is_replaced_by_the_member_that_has_all_writes() {
    let mut cluster = Cluster::new(3, "https", &[]).started();
    cluster.move_leader(&cluster.members[1]);
    assert_eq!(cluster.leader().name, "m1");

    cluster.members[0].stop();
    cluster.members[1].etcdctl(&["put", "key", "value"]);
    cluster.members[1].stop();
    cluster.members[0].start();
    let elected = cluster.wait_for_leader();
    assert_eq!(elected.name, "m2");
    assert!(elected.log().contains("received MsgTimeoutNow"));
}

#[test]
#[ignore = "needs etcd"]
fn a_lagging_member_serves_an_older_state_and_then_catches_up() {
    let cluster = Cluster::new(3, "https", &[]).with_peer_proxies().started();
    let follower = cluster.follower();
    let lag = cluster.lag(follower, PATIENCE);
    cluster.leader().etcdctl(&["put", "key", "value"]);
    assert!(follower.etcdctl(&["get", "key", "--consistency=s"])["kvs"].is_null());
    drop(lag);
    assert_eq!(follower.etcdctl(&["get", "key"])["count"], 1);
}
