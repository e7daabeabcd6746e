//! Recovery on a node, by the keeper alone, with real etcds: from a snapshot, from the last disk, and what must not come of it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_operator_etcd::client::{EtcdClient, Tls};
use etcd_operator_etcd::wal::{self, DataDir, Reach};
use etcd_operator_node::binary::boot_id;
use etcd_operator_node::contract::{
    FORMAT, OneShot, Recovery, RecoveryState, RecoveryStep, Run, Source, State,
};
use etcd_operator_node::lineage::{KEY, Record};
use etcd_operator_types::KeeperPhase;
use serde_json::json;

use super::common::{
    Bed, Node, copy_dir, etcd_bin, other_etcd, plain_flags, port, wait_for, wait_long,
};

pub(crate) fn recovery(id: &str, from: Source) -> Recovery {
    let ordered_ms = etcd_operator_keeper::clock::unix_millis();
    Recovery {
        format: FORMAT,
        id: id.into(),
        lineage: 2,
        from,
        other_is_lost: false,
        while_it_serves: false,
        restored: Vec::new(),
        boot_id: boot_id(),
        ordered_ms,
    }
}

/// As the command does.
pub(crate) fn order(node: &Node, recovery: &Recovery) {
    etcd_operator_node::files::write(&node.paths.recovery_order(), recovery).unwrap();
}

pub(crate) fn wait_step(node: &Node, id: &str, step: RecoveryStep) -> State {
    node.wait_state(&format!("{step:?} of {id}"), |s| {
        s.recovery.as_ref().is_some_and(|r| r.id == id && r.step == step)
    })
}

/// What lies there, for a recovery from it.
fn survivor(node: &Node) -> Source {
    let reach = reach(node);
    Source::Survivor {
        member: node.member_id(),
        last_term: reach.last_term,
        last_index: reach.last_index,
    }
}

fn reach(node: &Node) -> Reach {
    wal::reach(&node.data_dir().join("member/wal")).unwrap()
}

fn value(node: &Node, key: &str) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (_, value) = runtime
        .block_on(async {
            let client =
                EtcdClient::new(&node.client(), &Tls::read(&node.paths.pki()).unwrap()).await?;
            client.get(key, Duration::from_secs(20)).await
        })
        .unwrap();
    Some(String::from_utf8(value?).unwrap())
}

fn revision(bed: &Bed, node: &Node) -> i64 {
    bed.etcdctl(&node.client(), &["get", "nothing"])["header"]["revision"].as_i64().unwrap()
}

fn cluster(bed: &Bed, node: &Node) -> String {
    let list = bed.etcdctl(&node.client(), &["member", "list"]);
    format!("{:016x}", list["header"]["cluster_id"].as_u64().unwrap())
}

/// Cuts a log off after its last entry: the state that would say that it was committed was on its way to the disk.
fn forget_commit(node: &Node) -> Reach {
    let whole = reach(node);
    let segment = wal::last_segment(&node.data_dir().join("member/wal")).unwrap().unwrap();
    let bytes = fs::read(&segment).unwrap();
    // The shortest beginning that has all of the entries.
    let written = bytes.iter().rposition(|b| *b != 0).unwrap() + 1;
    let has_all = |length: usize| {
        fs::write(&segment, &bytes[..length]).unwrap();
        reach(node).last_index == whole.last_index
    };
    let shortest = (0..=written / 8 + 1)
        .rev()
        .map(|word| word * 8)
        .take_while(|length| has_all(*length))
        .last()
        .unwrap();
    assert!(has_all(shortest));
    reach(node)
}

/// Two of three are gone for good, with their disks; the third has been told so.
fn last_of_three(bed: &Bed, etcd: &Path) -> (Node, Vec<Node>) {
    let (last, others, _) = last_of_three_after(bed, etcd);
    (last, others)
}

