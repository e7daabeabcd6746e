//! Requests that must leave a running member alone.

use std::fs;
use std::time::Duration;

use etcd_operator_node::contract::{RecoveryStep, Source};

use super::{recovery, request, wait_step};
use crate::keeper::common::{Bed, Node, etcd_bin, wait_for};

#[test]
#[ignore = "needs etcd; long; heavy"]
fn an_election_does_not_count_as_a_lost_quorum() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    // This is the production timeout.
    nodes[2].set_env("KEEPER_QUIET_MS", "10000");
    nodes[2].stop_keeper();
    nodes[2].start_keeper();
    nodes[2].wait_ready();
    let leader = bed.etcdctl(&nodes[0].client(), &["endpoint", "status"])[0]["Status"]["leader"]
        .as_u64()
        .unwrap();
    let id = |node: &Node| u64::from_str_radix(&node.member_id(), 16).unwrap();
    if id(&nodes[2]) == leader {
        bed.etcdctl(&nodes[2].client(), &["move-leader", &nodes[0].member_id()]);
    }
    let leads = |node: &Node| {
        bed.etcdctl(&node.client(), &["endpoint", "status"])[0]["Status"]["leader"].as_u64()
            == Some(id(node))
    };
    let victim = if leads(&nodes[0]) { 0 } else { 1 };
    let pid = nodes[2].etcd_pid();
    nodes[victim].power_off();
    request(&nodes[2], &recovery("hasty", Source::Retire));
    let state = wait_step(&nodes[2], "hasty", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("a quorum of the cluster responds"));
    assert_eq!(nodes[2].etcd_pid(), pid);
    bed.etcdctl(&nodes[2].client(), &["put", "key", "value"]);
}

#[test]
#[ignore = "needs etcd; heavy"]
fn an_unusable_recovery_request_changes_nothing() {
    let bed = Bed::new();
    let node = bed.bootstrapped("cp1");
    let pid = node.etcd_pid();
    for text in ["{", "{}", r#"{"format":9,"id":"x","lineage":2,"from":"Retire"}"#] {
        fs::write(node.paths.recovery_request(), text).unwrap();
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!((node.state().recovery, node.etcd_pid()), (None, pid));
    }
    wait_for("readiness", || node.log(), || (node.probe("/readyz") == Some(200)).then_some(()));
}
