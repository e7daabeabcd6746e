//! The rows of the start table, with data directories of real etcds.

use std::fs;

use etcd_operator_node::contract::{OneShot, Permission, PermissionKind};
use etcd_operator_test_etcd::Member;
use etcd_operator_types::KeeperPhase;

use super::common::{Bed, Node, copy_dir};
use crate::wait::until;

/// A node with an order for a member that boot etcd lists. Nothing runs on it yet.
fn added_node(bed: &Bed, name: &str) -> Node {
    let mut node = bed.node(name);
    node.write_order();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    node.power_off();
    let id = bed.add_learner(&bed.boot().url, &node.order.etcd.peer_url);
    let cluster = bed.cluster_id();
    node.change_order(|o| (o.member_id, o.cluster_id) = (Some(id), Some(cluster)));
    node
}

fn segment(dir: &std::path::Path) -> std::path::PathBuf {
    dir.join("member/wal/0000000000000000-0000000000000000.wal")
}

#[test]
#[ignore = "needs etcd; long"]
fn without_a_quorum_the_keeper_waits_on_empty_foreign_or_damaged_data() {
    let mut bed = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    let boot = bed.boot.as_mut().unwrap();
    boot.stop();
    let foreign = boot.data();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    node.assert_stays_down(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    node.power_off();

    copy_dir(&foreign, &node.data_dir());
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Waiting, "ForeignData");
    assert!(
        state.message.contains(node.order.cluster_id.as_ref().unwrap()),
        "names the owner: {}",
        state.message
    );
    node.power_off();

    fs::remove_file(segment(&node.data_dir())).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "DamagedData");
    node.assert_stays_down(KeeperPhase::Waiting, "DamagedData");
    assert_eq!(node.archived(), Vec::<std::path::PathBuf>::new());
}

#[test]
#[ignore = "needs etcd"]
fn a_listed_member_that_ran_here_and_lost_its_data_never_rejoins() {
    let bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    node.power_off();
    fs::remove_dir_all(node.data_dir()).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "DataLost");
    node.assert_stays_down(KeeperPhase::Refused, "DataLost");
    node.power_off();
    // The state is lost too. The list has the name, so the member has run somewhere.
    fs::remove_file(node.paths.state()).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "DataLost");
    assert_eq!(node.state().etcd_starts, 0);
    // The controller replaces the member, and the next generation joins.
    bed.remove(&bed.boot().url, &node.member_id());
    node.change_order(|o| (o.member_id, o.member_name) = (None, "cp1-2".into()));
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    node.join(&bed, &bed.boot().url);
}

#[test]
#[ignore = "needs etcd; long"]
fn a_listed_member_with_a_damaged_log_is_refused() {
    let bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    node.power_off();
    let mut bytes = fs::read(segment(&node.data_dir())).unwrap();
    bytes[30] ^= 1;
    fs::write(segment(&node.data_dir()), bytes).unwrap();
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Refused, "DataLost");
    assert!(state.message.contains("the WAL cannot be read"), "{}", state.message);
    node.assert_stays_down(KeeperPhase::Refused, "DataLost");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_listed_member_without_a_state_may_have_run_here_and_never_joins() {
    let bed = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    fs::remove_file(node.paths.state()).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "StateLost");
    node.assert_stays_down(KeeperPhase::Refused, "StateLost");
    // It is also refused after another restart, when there is a state again.
    node.power_off();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "DataLost");
    node.assert_stays_down(KeeperPhase::Refused, "DataLost");
}

#[test]
#[ignore = "needs etcd"]
fn another_members_data_is_archived_when_the_cluster_waits_for_this_member() {
    let bed = Bed::with_boot();
    let other = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    copy_dir(&other.boot().data(), &node.data_dir());
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "Joining");
    let archived = node.archived();
    assert_eq!(archived.len(), 1);
    assert!(segment(&archived[0]).is_file());
}

