//! A voter's disk is rolled back or its log is truncated, so that entries it acknowledged are gone.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_operator_node::contract::{RecoveryStep, Source};
use etcd_operator_types::KeeperPhase;

use super::common::{Bed, Node, copy_dir, wait_for};
use super::recovery::{recovery, request, wait_step};

/// A voter that writes its high-water mark often.
fn voter(bed: &Bed, name: &str) -> Node {
    bed.voter_with_watermark(name, &["127.0.0.1"])
}

/// Replaces the node's data with a copy of `disk`.
fn mount(node: &Node, disk: &std::path::Path) {
    fs::remove_dir_all(node.data_dir()).unwrap();
    copy_dir(disk, &node.data_dir());
}

/// Stops all members, and asserts that `node` gets a cold start on the data that it has.
fn assert_cold_start(bed: &mut Bed, other: &mut Node, node: &mut Node) {
    bed.boot.as_mut().unwrap().stop();
    other.power_off();
    node.power_off();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "ColdStart");
}

/// The node's high-water mark.
fn mark(bed: &Bed, node: &Node) -> Option<u64> {
    let key = format!("etcd-operator/marks/{}", node.order.etcd.peer_url);
    let read = bed.etcdctl(&bed.boot().url, &["get", &key, "--print-value-only=false"]);
    let value = read["kvs"].as_array()?.first()?["value"].as_str()?.to_owned();
    let json: serde_json::Value =
        serde_json::from_slice(&BASE64_STANDARD.decode(value).unwrap()).unwrap();
    assert_eq!(json["member"], node.member_id());
    json["index"].as_u64()
}

/// Writes until the node's mark is beyond its current applied index.
fn advance_mark(bed: &Bed, node: &Node) {
    let status = bed.etcdctl(&node.client(), &["endpoint", "status"]);
    let before = status[0]["Status"]["raftAppliedIndex"].as_u64().unwrap();
    wait_for(
        "a later mark",
        || node.log(),
        || {
            bed.etcdctl(&bed.boot().url, &["put", "key", "value"]);
            mark(bed, node).filter(|mark| *mark > before + 10)
        },
    );
}

fn last_segment(node: &Node) -> std::path::PathBuf {
    let mut segments: Vec<_> = fs::read_dir(node.data_dir().join("member/wal"))
        .unwrap()
        .map(|e| e.unwrap().path())
        .collect();
    segments.retain(|path| path.extension().is_some_and(|e| e == "wal"));
    segments.sort();
    segments.pop().unwrap()
}

#[test]
#[ignore = "needs etcd; long"]
fn a_voter_whose_disk_was_rolled_back_or_whose_log_was_truncated_is_refused() {
    let mut bed = Bed::with_boot();
    let mut node = voter(&bed, "cp1");
    let mut other = voter(&bed, "cp2");
    node.power_off();
    let image = bed.tmp.path().join("image");
    copy_dir(&node.data_dir(), &image);
    // With its current data the member starts.
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "Listed");
    node.wait_ready();
    advance_mark(&bed, &node);
    node.power_off();
    let newest = bed.tmp.path().join("newest");
    fs::rename(node.data_dir(), &newest).unwrap();

    copy_dir(&image, &node.data_dir());
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Refused, "LogBehind");
    assert!(state.message.contains("the log ends at"), "{}", state.message);
    node.assert_stays_down(KeeperPhase::Refused, "LogBehind");
    node.power_off();

    // It also stays down without a quorum. With one other member it would form a quorum that has
    // lost writes.
    other.power_off();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "LogBehind");
    node.assert_stays_down(KeeperPhase::Refused, "LogBehind");
    node.power_off();
    other.start_keeper();
    other.wait_ready();

    // etcd would treat a truncated log as a torn write, drop the rest, and continue.
    mount(&node, &newest);
    let size =
        fs::metadata(image.join("member/wal").join(last_segment(&node).file_name().unwrap()))
            .map(|m| m.len())
            .unwrap();
    assert_eq!(size, fs::metadata(last_segment(&node)).unwrap().len(), "both are preallocated");
    let bytes = fs::read(last_segment(&node)).unwrap();
    let end = bytes.iter().rposition(|b| *b != 0).unwrap();
    fs::write(last_segment(&node), &bytes[..end / 2]).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "LogBehind");
    node.power_off();

    // With the right disk the member starts, and a cold start is allowed again.
    mount(&node, &newest);
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "Listed");
    node.wait_ready();
    assert_eq!(node.state().required_index, None);
    assert_cold_start(&mut bed, &mut other, &mut node);
}

/// Otherwise `recover compare` would consider a log that has lost entries.
#[test]
#[ignore = "needs etcd; long"]
fn a_rolled_back_disk_is_still_recorded_after_its_node_was_fenced() {
    let mut bed = Bed::new().and_boot();
    let mut node = voter(&bed, "cp1");
    let mut other = voter(&bed, "cp2");
    node.power_off();
    let image = bed.tmp.path().join("image");
    copy_dir(&node.data_dir(), &image);
    node.start_keeper();
    node.wait_ready();
    advance_mark(&bed, &node);
    node.power_off();
    mount(&node, &image);
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "LogBehind");
    bed.boot.as_mut().unwrap().stop();
    other.power_off();
    request(&node, &recovery("retire", Source::Retire));
    wait_step(&node, "retire", RecoveryStep::Done);
    assert!(node.state().required_index.is_some());
}

#[test]
#[ignore = "needs etcd"]
fn without_a_quorum_a_member_starts_on_its_data() {
    let mut bed = Bed::with_boot();
    let mut node = voter(&bed, "cp1");
    let mut other = voter(&bed, "cp2");
    advance_mark(&bed, &node);
    assert_cold_start(&mut bed, &mut other, &mut node);
}

#[test]
#[ignore = "needs etcd"]
fn a_foreign_or_malformed_mark_is_ignored() {
    let bed = Bed::with_boot();
    let mut node = voter(&bed, "cp1");
    let _other = voter(&bed, "cp2");
    let key = format!("etcd-operator/marks/{}", node.order.etcd.peer_url);
    for value in [r#"{"member":"00000000000000aa","index":999999999}"#, "-"] {
        node.power_off();
        bed.etcdctl(&bed.boot().url, &["put", &key, "--", value]);
        node.start_keeper();
        node.wait_phase(KeeperPhase::Running, "Listed");
    }
}
