//! Voters that do not come back.

use super::*;
use crate::RemovalCause::{DataLost, NodeLost, ScaleIn};

fn removes(o: &Observed, n: usize, cause: RemovalCause) {
    does(o, Step::RemoveMember { node: name(n), member: id(n), cause });
}

/// Asserts that it is removed, and that its seat is released.
fn is_removed(o: &mut Observed, n: usize, cause: RemovalCause) {
    removes(o, n, cause);
    members(o).retain(|m| m.id != id(n));
    does(o, Step::Unseat { node: name(n) });
    o.seats.retain(|s| s.node != name(n));
}

/// Three voters, the first leads; the third is down, and its keeper says why.
fn refused(reason: &str) -> Observed {
    let mut o = after_the_pivot(3);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].keeper = KeeperView::Refused { reason: reason.into(), message: "gone".into() };
    o
}

/// Three voters of which the third has been away for the grace, with its node; `nodes` nodes.
fn away(nodes: usize) -> Observed {
    let mut o = after_the_pivot(3);
    o.nodes.truncate(nodes);
    goes_away(&mut o, 3);
    o
}

/// Its node has been away for the grace, and its member with it.
fn goes_away(o: &mut Observed, n: usize) {
    member(o, n).health = EtcdHealth::Unknown;
    let seat = o.seats.iter_mut().find(|s| s.node == name(n)).expect("seated");
    (seat.down_since, seat.away_since, seat.is_leaving) =
        (Some(NOW - GRACE), Some(NOW - GRACE), true);
    o.nodes[n - 1].readiness = Readiness::NotReady;
    o.nodes[n - 1].agent = AgentView::Silent;
}

/// The same of five voters.
fn away_of_five(nodes: usize) -> Observed {
    let mut o = after_the_pivot(5);
    o.nodes = (1..=nodes).map(node).collect();
    goes_away(&mut o, 3);
    o
}

/// The result of a comparison of the hashes.
fn stores(same: &[usize], other: &[usize]) -> crate::Stores {
    let ids = |of: &[usize]| of.iter().map(|n| id(*n)).collect();
    crate::Stores::Compared { same: ids(same), other: ids(other), down: ids(&[]) }
}

#[test]
fn a_voter_with_corrupt_data_is_removed_once_the_others_have_equal_hashes() {
    let mut o = refused("DataCorrupt");
    does(&o, Step::CompareStores);
    o.stores = stores(&[1, 2], &[]);
    is_removed(&mut o.clone(), 3, DataLost);
    // It may have the correct data.
    for unequal in
        [stores(&[1], &[2]), stores(&[1], &[]), crate::Stores::Unclear { why: "no hash".into() }]
    {
        o.stores = unequal;
        holds(&o, HoldReason::HashMismatch, "cp3");
        holds(&o, HoldReason::HashMismatch, "remove no member");
    }
    // It is not removed as surplus or as lost with its node either.
    o.stores = stores(&[1], &[2]);
    o.spec.size = 1;
    holds(&o, HoldReason::HashMismatch, "cp3");
    o.spec.size = 3;
    (o.seats[2].down_since, o.seats[2].away_since) = (Some(EPOCH), Some(EPOCH));
    o.now = o.now.max(EPOCH + o.replace_after);
    holds(&o, HoldReason::HashMismatch, "cp3");
    let mut o = refused("DataCorrupt");
    // Of five, another dead voter is replaced meanwhile, and no hashes are compared.
    let mut five = away_of_five(6);
    five.seats[1].keeper =
        KeeperView::Refused { reason: "DataCorrupt".into(), message: "x".into() };
    member(&mut five, 2).health = EtcdHealth::Unknown;
    five.stores = crate::Stores::NotCompared;
    does(&five, Step::AssignSeats { nodes: vec![name(6)] });
    five.nodes.pop();
    holds(&five, HoldReason::MemberDown, "cp3");
    // It is not removed while it runs again.
    o.stores = stores(&[1, 2], &[]);
    o.seats[2].keeper = KeeperView::Running;
    waits(&o, WaitFor::VotersHealthy);
    // The hashes are not compared if no removal could follow, because that blocks the members'
    // writes.
    let mut o = refused("DataCorrupt");
    member(&mut o, 2).health = EtcdHealth::Unknown;
    holds(&o, HoldReason::ToleranceTooLow, "cp3");
}

