//! The adoption of a kubeadm cluster, its release, and what kubeadm does in between.

use super::*;
use crate::{Backup, Custody, Database, Goal, Kubeadm, KubeadmNode, Stores};

const PREPARED: Custody = Custody::Kubeadm { missing: None };

/// All members are seated and healthy, `cp1` leads, and the last change was long ago.
fn cluster(custodies: &[Custody]) -> Observed {
    let size = custodies.len();
    let mut o = removed(u32::try_from(size).expect("a size"));
    o.boot = Boot::None;
    o.nodes.truncate(size);
    o.stores = Stores::Compared {
        same: (1..=size).map(id).collect(),
        other: Vec::new(),
        down: Vec::new(),
    };
    let node = |(n, custody): (usize, &Custody)| KubeadmNode {
        name: name(n),
        peer_url: url(n),
        image: "etcd:3.5".into(),
        custody: custody.clone(),
        is_installed: true,
        failure: None,
    };
    o.kubeadm = Some(Kubeadm {
        goal: Goal::Adopt,
        allows_pause: false,
        was_adopted: false,
        is_cluster_api: false,
        nodes: (1..).zip(custodies).map(node).collect(),
        deleted: Vec::new(),
        backup: Backup::Taken,
        changed_at: EPOCH,
        requested_at: None,
        settle: secs(60),
    });
    (1..=size).for_each(|n| member(&mut o, n).name = name(n).to_string());
    o
}

fn adopted() -> Observed {
    let mut o = cluster(&[Custody::Adopted, Custody::Adopted, Custody::Adopted]);
    kubeadm(&mut o).was_adopted = true;
    o
}

/// Nothing of the operator's is on the nodes.
fn untouched(size: usize) -> Observed {
    let mut o = cluster(&vec![PREPARED; size]);
    o.seats.clear();
    kubeadm(&mut o).nodes.iter_mut().for_each(|node| node.is_installed = false);
    o
}

fn kubeadm(o: &mut Observed) -> &mut Kubeadm {
    o.kubeadm.as_mut().expect("a kubeadm cluster")
}

fn adopt(n: usize) -> Step {
    Step::AdoptMember { node: name(n), restart: Restart::WhileQuorum }
}

fn release(n: usize) -> Step {
    Step::ReleaseMember { node: name(n), restart: Restart::WhileQuorum }
}