#[test]
#[ignore = "needs etcd; long"]
fn a_removed_member_never_runs_again_and_is_archived_only_on_request() {
    let mut bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    node.power_off();
    bed.remove(&bed.boot().url, &node.member_id());
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    assert_eq!((state.removed, state.etcd_starts), (vec![node.member_id()], 0));
    node.power_off();
    // No member responds now. A cold start must not bring it back, with or without an order.
    bed.boot.as_mut().unwrap().stop();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    fs::remove_file(node.paths.order()).unwrap();
    node.wait_state("the missing order", |s| {
        s.order_refused.is_some() && s.reason == "MemberRemoved"
    });
    node.assert_stays_down(KeeperPhase::Stopped, "MemberRemoved");
    assert_eq!(node.archived().len(), 0);
    node.change_order(|o| o.archive = Some(OneShot { id: "archive-1".into() }));
    node.wait_state("the archive", |s| s.consumed.contains(&"archive-1".to_owned()));
    assert!(!node.data_dir().exists() && segment(&node.archived()[0]).is_file());
    node.wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    node.assert_stays_down(KeeperPhase::Stopped, "MemberRemoved");
}

#[test]
#[ignore = "needs etcd"]
fn only_the_orphaned_data_of_a_removed_member_is_archived_when_the_next_one_joins() {
    let bed = Bed::with_boot();
    let other = Bed::with_boot();
    let mut node = bed.learner("cp1");
    node.power_off();
    bed.remove(&bed.boot().url, &node.member_id());
    let old = node.data_dir();
    // The keeper must leave alone the data of another cluster or of a listed member, and damaged
    // data.
    let dir_of = |name: &str| node.paths.member(name);
    copy_dir(&other.boot().data(), &dir_of("cp1-foreign"));
    copy_dir(&bed.boot().data(), &dir_of("cp1-listed"));
    copy_dir(&old, &dir_of("cp1-damaged"));
    fs::remove_dir_all(dir_of("cp1-damaged").join("member/wal")).unwrap();
    for intact in ["cp1-foreign", "cp1-listed"] {
        let data = etcd_operator_etcd::wal::classify(&dir_of(intact)).unwrap();
        assert!(matches!(data, etcd_operator_etcd::wal::DataDir::Intact(_)), "{intact}: {data:?}");
    }
    // The next member's order has replaced the one that requested the archiving.
    let id = bed.add_learner(&bed.boot().url, &node.order.etcd.peer_url);
    node.change_order(|o| (o.member_id, o.member_name) = (Some(id), "cp1-2".into()));
    node.start_keeper();
    node.wait_phase(KeeperPhase::Running, "Joining");
    let archived = node.archived();
    let [only] = &archived[..] else { panic!("{archived:?}") };
    assert!(only.file_name().unwrap().to_str().unwrap().starts_with("cp1-1-"), "{archived:?}");
    assert!(segment(&archived[0]).is_file() && !old.exists());
    for kept in ["cp1-foreign", "cp1-listed", "cp1-damaged"] {
        assert!(node.paths.member(kept).exists(), "{kept}");
    }
}

#[test]
#[ignore = "needs etcd; long"]
fn a_listed_member_that_ran_here_and_finds_foreign_data_archives_it_and_is_refused() {
    let bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    node.power_off();
    fs::remove_dir_all(node.data_dir()).unwrap();
    copy_dir(&bed.boot().data(), &node.data_dir());
    node.start_keeper();
    node.wait_phase(KeeperPhase::Refused, "DataLost");
    node.assert_stays_down(KeeperPhase::Refused, "DataLost");
    assert_eq!(node.archived().len(), 1);
}

#[test]
#[ignore = "needs etcd; long"]
fn an_unlisted_member_waits_regardless_of_the_data() {
    let bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    bed.remove(&bed.boot().url, &node.member_id());
    node.wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    node.power_off();
    // The order names an ID that the cluster does not list.
    node.change_order(|o| {
        (o.member_id, o.member_name) = (Some("00000000000000aa".into()), "cp1-2".into())
    });
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    copy_dir(&bed.boot().data(), &node.data_dir());
    node.wait_phase(KeeperPhase::Waiting, "ForeignData");
    fs::remove_dir_all(node.data_dir().join("member/wal")).unwrap();
    node.wait_phase(KeeperPhase::Waiting, "DamagedData");
    assert_eq!(node.archived().len(), 0);
}