#[test]
fn a_voter_without_its_data_is_removed_at_once_and_its_node_gets_a_new_one() {
    for reason in ["DataLost", "StateLost", "LogBehind"] {
        let mut o = refused(reason);
        removes(&o, 3, DataLost);
        members(&mut o).retain(|m| m.id != id(3));
        does(&o, Step::Unseat { node: name(3) });
        o.seats.pop();
        o.nodes.truncate(3);
        does(&o, Step::AssignSeats { nodes: vec![name(3)] });
    }
}

#[test]
fn a_refusal_that_may_be_temporary_is_no_loss() {
    holds(&refused("ArchiveFull"), HoldReason::MemberRefused, "ArchiveFull");
    // A member that needs an administrator blocks no other.
    let mut o = after_the_pivot(5);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].keeper =
        KeeperView::Refused { reason: "ArchiveFull".into(), message: "make room".into() };
    members(&mut o).retain(|m| m.id != id(5));
    o.seats[4] = seat(5);
    does(&o, Step::AddLearner { node: name(5) });
    // The member responds, so the keeper's report is outdated.
    let mut o = refused("DataLost");
    member(&mut o, 3).health = follower();
    holds(&o, HoldReason::MemberRefused, "DataLost");
    // The report is about an earlier member of the seat.
    o = refused("DataLost");
    o.seats[2].ordered = Some(MemberId(99));
    does(&o, Step::StartMember { node: name(3), member: id(3) });
}

#[test]
fn a_loss_beside_another_that_the_quorum_needs_is_held() {
    let mut o = after_the_pivot(5);
    member(&mut o, 5).health = EtcdHealth::Unknown;
    o.seats[4].keeper = KeeperView::Refused { reason: "DataLost".into(), message: "gone".into() };
    removes(&o, 5, DataLost);
    member(&mut o, 4).health = EtcdHealth::Unknown;
    removes(&o, 5, DataLost);
    // A list that was read just before the third died.
    member(&mut o, 3).health = EtcdHealth::Unknown;
    holds(&o, HoldReason::ToleranceTooLow, "bring the other unhealthy members back");
}

#[test]
fn a_lost_member_is_not_removed_while_no_member_leads() {
    let mut o = refused("DataLost");
    member(&mut o, 1).health = follower();
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn a_member_on_a_lost_node_is_removed_once_its_replacement_has_caught_up() {
    let mut o = away_of_five(6);
    does(&o, Step::AssignSeats { nodes: vec![name(6)] });
    o.seats.push(seat(6));
    does(&o, Step::AddLearner { node: name(6) });
    list(&mut o, 6, learner(EtcdHealth::Unknown));
    waits(&o, WaitFor::LearnerStarts);
    member(&mut o, 6).health = lagging(500, Some(500));
    waits(&o, WaitFor::LearnerCatchesUp);
    member(&mut o, 6).health = follower();
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::Promote { node: name(6), member: id(6) });
    member(&mut o, 6).is_learner = false;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn if_etcd_accepts_no_learner_the_lost_member_is_removed_once_its_replacement_is_prepared() {
    // Two of three are up: with a learner that counted as down, two of four would be.
    let mut o = away(4);
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    o.seats.push(seat(4));
    o.seats[3].keeper = KeeperView::NotPrepared { why: "no image".into() };
    waits(&o, WaitFor::MembersPrepared);
    o.seats[3].keeper = KeeperView::Waiting { reason: "OrderedToWait".into() };
    o.nodes[3].agent = AgentView::Silent;
    waits(&o, WaitFor::Agents);
    o.nodes[3].agent = AgentView::Fresh;
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::AddLearner { node: name(4) });
    // Before 3.5.30 and 3.6.11, etcd accepts none beside any dead voter.
    let mut o = away_of_five(6);
    o.adds_while_voter_down = false;
    does(&o, Step::AssignSeats { nodes: vec![name(6)] });
    o.seats.push(seat(6));
    removes(&o, 3, NodeLost);
    // It stays if no node can replace it.
    holds(&away(3), HoldReason::MemberDown, "cp3");
}