/// The same, and how long the log was before the last write.
fn last_of_three_after(bed: &Bed, etcd: &Path) -> (Node, Vec<Node>, u64) {
    let mut nodes = bed.three_voters(etcd);
    for n in 0..50 {
        bed.etcdctl(&nodes[0].client(), &["put", &format!("k{n}"), "v"]);
    }
    // Its log is fsynced with each write, its database every 100 ms: as if it had lost its power in between.
    let database = nodes[1].data_dir().join("member/snap/db");
    nodes[1].power_off();
    let behind = fs::read(&database).unwrap();
    nodes[1].start_keeper();
    nodes[1].wait_ready();
    let before = bed.etcdctl(&nodes[1].client(), &["endpoint", "status"])[0]["Status"]["raftIndex"]
        .as_u64()
        .unwrap();
    bed.etcdctl(&nodes[1].client(), &["put", "last", "acknowledged"]);
    nodes.iter_mut().for_each(Node::power_off);
    let last = nodes.remove(1);
    fs::write(&database, behind).unwrap();
    assert!(reach(&last).last_index > before);
    (last, nodes, before)
}

fn recovers_from_its_own_disk(etcd: &Path) {
    let bed = Bed::new();
    let (mut node, others, before) = last_of_three_after(&bed, etcd);
    let cut = forget_commit(&node);
    assert!(cut.commit < cut.last_index, "{cut:?}");
    // What etcd's own way makes of it.
    let plain = bed.tmp.path().join("plain");
    copy_dir(&node.data_dir(), &plain);
    let kept = forced(&bed, etcd, &plain);
    // A mark that a keeper has left since says that the write was committed.
    if cut.commit <= before {
        assert_eq!(kept, None, "--force-new-cluster has kept what was not known to be committed");
    }

    let before = wal::owner(&node.data_dir().join("member/wal")).unwrap();
    let from = survivor(&node);
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "ColdStart");
    order(&node, &recovery("survive", from));
    let state = wait_step(&node, "survive", RecoveryStep::Done);
    node.wait_ready();
    assert_eq!(value(&node, "last").as_deref(), Some("acknowledged"));
    assert_eq!(value(&node, "k0").as_deref(), Some("v"));
    assert!(revision(&bed, &node) > 1_000_000_000);
    assert_ne!(cluster(&bed, &node), before.cluster.to_string());
    assert_eq!(bed.members(&node.client()).len(), 1);
    assert_eq!((state.order_lineage, state.phase), (2, state.phase));
    // All revisions of before are compacted: whoever watches from one of them lists anew.
    let old = bed.try_etcdctl(&node.client(), &["get", "k0", "--rev=10"]).unwrap_err();
    assert!(old.contains("compacted"), "{old}");
    // The old data is kept, under its own IDs.
    let archived = node.archived();
    assert_eq!(archived.len(), 1);
    assert_eq!(wal::classify(&archived[0]).unwrap(), DataDir::Intact(before));
    assert!(!node.paths.recovery().exists());
    // The order of the life before does not count, whatever its sequence.
    node.change_order(|order| order.sequence = 99);
    node.wait_state("why the order is refused", |s| {
        s.order_refused.as_ref().is_some_and(|why| why.contains("lineage 1"))
    });
    // The cluster says itself what it follows, and a member of before that asks it does not start.
    let recorded =
        node.wait_state("the record", |s| s.began.as_ref().is_some_and(|began| began.is_recorded));
    let record: Record = serde_json::from_str(&value(&node, KEY).unwrap()).unwrap();
    assert_eq!(record.supersedes, [before.cluster.to_string()]);
    assert_eq!((record.lineage, &record.cluster_id), (2, &recorded.identity.unwrap().cluster_id));
    let mut others = others;
    for other in &mut others {
        other.start_keeper();
        other.wait_phase(KeeperPhase::Waiting, "Superseded");
    }
    for other in &others {
        other.stays(KeeperPhase::Waiting, "Superseded");
    }
    // Nor where that is out of reach: they would be a quorum of the old.
    node.power_off();
    for other in &mut others {
        other.stop_keeper();
        other.start_keeper();
        other.wait_phase(KeeperPhase::Waiting, "Superseded");
    }
    others[0].stays(KeeperPhase::Waiting, "Superseded");
    // What was ordered on another day, or under another kernel, is not begun.
    let now = recovery("late", survivor(&others[0]));
    for (id, late) in [
        ("late", Recovery { ordered_ms: now.ordered_ms - 700_000, ..now.clone() }),
        ("boot", Recovery { boot_id: "x".into(), ..now }),
    ] {
        order(&others[0], &Recovery { id: id.into(), lineage: 3, other_is_lost: true, ..late });
        let state = wait_step(&others[0], id, RecoveryStep::Failed);
        let why = state.recovery.unwrap().message;
        assert!(why.contains("is stale or predates the last reboot"), "{why}");
    }
    node.start_keeper();
    node.wait_ready();
    // And again: it was recovered already.
    order(&others[0], &Recovery { lineage: 3, ..recovery("twice", survivor(&others[0])) });
    let state = wait_step(&others[0], "twice", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("recovered on another node"));
    // A new member on the other node, as its controller orders one.
    let other = &mut others[0];
    other.order.lineage = 2;
    other.order.member_name = format!("{}-2", other.name);
    (other.order.cluster_id, other.order.member_id) = (None, None);
    other.change_order(|order| order.run = etcd_operator_node::contract::Run::Wait);
    other.wait_phase(KeeperPhase::Waiting, "OrderedToWait");
    other.order.run = etcd_operator_node::contract::Run::Run;
    other.join(&bed, &node.client());
    bed.promote(&node.client(), &other.member_id());
    other.wait_ready();
    assert_eq!(value(other, "last").as_deref(), Some("acknowledged"));
    // What its member of before had is out of the way.
    assert!(!other.paths.member(&format!("{}-1", other.name)).exists());
    assert_eq!(other.archived().len(), 1);
}