#[test]
#[ignore = "needs etcd; long"]
fn foreign_data_is_left_alone_until_a_member_is_added() {
    let bed = Bed::with_boot();
    let mut node = bed.learner("cp1");
    bed.remove(&bed.boot().url, &node.member_id());
    node.wait_phase(KeeperPhase::Stopped, "MemberRemoved");
    node.power_off();
    // A new member was planned but not added, and its directory has the removed member's data.
    let old = node.data_dir();
    node.change_order(|o| (o.member_id, o.member_name) = (None, "cp1-2".into()));
    fs::rename(old, node.data_dir()).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "ForeignData");
    fs::remove_dir_all(node.data_dir().join("member/wal")).unwrap();
    node.wait_phase(KeeperPhase::Waiting, "DamagedData");
    node.assert_stays_down(KeeperPhase::Waiting, "DamagedData");
    assert_eq!(node.archived().len(), 0);
}

fn bootstrap(id: &str) -> Permission {
    Permission { id: id.into(), kind: PermissionKind::Bootstrap }
}

#[test]
#[ignore = "needs etcd; long"]
fn a_permission_is_used_once() {
    let bed = Bed::new();
    let mut node = bed.bootstrapped("cp1");
    node.change_order(|o| {
        o.permission = Some(bootstrap("boot-cp1"));
    });
    node.power_off();
    fs::remove_dir_all(node.data_dir()).unwrap();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    node.assert_stays_down(KeeperPhase::Waiting, "EmptyAndNoAnswer");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_permission_that_is_older_than_the_state_permits_nothing() {
    let bed = Bed::new();
    let mut node = bed.node("cp1");
    // The machine was reinstalled, and its agent has written the old order again.
    node.order.permission = Some(bootstrap("boot-cp1"));
    node.write_order();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    node.assert_stays_down(KeeperPhase::Waiting, "NotAddedYet");
    assert!(node.state().consumed.contains(&"boot-cp1".to_owned()));
}

#[test]
#[ignore = "needs etcd"]
fn a_first_start_that_keeps_failing_before_there_is_a_log_is_retried_and_loses_no_data() {
    const FAILURES: usize = 10;
    let bed = Bed::new();
    let mut node = bed.node("cp1");
    // This etcd exits before it has created anything, until the file `cured` exists.
    let (real, cured) = (node.etcd.clone(), node.paths.keeper().with_file_name("cured"));
    let script = cured.with_file_name("etcd-that-fails");
    let text = format!(
        "#!/bin/sh\ncase \"$1\" in --version) ;; *) [ -e {cured} ] || exit 1 ;; esac\n\
         exec {real} \"$@\"\n",
        cured = cured.display(),
        real = real.display()
    );
    fs::create_dir_all(cured.parent().unwrap()).unwrap();
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    node.etcd = script;
    node.write_order();
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    node.change_order(|o| o.permission = Some(bootstrap("boot-cp1")));
    let node = std::cell::RefCell::new(node);
    // Each new order ends the keeper's delay.
    let with_new_order = |condition: &dyn Fn(&Node) -> bool| {
        node.borrow_mut().change_order(|_| {});
        condition(&node.borrow())
    };
    let failures = |node: &Node| node.log().matches("exited during its first start").count();
    until("each failed start is undone", || with_new_order(&|node| failures(node) >= FAILURES));
    fs::write(&cured, "").unwrap();
    until("etcd is ready", || with_new_order(&|node| node.probe("/readyz") == Some(200)));
    let node = node.into_inner();
    assert!(node.state().consumed.contains(&"boot-cp1".to_owned()));
}

#[test]
#[ignore = "needs etcd; long"]
fn without_an_order_nothing_starts_regardless_of_the_data() {
    let bed = Bed::with_boot();
    let mut node = bed.node("cp1");
    copy_dir(&bed.boot().data(), &node.data_dir());
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "NoOrder");
    node.assert_stays_down(KeeperPhase::Waiting, "NoOrder");
}