#[test]
fn nothing_is_added_that_etcd_would_refuse() {
    // The cluster is scaled out before the dead voter counts as lost.
    let mut o = away(5);
    o.seats[2].down_since = Some(NOW - ms(1_000));
    o.spec.size = 5;
    does(&o, Step::AssignSeats { nodes: vec![name(4), name(5)] });
    o.seats.extend([seat(4), seat(5)]);
    assert_eq!(plan(&o), Plan::Wait { what: WaitFor::VotersHealthy, requeue_after: ms(1_000) });
    // Now it counts as lost.
    o.seats[2].down_since = Some(NOW - GRACE);
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::AddLearner { node: name(4) });
    list(&mut o, 4, voter());
    does(&o, Step::AddLearner { node: name(5) });
    list(&mut o, 5, voter());
    holds(&o, HoldReason::NotEnoughNodes, "spec.size is 5, but only 4");
}

#[test]
fn a_learner_that_has_caught_up_is_promoted_though_there_are_too_few_nodes() {
    // Growing to five on five nodes, and one of the first three is lost.
    let mut o = away(5);
    o.spec.size = 5;
    o.seats.extend([seat(4), seat(5)]);
    list(&mut o, 4, learner(follower()));
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::Promote { node: name(4), member: id(4) });
}

#[test]
fn one_spare_node_for_two_lost_voters_is_used() {
    let mut o = away_of_five(6);
    goes_away(&mut o, 5);
    does(&o, Step::AssignSeats { nodes: vec![name(6)] });
    o.seats.push(seat(6));
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::AddLearner { node: name(6) });
    list(&mut o, 6, learner(follower()));
    is_removed(&mut o, 5, NodeLost);
    does(&o, Step::Promote { node: name(6), member: id(6) });
    member(&mut o, 6).is_learner = false;
    holds(&o, HoldReason::NotEnoughNodes, "spec.size is 5, but only 4");
}

#[test]
fn a_size_raised_beside_a_lost_voter_uses_what_there_is() {
    let mut o = away(4);
    o.spec.size = 4;
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    o.seats.push(seat(4));
    removes(&o, 3, NodeLost);
    members(&mut o).retain(|m| m.id != id(3));
    o.seats.remove(2);
    list(&mut o, 4, voter());
    holds(&o, HoldReason::NotEnoughNodes, "spec.size is 4, but only 3");
}

#[test]
fn a_silent_member_whose_node_was_deleted_is_replaced_without_the_grace() {
    let mut o = away(4);
    o.nodes.remove(2);
    (o.seats[2].down_since, o.seats[2].away_since) = (Some(NOW - secs(10)), Some(NOW));
    waits(&o, WaitFor::VotersHealthy);
    o.seats[2].is_node_deleted = true;
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    let mut prepared = o.clone();
    prepared.seats.push(seat(4));
    is_removed(&mut prepared, 3, NodeLost);
    // It is not removed while it may only have missed a request, or answers.
    o.seats[2].down_since = Some(NOW - secs(9));
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    o.seats.push(seat(4));
    waits(&o, WaitFor::VotersHealthy);
    o.seats.pop();
    member(&mut o, 3).health = follower();
    o.seats[2].down_since = None;
    holds(&o, HoldReason::MemberUnmanaged, "its Node cp3 is gone");
}

#[test]
fn slow_paused_or_cut_off_is_not_dead() {
    // The member or its node has not been down for long enough. The node may just have been
    // rebooted for a repair.
    for (down, away_since) in [
        (Some(NOW - GRACE + ms(1)), Some(NOW - GRACE)),
        (Some(NOW - GRACE), Some(NOW - GRACE + ms(1))),
        (None, Some(NOW - GRACE)),
        (Some(NOW - GRACE), None),
    ] {
        let mut o = away(4);
        (o.seats[2].down_since, o.seats[2].away_since) = (down, away_since);
        waits(&o, WaitFor::VotersHealthy);
        o.seats[2].keeper = KeeperView::Waiting { reason: "DiskMissing".into() };
        waits(&o, WaitFor::VotersHealthy);
    }
}