/// The key that was written last, in what `--force-new-cluster` makes of a copy.
fn forced(bed: &Bed, etcd: &Path, data: &Path) -> Option<String> {
    let pki = bed.tmp.path().join("plain-pki");
    bed.ca.write(&pki, &["127.0.0.1".parse().unwrap()]);
    let (client, peer) =
        (format!("https://127.0.0.1:{}", port()), format!("https://127.0.0.1:{}", port()));
    let flags = plain_flags("plain", data, &pki, &client, &peer)
        .into_iter()
        .filter(|flag| !flag.starts_with("--max-learners"));
    let mut child = Command::new(etcd)
        .args(flags)
        .args([format!("--initial-cluster=plain={peer}"), "--force-new-cluster=true".into()])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let read = bed.etcdctl(&client, &["get", "last"]);
    child.kill().unwrap();
    child.wait().unwrap();
    read["kvs"][0]["value"].as_str().map(str::to_owned)
}

#[test]
fn etcd_3_5_recovers_from_the_last_disk_with_all_that_was_acknowledged() {
    recovers_from_its_own_disk(&other_etcd("etcd-3.5"));
}

#[test]
fn etcd_3_6_recovers_from_the_last_disk_with_all_that_was_acknowledged() {
    recovers_from_its_own_disk(&etcd_bin("etcd"));
}

#[test]
fn etcd_3_7_recovers_from_the_last_disk_with_all_that_was_acknowledged() {
    recovers_from_its_own_disk(&other_etcd("etcd-3.7"));
}