#[test]
#[ignore = "needs etcd; long"]
fn a_response_from_another_cluster_is_ignored() {
    let mut bed = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    bed.boot.as_mut().unwrap().stop();
    // Another cluster with the same CA runs at an address that the order names.
    let other = bed.start_plain(Member::new("other", "https"));
    node.change_order(|o| o.peers.push(other.url.clone()));
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Waiting, "EmptyAndNoAnswer");
    assert!(state.message.contains("belongs to cluster"), "{}", state.message);
    node.assert_stays_down(KeeperPhase::Waiting, "EmptyAndNoAnswer");
}

#[test]
#[ignore = "needs etcd"]
fn a_join_that_failed_before_there_was_a_log_is_retried_under_the_same_id() {
    let bed = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    // Its peers do not trust its certificate.
    let pki = node.paths.pki();
    let (good_crt, good_key) =
        (fs::read(pki.join("peer.crt")).unwrap(), fs::read(pki.join("peer.key")).unwrap());
    let other = Bed::new();
    let other_pki = other.tmp.path().join("pki");
    other.ca.write(&other_pki, &["127.0.0.1".parse().unwrap()]);
    for file in ["peer.crt", "peer.key"] {
        fs::copy(other_pki.join(file), pki.join(file)).unwrap();
    }
    node.start_keeper();
    node.wait_phase(KeeperPhase::Waiting, "EtcdExited");
    fs::write(pki.join("peer.crt"), good_crt).unwrap();
    fs::write(pki.join("peer.key"), good_key).unwrap();
    let state = node
        .wait_state("a successful join", |s| s.phase == KeeperPhase::Running && s.etcd_starts > 1);
    assert_eq!(state.started_members, [node.member_id()]);
    let id = node.member_id();
    bed.promote(&bed.boot().url, &id);
    node.wait_ready();
}

#[test]
#[ignore = "needs etcd"]
fn a_peer_url_that_the_cluster_does_not_list_is_reported_before_etcd_starts() {
    let bed = Bed::with_boot();
    let mut node = added_node(&bed, "cp1");
    let listed = node.order.etcd.peer_url.clone();
    node.change_order(|o| o.etcd.peer_url = "https://127.0.0.1:9".into());
    node.start_keeper();
    let state = node.wait_phase(KeeperPhase::Waiting, "PeerUrlDiffers");
    assert!(
        state.message.contains(&listed) && state.started_members.is_empty(),
        "{}",
        state.message
    );
    node.change_order(|o| o.etcd.peer_url = listed);
    node.wait_phase(KeeperPhase::Running, "Joining");
}

#[test]
#[ignore = "needs etcd; long"]
fn several_learners_join_at_once() {
    let bed = Bed::new().and_boot();
    let boot = bed.boot().url.clone();
    let mut nodes: Vec<_> = ["cp1", "cp2", "cp3"].map(|name| bed.node(name)).into();
    for node in &mut nodes {
        node.write_order();
        node.start_keeper();
        node.wait_phase(KeeperPhase::Waiting, "NotAddedYet");
    }
    let cluster = bed.cluster_id();
    // Each is ordered to run as soon as it is added, so the list changes while the first ones join.
    for node in &mut nodes {
        let id = bed.add_learner(&boot, &node.order.etcd.peer_url);
        node.change_order(|o| (o.member_id, o.cluster_id) = (Some(id), Some(cluster.clone())));
    }
    for node in &nodes {
        let id = node.member_id();
        bed.promote(&boot, &id);
        node.wait_ready();
        assert_eq!(node.state().started_members, [id]);
    }
    // All three lose power, and boot etcd stays down.
    for node in &mut nodes {
        node.power_off();
    }
    bed.boot().signal(rustix::process::Signal::STOP);
    let powered_on = std::time::Instant::now();
    for node in &mut nodes {
        node.start_keeper();
    }
    for node in &nodes {
        node.wait_ready();
    }
    eprintln!(
        "all three ready {:?} after the power loss; joins retried: {}",
        powered_on.elapsed(),
        {
            nodes
                .iter()
                .map(|n| n.log().matches("exited during its first start").count())
                .sum::<usize>()
        }
    );
}
