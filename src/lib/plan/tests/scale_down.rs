//! Scaling in after the pivot.

use super::*;

/// `voters` voters, of which the first leads, with the size lowered to `size`.
fn too_many(voters: u32, size: u32) -> Observed {
    let mut o = after_the_pivot(voters);
    o.spec.size = size;
    o
}

fn removes(o: &Observed, n: usize) {
    does(o, Step::RemoveMember { node: name(n), member: id(n), cause: RemovalCause::ScaleIn });
}

fn zones(o: &mut Observed, zones: &[&str]) {
    o.nodes.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = (*zone).to_owned());
}

#[test]
fn the_last_follower_is_removed_and_the_leader_stays_down_to_size_one() {
    removes(&too_many(5, 3), 5);
    removes(&too_many(4, 3), 4);
    removes(&too_many(3, 1), 3);
    removes(&too_many(2, 1), 2);
    assert_eq!(plan(&too_many(1, 1)), Plan::Done);
}

#[test]
fn the_member_with_the_backup_being_restored_stays_even_if_another_leads() {
    let mut o = too_many(3, 1);
    o.spec.keeps = Some(name(3));
    removes(&o, 2);
    let mut o = too_many(2, 1);
    o.spec.keeps = Some(name(2));
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
    // It stays even if no other can be removed.
    o.seats[0].failed_drains = 3;
    assert!(
        matches!(plan(&o), Plan::Hold { reason: HoldReason::MemberNotStopped, .. }),
        "{:?}",
        plan(&o)
    );
    goes_down(&mut o, 2);
    assert!(!matches!(plan(&o), Plan::Do(_)), "{:?}", plan(&o));
    // No member is removed for a backup whose member is gone.
    let mut o = too_many(2, 1);
    o.spec.keeps = Some(name(3));
    assert!(!matches!(plan(&o), Plan::Do(_)), "{:?}", plan(&o));
}

#[test]
fn a_learner_is_removed_before_any_voter() {
    let mut o = too_many(3, 1);
    member(&mut o, 2).is_learner = true;
    removes(&o, 2);
}

#[test]
fn the_most_crowded_zone_gives_first_but_never_its_leader_before_a_follower() {
    let mut o = too_many(5, 3);
    zones(&mut o, &["a", "a", "b", "b", "b"]);
    removes(&o, 5);
    zones(&mut o, &["a", "b", "a", "c", "d"]);
    removes(&o, 3);
    let mut o = too_many(3, 1);
    zones(&mut o, &["a", "a", "b"]);
    removes(&o, 2);
}

fn recorded(mut o: Observed, revisions: &[u64]) -> Observed {
    o.seats.iter_mut().zip(revisions).for_each(|(seat, count)| seat.recorded_revisions = *count);
    o
}

#[test]
fn the_node_with_the_longest_history_stays_even_if_another_leads() {
    removes(&recorded(too_many(3, 1), &[0, 500, 900]), 2);
    let mut o = recorded(too_many(2, 1), &[500, 900]);
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
    (member(&mut o, 1).health, member(&mut o, 2).health) = (follower(), leader());
    removes(&o, 1);
    // An equal history is no reason to move the leadership.
    removes(&recorded(too_many(2, 1), &[900, 900]), 2);
    // A second copy stays too, if that costs nothing.
    removes(&recorded(too_many(5, 3), &[0, 0, 0, 900, 500]), 3);
}

#[test]
fn health_cordons_zones_and_a_restore_come_before_the_history() {
    let scaled_in = || recorded(too_many(3, 2), &[0, 500, 900]);
    let mut o = scaled_in();
    goes_down(&mut o, 3);
    removes(&o, 3);
    let mut o = scaled_in();
    is_leaving(&mut o, &[3]);
    removes(&o, 3);
    let mut o = scaled_in();
    zones(&mut o, &["a", "b", "a"]);
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
    (member(&mut o, 1).health, member(&mut o, 2).health) = (follower(), leader());
    removes(&o, 1);
    let mut o = recorded(too_many(3, 1), &[0, 500, 900]);
    o.spec.keeps = Some(name(2));
    removes(&o, 3);
}

#[test]
fn of_two_followers_the_one_without_an_api_server_is_removed() {
    let mut o = too_many(3, 2);
    let lists = vec![id(1), id(2), id(3)];
    o.api_servers = vec![ApiServer { node: name(3), lists, is_relayed: false }];
    removes(&o, 2);
}

#[test]
fn the_history_is_not_given_up_for_a_cause_that_will_pass() {
    let mut o = recorded(too_many(3, 1), &[0, 0, 900]);
    member(&mut o, 3).health = lagging(5_000, Some(6_000));
    waits(&o, WaitFor::VotersHealthy);
    member(&mut o, 3).is_slow = true;
    removes(&o, 3);
    // The API servers may not have connected to the member with the history yet.
    let mut o = recorded(too_many(2, 1), &[0, 900]);
    o.seats[1].up_since = Some(NOW);
    waits(&o, WaitFor::ApiServersReconnect);
    // A hold does not pass by itself.
    let mut o = recorded(too_many(2, 1), &[0, 900]);
    o.seats[0].failed_drains = 3;
    removes(&o, 2);
}