#[test]
fn a_snapshot_begins_a_new_life_where_all_data_is_gone() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    bed.etcdctl(&nodes[0].client(), &["put", "key", "in the snapshot"]);
    let saved = bed.tmp.path().join("saved.db");
    bed.etcdctl(&nodes[0].client(), &["snapshot", "save", saved.to_str().unwrap()]);
    bed.etcdctl(&nodes[0].client(), &["put", "key", "after it"]);
    // Nothing is recovered while there is a quorum.
    fs::create_dir_all(nodes[0].paths.recovery()).unwrap();
    fs::copy(&saved, nodes[0].paths.snapshot_to_recover("early")).unwrap();
    order(&nodes[0], &recovery("early", Source::Snapshot));
    let state = wait_step(&nodes[0], "early", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("a quorum of the cluster responds"));
    let pid = nodes[0].etcd_pid();
    let old = cluster(&bed, &nodes[0]);
    let last = revision(&bed, &nodes[0]);

    nodes.iter_mut().for_each(Node::power_off);
    for node in &nodes {
        fs::remove_dir_all(node.data_dir()).unwrap();
    }
    for node in &mut nodes {
        node.start_keeper();
        node.wait_phase(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    }
    // One that is cut short is found out before anything else happens.
    let node = &nodes[0];
    fs::create_dir_all(node.paths.recovery()).unwrap();
    let bytes = fs::read(&saved).unwrap();
    fs::write(node.paths.snapshot_to_recover("torn"), &bytes[..bytes.len() - 512]).unwrap();
    order(node, &recovery("torn", Source::Snapshot));
    let state = wait_step(node, "torn", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("etcdutl"));
    node.wait_phase(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    // Nor is anything taken from where there is nothing.
    order(
        node,
        &recovery(
            "none",
            Source::Survivor { member: node.member_id(), last_term: 1, last_index: 1 },
        ),
    );
    let state = wait_step(node, "none", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("does not belong to member"));

    fs::create_dir_all(node.paths.recovery()).unwrap();
    fs::copy(&saved, node.paths.snapshot_to_recover("back")).unwrap();
    order(node, &recovery("back", Source::Snapshot));
    wait_step(node, "back", RecoveryStep::Done);
    node.wait_ready();
    assert_ne!(node.etcd_pid(), pid);
    assert_eq!(value(node, "key").as_deref(), Some("in the snapshot"));
    assert_ne!(cluster(&bed, node), old);
    assert!(revision(&bed, node) > last);
    // Another life needs a higher lineage than this one.
    let again = Recovery { lineage: 2, ..recovery("again", Source::Snapshot) };
    order(&nodes[1], &recovery("retire", Source::Retire));
    wait_step(&nodes[1], "retire", RecoveryStep::Done);
    order(&nodes[1], &again);
    let state = wait_step(&nodes[1], "again", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("lineage 2"));
}

#[test]
fn a_snapshot_on_an_empty_disk_is_given_up_where_the_old_quorum_comes_back() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    let node = &mut nodes[0];
    node.power_off();
    fs::remove_dir_all(node.data_dir()).unwrap();
    // The new data is whole, and nothing has been moved.
    let mut state = node.state();
    let (id, step) = ("back".to_owned(), RecoveryStep::Switching);
    state.recovery =
        Some(RecoveryState { id, lineage: 2, step, message: String::new(), moved: false });
    etcd_operator_node::files::write(&node.paths.state(), &state).unwrap();
    order(node, &recovery("back", Source::Snapshot));
    node.start_keeper();
    let state = wait_step(node, "back", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("a quorum of the cluster responds"));
}

#[test]
fn a_snapshot_takes_the_place_of_the_data_of_a_cluster_that_serves_once_it_has_no_other_member() {
    let bed = Bed::new();
    let nodes = bed.three_voters(&etcd_bin("etcd"));
    let node = &nodes[0];
    bed.etcdctl(&node.client(), &["put", "key", "in the snapshot"]);
    let saved = bed.tmp.path().join("saved.db");
    bed.etcdctl(&node.client(), &["snapshot", "save", saved.to_str().unwrap()]);
    bed.etcdctl(&node.client(), &["put", "key", "after it"]);
    let restore = |id: &str, bytes: &[u8]| {
        fs::create_dir_all(node.paths.recovery()).unwrap();
        fs::write(node.paths.snapshot_to_recover(id), bytes).unwrap();
        order(
            node,
            &Recovery {
                while_it_serves: true,
                restored: vec!["restore-before".into()],
                ..recovery(id, Source::Snapshot)
            },
        );
    };
    let whole = fs::read(&saved).unwrap();
    // Not beside others: they would go on with the old data.
    let pid = node.etcd_pid();
    restore("beside", &whole);
    let state = wait_step(node, "beside", RecoveryStep::Failed);
    assert_eq!(state.recovery.unwrap().message, "3 members are listed");
    assert_eq!(node.etcd_pid(), pid);
    for other in &nodes[1..] {
        bed.remove(&node.client(), &other.member_id());
    }
    // One that cannot be restored ends with the old data serving.
    restore("torn", &whole[..whole.len() - 512]);
    let state = wait_step(node, "torn", RecoveryStep::Failed);
    assert!(state.recovery.as_ref().unwrap().message.contains("etcdutl"), "{:?}", state.recovery);
    node.wait_ready();
    assert_eq!(value(node, "key").as_deref(), Some("after it"));
    let (old, last) = (cluster(&bed, node), revision(&bed, node));

    restore("restore-now", &whole);
    wait_step(node, "restore-now", RecoveryStep::Done);
    node.wait_ready();
    assert_eq!(value(node, "key").as_deref(), Some("in the snapshot"));
    assert_ne!(cluster(&bed, node), old);
    assert!(revision(&bed, node) > last);
    assert_eq!(node.archived().len(), 1);
    node.wait_state("the record", |s| s.began.as_ref().is_some_and(|began| began.is_recorded));
    let record: Record = serde_json::from_str(&value(node, KEY).unwrap()).unwrap();
    assert_eq!(
        (record.supersedes, record.restored),
        (vec![old], vec!["restore-before".to_owned(), "restore-now".to_owned()])
    );
}