#[test]
fn one_that_comes_back_in_the_middle_makes_its_successor_superfluous() {
    let mut o = away(4);
    o.seats.push(seat(4));
    member(&mut o, 3).health = follower();
    o.seats[2].down_since = None;
    does(&o, Step::Unseat { node: name(4) });
    list(&mut o, 4, learner(follower()));
    removes(&o, 4, ScaleIn);
}

#[test]
fn it_holds_if_no_node_can_take_over() {
    let mut o = away(3);
    holds(&o, HoldReason::MemberDown, "cp3");
    o.nodes.push(node(4));
    o.nodes[3].cordoned = true;
    holds(&o, HoldReason::MemberDown, "add a node");
    o.nodes[3].cordoned = false;
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    // The size is lowered instead.
    let mut o = away(3);
    o.spec.size = 1;
    removes(&o, 3, ScaleIn);
}

#[test]
fn the_place_of_a_lost_voter_crowds_no_zone() {
    let mut o = away_of_five(7);
    for (node, zone) in o.nodes.iter_mut().zip(["a", "b", "c", "a", "b", "b", "c"]) {
        zone.clone_into(&mut node.zone);
    }
    does(&o, Step::AssignSeats { nodes: vec![name(7)] });
}

#[test]
fn of_more_voters_than_wanted_a_lost_one_goes_without_a_successor() {
    let mut o = away_of_five(6);
    o.spec.size = 4;
    removes(&o, 3, ScaleIn);
    o = away_of_five(6);
    o.spec.size = 3;
    removes(&o, 3, ScaleIn);
}

#[test]
fn a_successor_that_is_not_prepared_holds_up_no_other() {
    let mut o = away(5);
    o.spec.size = 5;
    o.seats.extend([seat(4), seat(5)]);
    o.seats[4].keeper = KeeperView::NotPrepared { why: "no image".into() };
    is_removed(&mut o, 3, NodeLost);
    does(&o, Step::AddLearner { node: name(4) });
    list(&mut o, 4, voter());
    waits(&o, WaitFor::MembersPrepared);
}

#[test]
fn a_lost_voter_is_replaced_in_a_pivot_too() {
    // Boot, cp1 and cp2 vote, cp3 has a seat, and cp2 is lost.
    let mut o = joined(3, 2);
    goes_away(&mut o, 2);
    removes(&o, 2, NodeLost);
    // With boot etcd and three new voters etcd accepts a learner. The dead one is removed before
    // the promotion.
    let mut o = joined(3, 3);
    goes_away(&mut o, 2);
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    o.seats.push(seat(4));
    does(&o, Step::AddLearner { node: name(4) });
    list(&mut o, 4, learner(follower()));
    removes(&o, 2, NodeLost);
}

#[test]
fn a_lost_voter_is_replaced_whatever_its_keeper_reported_last() {
    let mut o = away(4);
    o.seats[2].keeper =
        KeeperView::Refused { reason: "ArchiveFull".into(), message: "make room".into() };
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
}

#[test]
fn a_healthy_member_without_a_node_is_reported_and_never_removed() {
    let mut o = after_the_pivot(3);
    o.nodes.remove(2);
    (o.seats[2].away_since, o.seats[2].is_node_deleted) = (Some(EPOCH), true);
    holds(&o, HoldReason::MemberUnmanaged, "are drained; if the machine has a new name");
    let mut pair = after_the_pivot(2);
    pair.seats[1].is_node_deleted = true;
    holds(&pair, HoldReason::MemberUnmanaged, "etcd loses its quorum, so first remove the member");
}

#[test]
fn a_seat_without_a_member_is_released_once_its_node_is_deleted() {
    // After a recovery, a dead machine's Node may still be Ready, and get a seat.
    let mut o = away(4);
    o.seats.push(seat(4));
    o.nodes[3].agent = AgentView::Silent;
    waits(&o, WaitFor::Agents);
    o.nodes.remove(3);
    // A Node that has only lost its labels may get them back.
    waits(&o, WaitFor::Agents);
    o.seats[3].is_node_deleted = true;
    does(&o, Step::Unseat { node: name(4) });
}