/// Takes a member down for longer than a missed request explains.
fn goes_down(o: &mut Observed, n: usize) {
    member(o, n).health = EtcdHealth::Unknown;
    o.seats[n - 1].down_since = Some(NOW - ms(10_000));
}

fn is_leaving(o: &mut Observed, nodes: &[usize]) {
    nodes.iter().for_each(|n| o.seats[n - 1].is_leaving = true);
}

#[test]
fn a_member_that_is_down_is_removed_first_then_one_whose_node_is_leaving() {
    let mut o = too_many(5, 3);
    goes_down(&mut o, 2);
    removes(&o, 2);
    is_leaving(&mut o, &[5]);
    removes(&o, 2);
    let mut o = too_many(5, 3);
    is_leaving(&mut o, &[3]);
    removes(&o, 3);
    // Removing a member that is down costs nothing, even if another is leaving.
    let mut o = too_many(3, 2);
    goes_down(&mut o, 2);
    is_leaving(&mut o, &[3]);
    removes(&o, 2);
}

#[test]
fn a_member_that_missed_one_request_is_waited_for() {
    let mut o = too_many(5, 3);
    goes_down(&mut o, 2);
    for since in [None, Some(NOW), Some(NOW - ms(9_999))] {
        o.seats[1].down_since = since;
        assert_eq!(plan(&o), Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: ms(1_000) });
    }
}

#[test]
fn one_that_may_be_defragmenting_is_not_down() {
    let mut o = too_many(5, 3);
    goes_down(&mut o, 2);
    o.space.defragmented = vec![(id(2), NOW - ms(60_000))];
    assert_eq!(plan(&o), Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: ms(1_000) });
}

#[test]
fn a_new_controller_keeps_the_replacement_of_a_voter_that_is_down() {
    let mut o = too_many(5, 5);
    o.nodes.push(node(6));
    o.seats.push(seat(6));
    list(&mut o, 6, learner(lagging(5_000, Some(6_000))));
    removes(&o, 6);
    goes_down(&mut o, 2);
    waits(&o, WaitFor::VotersHealthy);
    // It has been down for as long as it takes to replace it, and its node is there.
    o.seats[1].down_since = Some(NOW - GRACE);
    removes(&o, 6);
}

#[test]
fn a_keeper_that_never_stops_its_member_is_named() {
    let mut o = too_many(3, 2);
    o.seats.iter_mut().for_each(|s| s.failed_drains = 2);
    removes(&o, 3);
    o.seats.iter_mut().for_each(|s| s.failed_drains = 3);
    holds(&o, HoldReason::MemberNotStopped, "keeper on cp3");
    // Another one is removed instead.
    o.seats[1].failed_drains = 0;
    removes(&o, 2);
    // A member that is down needs no drain.
    goes_down(&mut o, 3);
    removes(&o, 3);
}

#[test]
fn one_stays_that_the_api_servers_had_time_to_connect_to() {
    let mut o = too_many(3, 1);
    for (n, age) in [(1, 144_999), (2, 0), (3, 0)] {
        o.seats[n - 1].up_since = Some(NOW - ms(age));
    }
    assert_eq!(
        plan(&o),
        Plan::Wait { what: WaitFor::ApiServersReconnect, requeue_after: ms(5_000) }
    );
    o.seats[0].up_since = Some(NOW - ms(145_000));
    removes(&o, 3);
    // The leader has only just returned, so it transfers its leadership and is removed.
    let mut o = too_many(2, 1);
    o.seats[0].up_since = Some(NOW);
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
    // A member that is down has no clients.
    goes_down(&mut o, 2);
    o.seats[1].up_since = None;
    removes(&o, 2);
}

#[test]
fn a_voter_that_its_seat_was_not_told_is_not_waited_for() {
    let mut o = too_many(5, 3);
    member(&mut o, 2).health = EtcdHealth::Unknown;
    o.seats[1].ordered = Some(MemberId(99));
    removes(&o, 2);
}

#[test]
fn a_leader_on_a_cordoned_node_transfers_its_leadership_before_its_removal() {
    let mut o = too_many(3, 2);
    is_leaving(&mut o, &[1]);
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
    // No follower has caught up.
    for n in [2, 3] {
        member(&mut o, n).health = lagging(101, Some(0));
    }
    waits(&o, WaitFor::VotersHealthy);
    member(&mut o, 3).health = leader();
    (member(&mut o, 1).health, member(&mut o, 2).health) = (follower(), follower());
    removes(&o, 1);
}