#[test]
fn a_check_seats_nobody() {
    let mut o = untouched(3);
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
    kubeadm(&mut o).goal = Goal::Check;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn the_preflight_refuses_members_that_do_not_match_the_nodes() {
    let mut o = untouched(3);
    foreign_member(&mut o);
    holds(&o, HoldReason::AdoptionRefused, "runs on no control-plane node");
    let mut o = untouched(3);
    members(&mut o).pop();
    holds(&o, HoldReason::AdoptionRefused, "does not list the member of cp3");
    let mut o = untouched(3);
    kubeadm(&mut o).nodes[1].image = "etcd:3.6".into();
    holds(&o, HoldReason::AdoptionRefused, "different images");
    o.etcd = Etcd::Unknown { cause: Unreachable::Certificate, why: String::new() };
    waits(&o, WaitFor::ClientCertificate);
}

#[test]
fn a_long_pause_of_a_sole_member_needs_consent() {
    let mut o = cluster(&[PREPARED]);
    let step = Step::AdoptMember { node: name(1), restart: Restart::Overruled };
    does(&o, step.clone());
    o.space.databases =
        vec![Database { member: id(1), size: 4 << 30, in_use: 4 << 30, quota: 8 << 30 }];
    holds(&o, HoldReason::PauseTooLong, "--allow-pause");
    kubeadm(&mut o).allows_pause = true;
    does(&o, step);
}

#[test]
fn nothing_is_adopted_before_a_backup_and_equal_hashes() {
    let mut o = cluster(&[PREPARED, PREPARED, PREPARED]);
    o.stores = Stores::NotCompared;
    kubeadm(&mut o).backup = Backup::None;
    does(&o, Step::BackUp { node: name(2) });
    kubeadm(&mut o).backup = Backup::Pending;
    waits(&o, WaitFor::AdoptionBackup);
    kubeadm(&mut o).backup = Backup::Taken;
    does(&o, Step::CompareStores);
    o.stores = Stores::Compared { same: vec![id(1), id(2)], other: vec![id(3)], down: Vec::new() };
    holds(&o, HoldReason::HashMismatch, "differ");
}

#[test]
fn members_are_adopted_one_at_a_time_and_the_leader_last() {
    does(&cluster(&[PREPARED, PREPARED, PREPARED]), adopt(2));
    waits(&cluster(&[PREPARED, Custody::Adopting, PREPARED]), WaitFor::MemberHandOver);
    let mut o = cluster(&[PREPARED, Custody::Adopted, PREPARED]);
    does(&o, adopt(3));
    kubeadm(&mut o).requested_at = Some(NOW - secs(30));
    waits(&o, WaitFor::MembersSettle);
    does(&cluster(&[PREPARED, Custody::Adopted, Custody::Adopted]), adopt(1));
}

#[test]
fn a_failure_on_one_node_stops_the_others() {
    let mut o = cluster(&[PREPARED, PREPARED, PREPARED]);
    kubeadm(&mut o).nodes[2].failure = Some(("etcd exited".into(), NOW - secs(100)));
    holds(&o, HoldReason::AdoptionFailed, "on cp3, etcd exited");
}

#[test]
fn an_upgrade_is_rolled_out_once_kubeadm_has_done_all_nodes() {
    let mut o = adopted();
    for node in &mut kubeadm(&mut o).nodes[..2] {
        (node.custody, node.image) = (Custody::Outdated, "etcd:3.6".into());
    }
    waits(&o, WaitFor::KubeadmChanges);
    kubeadm(&mut o).nodes[2].image = "etcd:3.6".into();
    does(&o, release(2));
    kubeadm(&mut o).changed_at = NOW - secs(200);
    waits(&o, WaitFor::KubeadmChanges);
}

#[test]
fn a_member_that_the_operator_has_not_removed_is_not_added_again() {
    let mut o = adopted();
    members(&mut o).pop();
    does(&o, Step::Unseat { node: name(3) });
    o.seats.pop();
    o.spec.size = 2;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn under_cluster_api_lost_data_changes_no_membership() {
    let mut o = adopted();
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].keeper = KeeperView::Refused { reason: "DataLost".into(), message: String::new() };
    o.seats[2].down_since = Some(EPOCH);
    assert!(matches!(plan(&o), Plan::Do(Step::RemoveMember { .. })), "{:?}", plan(&o));
    kubeadm(&mut o).is_cluster_api = true;
    holds(&o, HoldReason::MembershipNotOwned, "Machine");
}

#[test]
fn a_release_unseats_only_once_all_members_are_back() {
    let mut o = adopted();
    kubeadm(&mut o).goal = Goal::Release;
    does(&o, release(2));
    kubeadm(&mut o).nodes[1..].iter_mut().for_each(|node| node.custody = PREPARED);
    assert!(matches!(plan(&o), Plan::Do(Step::MoveLeader { .. })));
    kubeadm(&mut o).nodes[0].custody = PREPARED;
    does(&o, Step::LeaveToKubeadm { node: name(2) });
}

#[test]
fn a_release_does_not_end_while_a_node_without_a_seat_is_adopted() {
    let mut o = adopted();
    kubeadm(&mut o).goal = Goal::Release;
    o.seats.clear();
    does(&o, Step::SeatVoter { node: name(1), member: id(1) });
    kubeadm(&mut o).nodes[..2].iter_mut().for_each(|node| node.custody = PREPARED);
    members(&mut o).pop();
    holds(&o, HoldReason::AdoptionRefused, "cp3 has the operator's pods");
}

#[test]
fn a_dead_member_is_removed_only_once_its_node_is_deleted() {
    let mut o = adopted();
    let removal = |o: &Observed| {
        let Etcd::Known { members, .. } = &o.etcd else { unreachable!() };
        crate::kubeadm::membership::remove_deleted(o, members)
    };
    o.seats[2].down_since = Some(EPOCH);
    kubeadm(&mut o).deleted = [name(3)].into();
    assert_eq!(removal(&o), None, "the member is healthy");

    members(&mut o)[2].health = EtcdHealth::Unknown;
    let step = Step::RemoveMember { node: name(3), member: id(3), cause: RemovalCause::NodeLost };
    assert_eq!(removal(&o), Some(Plan::Do(step)));

    let changes: [fn(&mut Observed); 4] = [
        |o| kubeadm(o).deleted.clear(),
        |o| kubeadm(o).is_cluster_api = true,
        |o| o.seats[2].down_since = Some(NOW),
        |o| members(o)[1].health = EtcdHealth::Unknown,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = o.clone();
        change(&mut changed);
        assert_eq!(removal(&changed), None, "change {number}");
    }
}