#[test]
fn a_database_that_was_full_takes_writes_again_in_its_new_life() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.power_off();
    node.change_order(|order| order.etcd.quota_backend_bytes = 16 << 20);
    node.start_keeper();
    node.wait_ready();
    let value = "x".repeat(100_000);
    let put = |key: &str| bed.try_etcdctl(&node.client(), &["put", key, &value]);
    // Some 150 runs of etcdctl.
    let is_full = || put("ballast").err().filter(|why| why.contains("database space exceeded"));
    wait_long(Duration::from_secs(180), "the quota", || node.log(), is_full);
    let snapshot = node.paths.snapshot_to_recover("full");
    fs::create_dir_all(snapshot.parent().unwrap()).unwrap();
    bed.etcdctl(&node.client(), &["snapshot", "save", snapshot.to_str().unwrap()]);
    order(&node, &Recovery { while_it_serves: true, ..recovery("full", Source::Snapshot) });
    wait_step(&node, "full", RecoveryStep::Done);
    node.wait_ready();
    node.wait_state("its record", |state| {
        state.began.as_ref().is_some_and(|began| began.is_recorded)
    });
    for n in 0..20 {
        wait_for("a write", || node.log(), || put(&format!("later-{n}")).ok());
    }
}

#[test]
fn a_node_that_was_retired_for_nothing_gets_a_new_member_in_the_cluster_that_lives() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    // So that all have written down that they vote.
    for n in 0..5 {
        bed.etcdctl(&nodes[n % 3].client(), &["put", "k", "v"]);
    }
    nodes[1..].iter_mut().for_each(Node::power_off);
    order(&nodes[0], &recovery("retire", Source::Retire));
    wait_step(&nodes[0], "retire", RecoveryStep::Done);
    nodes[1..].iter_mut().for_each(Node::start_keeper);
    nodes[1..].iter().for_each(Node::wait_ready);
    nodes[0].stays(KeeperPhase::Waiting, "OrderedToWait");
    // What the controller makes of it: the old member goes, its node's orders are of the life that it knows.
    bed.remove(&nodes[1].client(), &nodes[0].member_id());
    let known = nodes[0].state().order_lineage;
    assert_eq!((known, nodes[0].state().order_sequence), (2, 0));
    nodes[0].change_order(|order| {
        (order.lineage, order.sequence, order.run) = (known, 1, Run::Stop);
        order.archive = Some(OneShot { id: "archive".into() });
    });
    nodes[0].wait_state("the archive", |state| state.consumed.contains(&"archive".to_owned()));
    nodes[0].change_order(|order| {
        (order.run, order.archive, order.member_id, order.member_name) =
            (Run::Run, None, None, "cp1-2".into());
    });
    let through = nodes[1].client();
    nodes[0].join(&bed, &through);
    bed.promote(&through, &nodes[0].member_id());
    nodes[0].wait_ready();
    assert_eq!(nodes[0].state().ended, [""; 0], "its cluster lives");
}

