//! From seats to voters.

use super::*;

#[test]
fn every_keeper_is_prepared_before_the_first_learner() {
    let mut o = seated(3);
    o.seats[2].keeper = KeeperView::NotPrepared { why: "no image".into() };
    waits(&o, WaitFor::MembersPrepared);
    o.seats[2].keeper =
        KeeperView::Refused { reason: "DiskMissing".into(), message: "mount /var/lib/etcd".into() };
    holds(&o, HoldReason::MemberRefused, "DiskMissing");
    // After the first member has joined, an unprepared seat blocks no other.
    list(&mut o, 1, voter());
    does(&o, Step::AddLearner { node: name(2) });
    list(&mut o, 2, voter());
    holds(&o, HoldReason::MemberRefused, "DiskMissing");
}

#[test]
fn a_learner_is_added_only_where_the_agent_answers() {
    let mut o = seated(3);
    o.nodes[1].agent = AgentView::Silent;
    waits(&o, WaitFor::Agents);
    // A member that is listed already needs no agent to be promoted.
    let mut o = joined(3, 2);
    list(&mut o, 3, learner(follower()));
    o.nodes[0].agent = AgentView::Silent;
    does(&o, Step::Promote { node: name(3), member: id(3) });
}

#[test]
fn learners_join_one_at_a_time_in_the_order_of_their_nodes() {
    for size in [2, 3, 5] {
        for voters in 0..size as usize {
            let o = joined(size, voters);
            does(&o, Step::AddLearner { node: name(voters + 1) });
        }
    }
}

#[test]
fn a_learner_is_told_its_id_then_starts_then_catches_up_then_is_promoted() {
    let mut o = joined(3, 1);
    list(&mut o, 2, learner(EtcdHealth::Unknown));
    o.seats[1].ordered = None;
    does(&o, Step::StartMember { node: name(2), member: id(2) });
    // The ID of an earlier member does not count.
    o.seats[1].ordered = Some(MemberId(99));
    does(&o, Step::StartMember { node: name(2), member: id(2) });
    o.seats[1].ordered = Some(id(2));
    waits(&o, WaitFor::LearnerStarts);
    for behind in [lagging(101, Some(0)), lagging(0, Some(101)), lagging(0, None)] {
        member(&mut o, 2).health = behind;
        waits(&o, WaitFor::LearnerCatchesUp);
    }
    member(&mut o, 2).health = lagging(100, Some(100));
    does(&o, Step::Promote { node: name(2), member: id(2) });
}

#[test]
fn a_learner_whose_keeper_refuses_holds() {
    let mut o = joined(3, 1);
    list(&mut o, 2, learner(EtcdHealth::Unknown));
    o.seats[1].keeper =
        KeeperView::Refused { reason: "ArchiveFull".into(), message: "make room".into() };
    holds(&o, HoldReason::MemberRefused, "ArchiveFull");
}

#[test]
fn nothing_is_promoted_beside_an_unhealthy_new_voter() {
    let mut o = joined(3, 2);
    list(&mut o, 3, learner(follower()));
    for health in [EtcdHealth::Unhealthy, EtcdHealth::Unknown] {
        member(&mut o, 1).health = health;
        waits(&o, WaitFor::VotersHealthy);
    }
    // After the pivot it compensates for one of an even number that is down.
    for (size, makes_up) in [(4, false), (5, true)] {
        let mut o = after_the_pivot(size);
        member(&mut o, size as usize).is_learner = true;
        member(&mut o, 2).health = EtcdHealth::Unhealthy;
        let last = size as usize;
        match makes_up {
            true => does(&o, Step::Promote { node: name(last), member: id(last) }),
            false => waits(&o, WaitFor::VotersHealthy),
        }
    }
}

#[test]
fn a_dead_boot_etcd_prevents_no_promotion_that_the_tolerance_allows() {
    let mut o = joined(3, 2);
    list(&mut o, 3, learner(follower()));
    members(&mut o)[0].health = EtcdHealth::Unknown;
    does(&o, Step::Promote { node: name(3), member: id(3) });
    // etcd would not respond with boot etcd down, but the list may have been read just before it
    // died.
    let mut o = joined(3, 0);
    list(&mut o, 1, learner(follower()));
    members(&mut o)[0].health = EtcdHealth::Unknown;
    holds(&o, HoldReason::ToleranceTooLow, "bring the unhealthy members back");
}

#[test]
fn foreign_members_are_reported_and_nothing_is_added_beside_them() {
    for mut o in [seated(3), joined(3, 2), ready(3)] {
        foreign_member(&mut o);
        holds(&o, HoldReason::UnknownMember, "https://10.9.9.9:2380");
    }
}

#[test]
fn at_size_1_the_learner_waits_for_the_clients_before_it_is_promoted() {
    let mut o = joined(1, 0);
    list(&mut o, 1, learner(follower()));
    does(&o, Step::CountClients);
    connected(&mut o);
    does(&o, Step::CheckGate);
    o.gate = Gate::Passed { at: NOW };
    does(&o, Step::Promote { node: name(1), member: id(1) });
}

#[test]
fn after_the_pivot_the_cluster_grows_and_settles() {
    let mut o = removed(3);
    if let Boot::Member { tombstone, .. } = &mut o.boot {
        *tombstone = Tombstone::Set;
    }
    assert_eq!(plan(&o), Plan::Done);
    o.spec.size = 5;
    does(&o, Step::AssignSeats { nodes: vec![name(4), name(5)] });
    o.seats.extend([seat(4), seat(5)]);
    does(&o, Step::AddLearner { node: name(4) });
    o.seats.truncate(3);
    // A surplus learner is removed at once, because it has no vote.
    o.spec.size = 3;
    o.seats.push(seat(4));
    list(&mut o, 4, learner(follower()));
    does(&o, Step::RemoveMember { node: name(4), member: id(4), cause: RemovalCause::ScaleIn });
}

#[test]
fn seats_beyond_the_size_that_have_no_member_yet_are_released() {
    let mut o = joined(5, 3);
    o.spec.size = 3;
    does(&o, Step::Unseat { node: name(5) });
    o.seats.pop();
    does(&o, Step::Unseat { node: name(4) });
    o.seats.pop();
    does(&o, Step::CountClients);
}

#[test]
fn learners_join_together_only_beside_a_sole_voter_and_before_one_is_started() {
    let added = |o: &mut Observed, n: usize| {
        list(o, n, learner(EtcdHealth::Unknown));
        o.seats[n - 1].ordered = None;
        member(o, n).name.clear();
    };
    let start = |n| Step::StartMember { node: name(n), member: id(n) };
    let mut o = joined(3, 0);
    added(&mut o, 1);
    does(&o, start(1));
    o.learners_at_once = 2;
    does(&o, Step::AddLearner { node: name(2) });
    let mut started = o.clone();
    started.seats[0].ordered = Some(id(1));
    waits(&started, WaitFor::LearnerStarts);

    added(&mut o, 2);
    does(&o, start(1));
    o.seats[0].ordered = Some(id(1));
    does(&o, start(2));
    o.seats[1].ordered = Some(id(2));
    member(&mut o, 2).health = follower();
    does(&o, Step::Promote { node: name(2), member: id(2) });

    let mut o = joined(3, 1);
    o.learners_at_once = 9;
    added(&mut o, 2);
    does(&o, start(2));
}

#[test]
fn a_deleted_node_does_not_keep_a_pivot_at_two_voters() {
    let mut o = joined(3, 1);
    o.nodes.truncate(2);
    o.seats[2].is_node_deleted = true;
    does(&o, Step::AddLearner { node: name(2) });
}
