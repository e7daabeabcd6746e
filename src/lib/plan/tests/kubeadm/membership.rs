//! The members that kubeadm adds and removes.

use super::*;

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
fn a_member_that_kubeadm_adds_at_the_url_of_a_removed_one_is_left_to_it() {
    let mut o = adopted();
    let added = member(&mut o, 3);
    (added.id, added.is_learner) = (id(9), true);
    does(&o, Step::Unseat { node: name(3) });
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
fn a_dead_member_is_removed_only_once_its_node_is_deleted() {
    let mut o = adopted();
    let removal = |o: &Observed| {
        let Etcd::Known { members, .. } = &o.etcd else { unreachable!() };
        crate::kubeadm::membership::remove_deleted(o, members)
    };
    o.seats[2].down_since = Some(EPOCH);
    o.seats[2].is_node_deleted = true;
    assert_eq!(removal(&o), None, "the member is healthy");

    members(&mut o)[2].health = EtcdHealth::Unknown;
    let step = Step::RemoveMember { node: name(3), member: id(3), cause: RemovalCause::NodeLost };
    assert_eq!(removal(&o), Some(Plan::Do(step)));

    let changes: [fn(&mut Observed); 4] = [
        |o| o.seats[2].is_node_deleted = false,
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

#[test]
fn a_member_that_kubeadm_is_adding_gets_a_seat_once_it_votes_under_its_name() {
    let mut o = adopted();
    kubeadm(&mut o).nodes[2].state = PREPARED;
    o.seats.pop();
    kubeadm(&mut o).changed_at = NOW;
    member(&mut o, 3).is_learner = true;
    waits(&o, WaitFor::KubeadmChanges);
    member(&mut o, 3).is_learner = false;
    member(&mut o, 3).name.clear();
    waits(&o, WaitFor::KubeadmChanges);
    member(&mut o, 3).name = "cp3".into();
    does(&o, Step::SeatVoter { node: name(3), member: id(3) });
}

#[test]
fn only_a_learner_that_a_failed_join_has_left_is_removed() {
    let mut o = adopted();
    o.seats.pop();
    kubeadm(&mut o).nodes.pop();
    kubeadm(&mut o).changed_at = NOW - LEARNER_TIMEOUT;
    (member(&mut o, 3).is_learner, member(&mut o, 3).health) = (true, EtcdHealth::Unknown);
    does(&o, Step::EvictKubeadmLearner { member: id(3) });

    let changes: [fn(&mut Observed); 3] = [
        |o| kubeadm(o).changed_at = NOW - LEARNER_TIMEOUT + ms(1),
        |o| kubeadm(o).is_cluster_api = true,
        |o| member(o, 3).is_learner = false,
    ];
    for change in changes {
        let mut changed = o.clone();
        change(&mut changed);
        waits(&changed, WaitFor::KubeadmChanges);
    }
}

#[test]
fn a_release_goes_on_beside_the_members_that_have_given_up_their_seats() {
    let mut o = cluster(&[PREPARED, PREPARED, PREPARED]);
    kubeadm(&mut o).goal = Goal::Release;
    kubeadm(&mut o).requested_at = Some(EPOCH);
    o.seats.remove(1);
    does(&o, Step::LeaveToKubeadm { node: name(3) });
}

#[test]
fn healthy_members_are_removed_only_for_a_restore() {
    let mut o = adopted();
    o.spec.size = 1;
    assert_eq!(plan(&o), Plan::Done);
    o.spec.keeps = Some(name(1));
    assert!(matches!(plan(&o), Plan::Do(Step::RemoveMember { .. })), "{:?}", plan(&o));
}