#[test]
fn a_node_that_is_retired_never_serves_its_old_data_again() {
    let bed = Bed::new();
    let (_, mut others) = last_of_three(&bed, &etcd_bin("etcd"));
    others[0].start_keeper();
    others[0].wait_phase(KeeperPhase::Running, "ColdStart");
    order(&others[0], &recovery("retire", Source::Retire));
    wait_step(&others[0], "retire", RecoveryStep::Done);
    others[0].wait_phase(KeeperPhase::Waiting, "OrderedToWait");
    // With the other one it would be a quorum.
    others[1].start_keeper();
    others[0].stop_keeper();
    others[0].start_keeper();
    others[0].wait_phase(KeeperPhase::Waiting, "OrderedToWait");
    others[0].stays(KeeperPhase::Waiting, "OrderedToWait");
    assert!(others[0].data_dir().join("member/wal").is_dir());
    // Once is enough, and what lies there is not lost: it can still be the one to begin from.
    let lineage = |recovery: Recovery| Recovery { lineage: 3, ..recovery };
    order(&others[0], &lineage(recovery("again", Source::Retire)));
    let state = wait_step(&others[0], "again", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("already been retired"));
    let old = wal::owner(&others[0].data_dir().join("member/wal")).unwrap().cluster.to_string();
    let from = survivor(&others[0]);
    // A quorum of before that is there after all is not given up.
    others[1].power_off();
    order(&others[0], &lineage(recovery("back", from)));
    wait_step(&others[0], "back", RecoveryStep::Done);
    others[0].wait_ready();
    assert_eq!(value(&others[0], "last").as_deref(), Some("acknowledged"));
    others[0].wait_state("the record", |s| s.began.as_ref().is_some_and(|began| began.is_recorded));
    let record: Record = serde_json::from_str(&value(&others[0], KEY).unwrap()).unwrap();
    assert_eq!((record.lineage, record.supersedes), (3, vec![old]));
    // The one that was recovered is lost again, and the other one has heard of it.
    let from = survivor(&others[1]);
    others[1].start_keeper();
    others[1].wait_phase(KeeperPhase::Waiting, "Superseded");
    let again = |id: &str, other_is_lost| Recovery {
        lineage: 4,
        other_is_lost,
        ..recovery(id, from.clone())
    };
    order(&others[1], &again("beside", true));
    let state = wait_step(&others[1], "beside", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("recovered on another node"));
    others[0].power_off();
    order(&others[1], &again("unsaid", false));
    wait_step(&others[1], "unsaid", RecoveryStep::Failed);
    order(&others[1], &again("lost", true));
    wait_step(&others[1], "lost", RecoveryStep::Done);
    others[1].wait_ready();
    assert_eq!(value(&others[1], "last").as_deref(), Some("acknowledged"));
    // Above all that the life before may have reached.
    assert!(revision(&bed, &others[1]) > 4_000_000_000);
}

#[test]
fn an_election_is_not_the_end_of_a_quorum() {
    let bed = Bed::new();
    let mut nodes = bed.three_voters(&etcd_bin("etcd"));
    // As long as the product waits.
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
    let dies = if leads(&nodes[0]) { 0 } else { 1 };
    let pid = nodes[2].etcd_pid();
    nodes[dies].power_off();
    order(&nodes[2], &recovery("hasty", Source::Retire));
    let state = wait_step(&nodes[2], "hasty", RecoveryStep::Failed);
    assert!(state.recovery.unwrap().message.contains("a quorum of the cluster responds"));
    assert_eq!(nodes[2].etcd_pid(), pid);
    bed.etcdctl(&nodes[2].client(), &["put", "key", "value"]);
}

#[test]
fn an_old_member_that_runs_alone_ends_once_it_hears_of_the_new_life() {
    let bed = Bed::new();
    let (mut node, mut others) = last_of_three(&bed, &etcd_bin("etcd"));
    // Started while the recovered one cannot be asked yet.
    others[0].start_keeper();
    others[0].wait_phase(KeeperPhase::Running, "ColdStart");
    let from = survivor(&node);
    order(&node, &recovery("survive", from));
    node.start_keeper();
    wait_step(&node, "survive", RecoveryStep::Done);
    others[0].wait_phase(KeeperPhase::Waiting, "Superseded");
    assert_eq!(others[0].state().etcd_pid, None);
}

/// The cluster is recovered on `node`. The others come up earlier than it does, as after a power cut of all, and are a quorum.
fn old_quorum(node: &mut Node, others: &mut [Node]) {
    order(node, &recovery("survive", survivor(node)));
    node.start_keeper();
    node.wait_state("its record", |state| {
        state.began.as_ref().is_some_and(|began| began.is_recorded)
    });
    node.power_off();
    others.iter_mut().for_each(Node::start_keeper);
    others.iter().for_each(Node::wait_ready);
}

