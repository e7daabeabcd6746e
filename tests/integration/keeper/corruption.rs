//! Flipped bits under real etcds: how etcd reacts, what the keeper reports, and which calls still
//! work during a CORRUPT alarm. The controller's handling of the alarm relies on this.

use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, MemberStatus, Tls};
use etcd_operator_types::{KeeperPhase, MemberId};
use rustix::process::Signal;
use tokio::runtime::Runtime;

use super::common::{self, Bed, Node, etcd_bin, other_etcd, wait_for};
use crate::wait::PATIENCE;

/// The member ID of an alarm for which etcd cannot name a member.
const UNNAMED: MemberId = MemberId(0);
/// A value that occurs nowhere else in a database.
const VALUE: &str = "when no bit has flipped, this value is the one that was put";

fn db(node: &Node) -> PathBuf {
    node.data_dir().join("member/snap/db")
}

/// Replaces each `old` in a file with `new`, without etcd's knowledge.
fn overwrite(file: &Path, old: &str, new: &str) {
    let read = fs::read(file).unwrap();
    let places: Vec<usize> = read
        .windows(old.len())
        .enumerate()
        .filter(|(_, window)| *window == old.as_bytes())
        .map(|(at, _)| at)
        .collect();
    assert!(!places.is_empty(), "{old:?} is not in {}", file.display());
    let open = OpenOptions::new().write(true).open(file).unwrap();
    places.iter().for_each(|at| open.write_all_at(new.as_bytes(), *at as u64).unwrap());
}

/// Writes [`VALUE`] and waits until `node` has it on disk. etcd commits its database every 100 ms.
fn write_to_disk(bed: &Bed, through: &Node, node: &Node) {
    bed.etcdctl(&through.client(), &["put", "key", VALUE]);
    let is_on_disk = || {
        fs::read(db(node)).unwrap().windows(VALUE.len()).any(|window| window == VALUE.as_bytes())
    };
    wait_for("the value on disk", || node.log(), || is_on_disk().then_some(()));
}

/// Like [`overwrite`], under a running etcd. The process is stopped meanwhile, so that it cannot
/// reuse the page that holds the value.
fn overwrite_while_running(node: &Node, old: &str, new: &str) {
    let pid = node.etcd_pid();
    assert!(common::kill(pid, Signal::STOP));
    overwrite(&db(node), old, new);
    common::kill(pid, Signal::CONT);
}

fn flipped_value() -> String {
    VALUE.replacen('w', "W", 1)
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_member_whose_data_differs_from_its_peers_is_refused_until_it_matches_again() {
    let bed = Bed::stable();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    write_to_disk(&bed, &nodes[0], &nodes[2]);
    nodes[2].power_off();
    overwrite(&db(&nodes[2]), VALUE, &flipped_value());
    nodes[2].start_keeper();
    let state = nodes[2].wait_phase(KeeperPhase::Refused, "DataCorrupt");
    assert!(state.message.contains("found data inconsistency with peers"), "{}", state.message);
    nodes[2].assert_stays_down(KeeperPhase::Refused, "DataCorrupt");
    // etcd's captured output still reaches the log.
    assert!(nodes[2].log().contains("found different hash values from remote peer"));
    assert!(!nodes[2].paths.etcd_log().exists());
    // A new order triggers another attempt.
    overwrite(&db(&nodes[2]), &flipped_value(), VALUE);
    nodes[2].change_order(|_| {});
    nodes[2].wait_ready();
}

/// Asserts that etcd exits with this data fault, and powers the node off again.
fn assert_refused(node: &mut Node, why: &str) {
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Refused, "DataCorrupt");
    assert!(state.message.contains(why), "{}", state.message);
    node.power_off();
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn an_unreadable_database_or_log_is_distinguished_from_other_exits() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    bed.etcdctl(&node.client(), &["put", "key", VALUE]);
    node.power_off();
    // A port conflict is not a data fault.
    let port = node.order.etcd.metrics_port;
    let metrics = wait_for("the port", String::new, || TcpListener::bind(("127.0.0.1", port)).ok());
    node.start_keeper();
    let state = node.wait_state("etcd's error", |s| {
        s.reason == "EtcdExited" && s.message.contains("address already in use")
    });
    assert_eq!(state.phase, KeeperPhase::Waiting);
    drop(metrics);
    node.wait_ready();
    node.power_off();

    let intact = fs::read(db(&node)).unwrap();
    // The first two pages are the meta pages, which locate the others.
    for from in [2 * 4096, 0] {
        let mut broken = intact.clone();
        broken.iter_mut().skip(from).for_each(|byte| *byte = 0xa5);
        fs::write(db(&node), &broken).unwrap();
        assert_refused(&mut node, "etcd is not started");
        assert!(fs::read(db(&node)).unwrap() == broken);
    }
    fs::write(db(&node), intact).unwrap();
    // This database is valid for bbolt, but has a value that is longer than its record.
    let (right, wrong) = (format!("{}{VALUE}", VALUE.len() as u8 as char), format!("\x7f{VALUE}"));
    overwrite(&db(&node), &right, &wrong);
    assert_refused(&mut node, "the database is damaged");
    overwrite(&db(&node), &wrong, &right);

    let wal = fs::read_dir(node.data_dir().join("member/wal")).unwrap().map(|e| e.unwrap().path());
    let wal = wal.filter(|path| path.extension().is_some_and(|e| e == "wal")).min().unwrap();
    overwrite(&wal, VALUE, &flipped_value());
    assert_refused(&mut node, "checksum mismatch");
    overwrite(&wal, &flipped_value(), VALUE);
    // The preceding segment is missing.
    let later = wal.with_file_name("0000000000000001-0000000000000002.wal");
    fs::rename(&wal, &later).unwrap();
    assert_refused(&mut node, "part of it is missing");
    fs::rename(&later, &wal).unwrap();
    node.start_keeper();
    node.wait_ready();
}