#[test]
fn a_lagging_member_is_removed_first_or_must_catch_up_before_another_is() {
    let mut o = too_many(3, 2);
    member(&mut o, 2).health = lagging(5_000, Some(6_000));
    removes(&o, 2);
    // It is to stay.
    is_leaving(&mut o, &[3]);
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn no_member_is_removed_until_one_that_stays_leads() {
    let mut o = too_many(3, 2);
    member(&mut o, 1).health = follower();
    waits(&o, WaitFor::VotersHealthy);
    // One that does not answer may lead.
    goes_down(&mut o, 1);
    waits(&o, WaitFor::VotersHealthy);
    member(&mut o, 2).health = leader();
    removes(&o, 1);
}

#[test]
fn too_few_would_be_left() {
    let mut o = too_many(5, 4);
    for n in [2, 3] {
        goes_down(&mut o, n);
    }
    removes(&o, 3);
    // Two of three are on nodes that are about to be taken down.
    let mut o = too_many(3, 2);
    is_leaving(&mut o, &[1, 2]);
    holds(&o, HoldReason::ToleranceTooLow, "set spec.size back to 3");
    holds(&o, HoldReason::ToleranceTooLow, "NotReady: cp2, cp1);");
}

#[test]
fn an_api_server_keeps_a_member_that_it_lists() {
    let mut o = too_many(3, 2);
    o.api_servers =
        vec![ApiServer { node: name(1), lists: vec![id(1), id(2), id(3)], is_relayed: false }];
    removes(&o, 3);
    o.api_servers = (1..=3)
        .map(|n| ApiServer { node: name(n), lists: vec![id(n)], is_relayed: false })
        .collect();
    holds(&o, HoldReason::ApiServerWouldLoseEtcd, "on cp3");
    holds(&o, HoldReason::ApiServerWouldLoseEtcd, "set spec.size back to 3");
    // An API server that lists no member loses nothing.
    o.api_servers[2].lists = Vec::new();
    removes(&o, 3);
    // Another member is removed instead, if that is possible.
    let mut o = too_many(5, 4);
    o.api_servers = vec![ApiServer { node: name(5), lists: vec![id(5)], is_relayed: false }];
    removes(&o, 4);
    // A member that is down may return to its API server. If the machine is gone, both are.
    let mut o = too_many(3, 2);
    o.api_servers = (1..=3)
        .map(|n| ApiServer { node: name(n), lists: vec![id(n)], is_relayed: false })
        .collect();
    goes_down(&mut o, 3);
    holds(&o, HoldReason::ApiServerWouldLoseEtcd, "on cp3");
    o.seats[2].away_since = Some(NOW - GRACE + ms(1));
    holds(&o, HoldReason::ApiServerWouldLoseEtcd, "on cp3");
    o.seats[2].away_since = Some(NOW - GRACE);
    removes(&o, 3);
    o.api_servers[2].node = name(1);
    holds(&o, HoldReason::ApiServerWouldLoseEtcd, "on cp1 lists 0000000000000003");
    // What stays must not be leaving either.
    let mut o = too_many(4, 3);
    o.api_servers = vec![ApiServer { node: name(3), lists: vec![id(2), id(4)], is_relayed: false }];
    removes(&o, 4);
    is_leaving(&mut o, &[2]);
    removes(&o, 2);
    o.api_servers.push(ApiServer { node: name(2), lists: vec![id(2)], is_relayed: false });
    removes(&o, 3);
}

#[test]
fn an_override_never_costs_the_quorum() {
    let mut o = too_many(3, 2);
    is_leaving(&mut o, &[1, 2]);
    holds(&o, HoldReason::ToleranceTooLow, "etcd.database.coreos.com/overrule=ToleranceTooLow");
    o.spec.overruled = Some(HoldReason::ApiServerWouldLoseEtcd);
    holds(&o, HoldReason::ToleranceTooLow, "overrule");
    o.spec.overruled = Some(HoldReason::ToleranceTooLow);
    removes(&o, 2);
    let mut o = too_many(3, 2);
    o.api_servers = (1..=3)
        .map(|n| ApiServer { node: name(n), lists: vec![id(n)], is_relayed: false })
        .collect();
    holds(
        &o,
        HoldReason::ApiServerWouldLoseEtcd,
        "etcd.database.coreos.com/overrule=ApiServerWouldLoseEtcd",
    );
    o.spec.overruled = Some(HoldReason::ApiServerWouldLoseEtcd);
    removes(&o, 3);
    // The list was read just before a third of five died. No override applies then.
    let mut o = too_many(5, 4);
    [1, 2, 3].into_iter().for_each(|n| goes_down(&mut o, n));
    o.spec.overruled = Some(HoldReason::ToleranceTooLow);
    match plan(&o) {
        Plan::Hold { reason: HoldReason::ToleranceTooLow, next_step } => {
            assert!(!next_step.contains("overrule"), "{next_step}")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn nothing_is_removed_beside_a_foreign_member() {
    let mut o = too_many(3, 2);
    foreign_member(&mut o);
    holds(&o, HoldReason::UnknownMember, "https://10.9.9.9:2380");
}

#[test]
fn the_seat_of_a_removed_member_is_released() {
    let mut o = too_many(3, 2);
    members(&mut o).retain(|m| m.id != id(3));
    does(&o, Step::Unseat { node: name(3) });
    o.seats.pop();
    assert_eq!(plan(&o), Plan::Done);
}