#[test]
fn a_quorum_of_old_members_ends_once_the_recovered_one_answers() {
    let bed = Bed::new();
    let (mut node, mut others) = last_of_three(&bed, &etcd_bin("etcd"));
    old_quorum(&mut node, &mut others);
    node.start_keeper();
    others.iter().for_each(|other| drop(other.wait_phase(KeeperPhase::Waiting, "Superseded")));
}

#[test]
fn old_members_that_restart_beside_their_quorum_still_look_for_the_recovered_one() {
    let bed = Bed::new();
    let mut others = bed.voters(5, &etcd_bin("etcd"));
    others.iter_mut().for_each(Node::power_off);
    let mut node = others.remove(0);
    old_quorum(&mut node, &mut others);
    for other in &mut others {
        other.stop_keeper();
        other.start_keeper();
        other.wait_ready();
    }
    node.start_keeper();
    others.iter().for_each(|other| drop(other.wait_phase(KeeperPhase::Waiting, "Superseded")));
}

#[test]
fn data_with_the_alarm_corrupt_takes_writes_again_in_its_new_life() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    let put = || bed.try_etcdctl(&node.client(), &["put", "key", "value"]);
    put().unwrap();
    let pki = |file: &str| node.paths.pki().join(file);
    let mut curl = Command::new("curl");
    curl.arg("--cacert")
        .arg(pki("ca.crt"))
        .arg("--cert")
        .arg(pki("client.crt"))
        .arg("--key")
        .arg(pki("client.key"));
    let url =
        format!("https://127.0.0.1:{}/v3/maintenance/alarm", node.order.etcd.client_http_port);
    curl.args(["-fsS", "-d", r#"{"action":"ACTIVATE","alarm":"CORRUPT"}"#, &url]);
    assert!(curl.status().unwrap().success());
    assert!(put().unwrap_err().contains("corrupt cluster"));
    node.power_off();
    order(&node, &recovery("alarmed", survivor(&node)));
    node.start_keeper();
    wait_step(&node, "alarmed", RecoveryStep::Done);
    node.wait_ready();
    bed.etcdctl(&node.client(), &["put", "key", "value"]);
}

#[test]
fn a_power_cut_at_any_moment_leaves_a_node_of_the_old_life_or_of_the_new() {
    let seed: u64 = std::env::var("TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let cuts = if std::env::var("TEST_TIER").as_deref() == Ok("soak") { 12 } else { 3 };
    println!("seed {seed}, {cuts} cuts");
    let bed = Bed::new();
    let (mut node, _others) = last_of_three(&bed, &etcd_bin("etcd"));
    let from = survivor(&node);
    let aside = bed.tmp.path().join("aside");
    copy_dir(&node.data_dir(), &aside);
    let state = fs::read(node.paths.state()).unwrap();
    let mut random = seed;
    for cut in 0..cuts {
        let id = format!("cut-{cut}");
        order(&node, &recovery(&id, from.clone()));
        // Up to what the whole takes, several times: it goes on where it was.
        for _ in 0..3 {
            node.start_keeper();
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            std::thread::sleep(Duration::from_millis((random >> 33) % 2_500));
            node.power_off();
            let owner = wal::classify(&node.data_dir()).unwrap();
            println!(
                "cut {cut}: {:?}, {owner:?}",
                node.state().recovery.map(|r| (r.step, r.message))
            );
        }
        node.start_keeper();
        wait_step(&node, &id, RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "last").as_deref(), Some("acknowledged"));
        assert_eq!(node.archived().len(), 1, "{:?}", node.archived());
        node.power_off();
        // Once more from the beginning.
        fs::remove_dir_all(node.data_dir()).unwrap();
        fs::remove_dir_all(node.paths.archive()).unwrap();
        copy_dir(&aside, &node.data_dir());
        fs::write(node.paths.state(), &state).unwrap();
    }
}

#[test]
fn a_power_cut_at_any_moment_of_a_restore_leaves_the_old_data_or_the_new() {
    let seed: u64 = std::env::var("TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let cuts = if std::env::var("TEST_TIER").as_deref() == Ok("soak") { 10 } else { 3 };
    println!("seed {seed}, {cuts} cuts");
    let bed = Bed::new();
    let mut node = bed.bootstrapped("a");
    node.wait_ready();
    let mut random = seed;
    for cut in 0..cuts {
        let (id, lineage) = (format!("restore-{cut}"), cut + 2);
        bed.etcdctl(&node.client(), &["put", "key", &id]);
        fs::create_dir_all(node.paths.recovery()).unwrap();
        let snapshot = node.paths.snapshot_to_recover(&id);
        bed.etcdctl(&node.client(), &["snapshot", "save", snapshot.to_str().unwrap()]);
        bed.etcdctl(&node.client(), &["put", "key", "after it"]);
        order(
            &node,
            &Recovery { lineage, while_it_serves: true, ..recovery(&id, Source::Snapshot) },
        );
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        std::thread::sleep(Duration::from_millis((random >> 33) % 2_500));
        node.power_off();
        println!("cut {cut}: {:?}", node.state().recovery.map(|r| (r.id, r.step, r.message)));
        node.start_keeper();
        wait_step(&node, &id, RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "key").as_deref(), Some(id.as_str()));
        assert_eq!(node.archived().len(), usize::try_from(cut).unwrap() + 1);
    }
}

#[test]
fn a_power_cut_between_the_old_data_and_the_new_goes_on_to_the_new() {
    let bed = Bed::new();
    let (mut node, _others) = last_of_three(&bed, &etcd_bin("etcd"));
    let (before, from) = (fs::read(node.paths.state()).unwrap(), survivor(&node));
    // Cut off before that, and off for longer than the others: they may have gone on.
    let old = wal::classify(&node.data_dir()).unwrap();
    let mut state: State = serde_json::from_slice(&before).unwrap();
    let begun = json!({"id": "earlier", "lineage": 2, "step": "Building", "message": ""});
    state.recovery = Some(serde_json::from_value(begun).unwrap());
    etcd_operator_node::files::write(&node.paths.state(), &state).unwrap();
    order(&node, &Recovery { boot_id: "x".into(), ..recovery("earlier", from.clone()) });
    node.start_keeper();
    wait_step(&node, "earlier", RecoveryStep::Failed);
    node.power_off();
    assert_eq!(wal::classify(&node.data_dir()).unwrap(), old);
    order(&node, &recovery("switch", from));
    node.start_keeper();
    wait_step(&node, "switch", RecoveryStep::Done);
    node.wait_ready();
    node.power_off();
    // As it was written down before the first rename.
    let mut state: State = serde_json::from_slice(&before).unwrap();
    let done = node.state().recovery.unwrap();
    state.recovery = Some(RecoveryState { step: RecoveryStep::Switching, moved: true, ..done });
    for in_place in [true, false] {
        etcd_operator_node::files::write(&node.paths.state(), &state).unwrap();
        if !in_place {
            fs::create_dir_all(node.paths.recovery()).unwrap();
            fs::rename(node.data_dir(), node.paths.recovery().join("data")).unwrap();
        }
        node.start_keeper();
        wait_step(&node, "switch", RecoveryStep::Done);
        node.wait_ready();
        assert_eq!(value(&node, "last").as_deref(), Some("acknowledged"), "in place: {in_place}");
        assert_eq!(node.archived().len(), 1);
        node.power_off();
    }
    // What lies there is neither: nothing is begun on it, and nothing is lost.
    etcd_operator_node::files::write(&node.paths.state(), &state).unwrap();
    let aside = bed.tmp.path().join("aside");
    fs::rename(node.data_dir(), &aside).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "Recovering");
    node.stays(KeeperPhase::Waiting, "Recovering");
    // Found again, it goes on.
    fs::rename(&aside, node.data_dir()).unwrap();
    wait_step(&node, "switch", RecoveryStep::Done);
    node.wait_ready();
}

#[test]
fn an_order_to_recover_that_is_none_changes_nothing() {
    let bed = Bed::new();
    let node = bed.bootstrapped("cp1");
    let pid = node.etcd_pid();
    for text in ["{", "{}", r#"{"format":9,"id":"x","lineage":2,"from":"Retire"}"#] {
        fs::write(node.paths.recovery_order(), text).unwrap();
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!((node.state().recovery, node.etcd_pid()), (None, pid));
    }
    wait_for("readiness", || node.log(), || (node.probe("/readyz") == Some(200)).then_some(()));
}