/// A disk that acknowledges writes before they are durable leaves this after a power loss.
#[test]
#[ignore = "needs etcd; soak; heavy"]
fn a_database_that_is_older_than_the_log_is_distinguished_from_other_exits() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.power_off();
    let old = fs::read(db(&node)).unwrap();
    node.start_keeper();
    node.wait_ready();
    node.change_order(|order| order.etcd.snapshot_count = 100);
    node.power_off();
    node.start_keeper();
    node.wait_ready();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client =
            EtcdClient::new(&node.client(), &Tls::read(&node.paths.pki()).unwrap()).await.unwrap();
        for n in 0..300 {
            client.put(&format!("key-{n}"), b"x".to_vec(), PATIENCE).await.unwrap();
        }
    });
    node.power_off();
    let new = fs::read(db(&node)).unwrap();
    fs::write(db(&node), old).unwrap();
    assert_refused(&mut node, "the disk has lost writes");
    fs::write(db(&node), new).unwrap();
    node.start_keeper();
    node.wait_ready();
}

/// Corrupts one member, waits for etcd's alarm, and makes the controller's calls one by one.
fn raises_the_alarm_and_accepts_the_controllers_calls(etcd: &Path) {
    let bed = Bed::stable().with_strict_reconfig_check();
    let nodes = bed.three_voters(etcd);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = |node: &Node| {
        runtime
            .block_on(EtcdClient::new(&node.client(), &Tls::read(&node.paths.pki()).unwrap()))
            .unwrap()
    };
    let clients: Vec<EtcdClient> = nodes.iter().map(client).collect();
    corrupt_second_member(&bed, &nodes, &runtime, &clients);
    let revision =
        bed.etcdctl(&nodes[0].client(), &["put", "another", "value"])["header"]["revision"]
            .as_i64()
            .unwrap();
    // The leader compares the hashes of a compaction within a minute.
    bed.etcdctl(&nodes[0].client(), &["compact", &revision.to_string()]);
    let bad = MemberId(u64::from_str_radix(&nodes[1].member_id(), 16).unwrap());
    let status = |n: usize| runtime.block_on(clients[n].status(PATIENCE)).unwrap();
    let context = || {
        let log = nodes[0].log();
        let hash_lines: Vec<&str> = log
            .lines()
            .filter(|line| line.contains("hash check") || line.contains("hash mismatch"))
            .collect();
        format!("{:?}\n{}", status(0), hash_lines.join("\n"))
    };
    // etcd cannot name the member before 3.6, or when one was slow to respond.
    let reports_alarm =
        |n: usize| [vec![bad], vec![UNNAMED]].contains(&status(n).corrupt_members());
    let is_raised = || reports_alarm(0).then_some(());
    common::wait_for("etcd's alarm", context, is_raised);

    let refused =
        runtime.block_on(clients[0].put("key", b"x".to_vec(), PATIENCE)).unwrap_err().to_string();
    assert!(refused.contains("etcdserver: corrupt cluster"), "{refused}");
    assert!((0..3).all(reports_alarm));
    let alarmed = status(0).corrupt_members()[0];
    let is_bad_healthy = alarmed == UNNAMED;
    assert_eq!(
        (0..3).map(|n| MemberStatus::is_healthy(&status(n))).collect::<Vec<_>>(),
        [true, is_bad_healthy, true]
    );
    runtime.block_on(remove_and_disarm(&clients, revision, bad, alarmed));
    nodes[1].wait_phase(KeeperPhase::Stopped, "MemberRemoved");
}

