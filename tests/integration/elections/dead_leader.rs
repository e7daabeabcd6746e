//! Commands that start just after the leader has died. The election fails their first linearizable
//! read, although the cluster has a quorum.

use std::time::Duration;

use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::compaction::current_revision;
use etcd_operator_test_etcd::Timeouts;

use crate::doctor::harness::{Cluster, Machine as _, operator, text};
use crate::keeper::common::{Bed, Node, etcd_bin, wait_for};
use crate::recover::harness::recover;

/// Returns the two members that are left.
fn start_three_and_kill_the_leader() -> Cluster {
    let mut cluster = Cluster::new(3, "http", &[]).with_timeouts(Timeouts::Real).started();
    let leader = cluster.leader().name.clone();
    let leader_index = cluster.members.iter().position(|member| member.name == leader).unwrap();
    cluster.members.remove(leader_index).stop();
    cluster
}

#[test]
#[ignore = "needs etcd"]
fn doctor_reports_only_the_dead_member() {
    let cluster = start_three_and_kill_the_leader();
    let report = cluster.members[0].doctor(&[]);
    report.has(&["MemberDown"]);
    assert_eq!(report.outcome("Quorum"), "Passed");
}

#[test]
#[ignore = "needs etcd"]
fn a_snapshot_is_saved() {
    let backup = tempfile::tempdir().unwrap();
    let cluster = start_three_and_kill_the_leader();
    let mut save = operator();
    save.args(["snapshot", "save", "--endpoint", &cluster.members[0].url]).arg(backup.path());
    let output = save.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "needs etcd"]
fn recover_finds_nothing_to_recover() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let is_leader = |node: &Node| {
        let status = bed.etcdctl(&node.client(), &["endpoint", "status"])[0]["Status"].take();
        status["leader"] == status["header"]["member_id"]
    };
    let leader = wait_for("a leader", String::new, || nodes.iter().position(is_leader));
    nodes[leader].power_off();

    let survivor = &nodes[(leader + 1) % nodes.len()];
    let inspected = recover(survivor, &["inspect"]).unwrap();
    assert!(inspected.contains("there is nothing to recover"), "{inspected}");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_revision_for_a_compaction_is_read() {
    let cluster = start_three_and_kill_the_leader();
    let survivor = EtcdClient::like_etcdctl(&cluster.members[0].url, None).await.unwrap();
    let revision = current_revision(&[&survivor], Duration::from_secs(60)).await;
    assert_eq!(revision.unwrap(), Some(1));
}
