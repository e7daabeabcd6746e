//! A node's address changes: etcd is updated first, then the keeper, and the data stays.

use std::fs;

use etcd_operator_node::contract::{Restart, Unless};
use etcd_operator_types::KeeperPhase;

use super::common::{Bed, Node, copy_dir, wait_for};

/// An address of TEST-NET-3, which this machine does not have. The keeper only tries to bind it.
const GONE: &str = "203.0.113.1";

fn voter(bed: &Bed, name: &str) -> Node {
    bed.voter_with_watermark(name, &["127.0.0.1", "127.0.0.2"])
}

fn applied(bed: &Bed, node: &Node) -> u64 {
    bed.etcdctl(&node.client(), &["endpoint", "status"])[0]["Status"]["raftAppliedIndex"]
        .as_u64()
        .unwrap()
}

/// Changes the member's address, as the controller does.
fn change_address(bed: &Bed, node: &mut Node) {
    let to = |url: &str| url.replace("127.0.0.1", "127.0.0.2");
    let flag = format!("--peer-urls={}", to(&node.order.etcd.peer_url));
    bed.etcdctl(&bed.boot().url, &["member", "update", &node.member_id(), &flag]);
    node.change_order(|o| {
        (o.etcd.peer_url, o.etcd.client_url) = (to(&o.etcd.peer_url), to(&o.etcd.client_url));
        o.restart = Some(Restart { id: "moved".into(), unless: Unless::QuorumLost });
    });
}

/// Asserts that the same member runs at the new address and replicates writes.
fn assert_moved(bed: &Bed, node: &Node, id: &str) {
    node.wait_state("its etcd at the new address", |s| {
        s.runs_with.as_ref() == Some(&node.order.etcd) && s.phase == KeeperPhase::Running
    });
    node.wait_ready();
    assert_eq!(node.member_id(), id);
    bed.etcdctl(&bed.boot().url, &["put", "after", "it moved"]);
    let read = bed.etcdctl(&node.client(), &["get", "after"]);
    assert_eq!(read["count"], 1, "{read}");
}

#[test]
#[ignore = "needs etcd; long"]
fn an_etcd_that_runs_at_the_old_address_is_restarted_at_the_new_one() {
    let bed = Bed::with_boot();
    let mut node = voter(&bed, "cp1");
    let _other = voter(&bed, "cp2");
    let id = node.member_id();
    change_address(&bed, &mut node);
    assert_moved(&bed, &node, &id);
    assert!(node.state().consumed.contains(&"moved".to_owned()));
}

#[test]
#[ignore = "needs etcd"]
fn a_stopped_member_starts_at_the_new_address_and_its_old_mark_still_applies() {
    let bed = Bed::with_boot();
    let mut node = voter(&bed, "cp1");
    let _other = voter(&bed, "cp2");
    let (id, old) = (node.member_id(), node.order.etcd.peer_url.clone());
    node.power_off();
    let image = bed.tmp.path().join("image");
    copy_dir(&node.data_dir(), &image);
    node.start_keeper();
    node.wait_ready();
    let before = applied(&bed, &node);
    let key = format!("etcd-operator/marks/{old}");
    // Wait for two more marks, with writes in between, so that the mark is beyond the image.
    for _ in 0..2 {
        let version =
            || bed.etcdctl(&bed.boot().url, &["get", &key])["kvs"][0]["mod_revision"].as_u64();
        let seen = version();
        wait_for(
            "a later mark",
            || node.log(),
            || {
                bed.etcdctl(&bed.boot().url, &["put", "key", "value"]);
                (version() > seen && applied(&bed, &node) > before + 20).then_some(())
            },
        );
    }
    assert_eq!(node.state().watermark_peer_url.as_ref(), Some(&old));
    node.power_off();
    let newest = bed.tmp.path().join("newest");
    fs::rename(node.data_dir(), &newest).unwrap();

    // The machine was rebuilt from an old image of its disk, and also has a new address.
    copy_dir(&image, &node.data_dir());
    change_address(&bed, &mut node);
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "LogBehind");
    node.power_off();

    fs::remove_dir_all(node.data_dir()).unwrap();
    fs::rename(&newest, node.data_dir()).unwrap();
    node.start_keeper();
    assert_moved(&bed, &node, &id);
    let new = node.order.etcd.peer_url.clone();
    node.wait_state("a mark at the new URL", |s| s.watermark_peer_url.as_ref() == Some(&new));
}

/// Gives the order another IP, and requests no restart.
fn replace_ip(node: &mut Node, old: &str, new: &str) {
    node.change_order(|order| {
        order.etcd.peer_url = order.etcd.peer_url.replace(old, new);
        order.etcd.client_url = order.etcd.client_url.replace(old, new);
    });
}

#[test]
#[ignore = "needs etcd"]
fn a_sole_voter_serves_on_loopback_until_the_node_has_its_address() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let loopback = node.client();
    bed.etcdctl(&loopback, &["put", "before", "the restart"]);
    node.power_off();
    replace_ip(&mut node, "127.0.0.1", GONE);
    node.start_keeper();
    node.wait_ready();
    assert_eq!(bed.etcdctl(&loopback, &["get", "before"])["count"], 1);

    replace_ip(&mut node, GONE, "127.0.0.2");
    node.wait_state("its etcd at the new address", |state| {
        state.runs_with.as_ref() == Some(&node.order.etcd)
    });
    node.wait_ready();
}