/// Flips a bit in the second member until its hash differs from the first one's.
fn corrupt_second_member(bed: &Bed, nodes: &[Node], runtime: &Runtime, clients: &[EtcdClient]) {
    let is_different = || {
        write_to_disk(bed, &nodes[0], &nodes[1]);
        overwrite_while_running(&nodes[1], VALUE, &flipped_value());
        // If etcd was about to rewrite the page, it restores the old bits.
        std::thread::sleep(Duration::from_millis(300));
        // On a busy machine a member may close the connection.
        let hash = |n: usize| runtime.block_on(clients[n].hash_kv(0)).ok();
        let (right, wrong) = (hash(0)?, hash(1)?);
        (right.revision == wrong.revision && right.hash != wrong.hash).then_some(())
    };
    common::wait_for("hashes that differ", || nodes[1].log(), is_different);
}

/// Compares the hashes, removes the corrupt member `bad`, and disarms the alarm.
async fn remove_and_disarm(
    clients: &[EtcdClient],
    revision: i64,
    bad: MemberId,
    alarmed: MemberId,
) {
    assert!(clients[0].get("key", PATIENCE).await.unwrap().1.is_some());
    let list = clients[0].member_list(PATIENCE).await.unwrap();
    assert_eq!(list.members.len(), 3);
    let mut hashes = Vec::new();
    for client in clients {
        hashes.push(client.hash_kv(revision).await.unwrap());
    }
    assert!(hashes[0] == hashes[2] && hashes[0].hash != hashes[1].hash, "{hashes:?}");
    assert_eq!(hashes[0].compact_revision, hashes[1].compact_revision);
    // Simulate that the corrupt member is the leader.
    clients[0].move_leader(bad).await.unwrap();
    let successor = clients[0].status(PATIENCE).await.unwrap().member_id;
    loop {
        // The other members learn of the new leader a moment later.
        if clients[1].move_leader(successor).await.is_ok() {
            break;
        }
    }
    clients[0].member_remove(bad).await.unwrap();
    let still = clients[0].put("key", b"x".to_vec(), PATIENCE).await.unwrap_err().to_string();
    assert!(
        still.contains("etcdserver: corrupt cluster"),
        "the alarm outlives its member: {still}"
    );
    clients[0].disarm_corrupt(alarmed).await.unwrap();
    clients[0].put("key", b"x".to_vec(), PATIENCE).await.unwrap();
    assert!(clients[2].status(PATIENCE).await.unwrap().corrupt_members().is_empty());
    // Disarming twice is not an error.
    clients[0].disarm_corrupt(alarmed).await.unwrap();
}

#[test]
#[ignore = "needs etcd and etcd 3.5; soak; heavy"]
fn etcd_3_5_raises_the_alarm_and_accepts_the_controllers_calls() {
    raises_the_alarm_and_accepts_the_controllers_calls(&other_etcd("etcd-3.5"));
}

#[test]
#[ignore = "needs etcd; soak; heavy"]
fn etcd_3_6_raises_the_alarm_and_accepts_the_controllers_calls() {
    raises_the_alarm_and_accepts_the_controllers_calls(&etcd_bin("etcd"));
}

#[test]
#[ignore = "needs etcd and etcd 3.7; soak; heavy"]
fn etcd_3_7_raises_the_alarm_and_accepts_the_controllers_calls() {
    raises_the_alarm_and_accepts_the_controllers_calls(&other_etcd("etcd-3.7"));
}
