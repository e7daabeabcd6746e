//! An administrator names the node that should lead.

use super::*;

/// Three voters, the first leads; this node is named.
fn named(n: usize) -> Observed {
    let mut o = after_the_pivot(3);
    o.nodes.truncate(3);
    o.spec.leader = Some(name(n));
    o
}

#[test]
fn the_member_of_the_named_node_leads() {
    does(&named(3), Step::MoveLeader { from: id(1), to: id(3) });
    assert_eq!(plan(&named(1)), Plan::Done, "it does");
}

#[test]
fn a_member_that_has_not_caught_up_is_waited_for() {
    for lag in [(0, None), (crate::CAUGHT_UP_ENTRIES + 1, Some(0))] {
        let mut o = named(3);
        member(&mut o, 3).health = lagging(lag.0, lag.1);
        waits(&o, WaitFor::VotersHealthy);
    }
}

#[test]
fn a_node_that_cannot_lead_holds_nothing_up() {
    assert_eq!(plan(&named(4)), Plan::Done, "it has no member");
    let mut o = named(3);
    o.seats[2].is_leaving = true;
    assert_eq!(plan(&o), Plan::Done);
    let mut o = named(3);
    member(&mut o, 1).health = follower();
    assert_eq!(plan(&o), Plan::Done, "no member leads");
}

#[test]
fn everything_else_comes_first() {
    let mut o = named(3);
    o.seats[1].runs_with = RunsWith::Outdated;
    assert_ne!(plan(&o), Plan::Do(Step::MoveLeader { from: id(1), to: id(3) }));
    let mut o = named(3);
    o.spec.size = 1;
    assert_ne!(plan(&o), Plan::Do(Step::MoveLeader { from: id(1), to: id(3) }));
}

/// Three voters, the first leads; these have a slow disk.
fn slow(slow: &[usize]) -> Observed {
    let mut o = named(1);
    o.spec.leader = None;
    slow.iter().for_each(|n| member(&mut o, *n).is_slow = true);
    o
}

#[test]
fn the_leadership_leaves_the_only_slow_disk_once_in_five_minutes() {
    does(&slow(&[1]), Step::MoveLeader { from: id(1), to: id(2) });
    for others in [&[2][..], &[1, 2], &[1, 2, 3]] {
        assert_eq!(plan(&slow(others)), Plan::Done, "{others:?}");
    }
    let after = |millis| plan(&Observed { leader_moved_at: Some(NOW - ms(millis)), ..slow(&[1]) });
    assert_eq!(after(299_000), Plan::Done);
    assert_eq!(after(300_000), plan(&slow(&[1])));
}

#[test]
fn nothing_hands_the_leadership_to_a_slow_disk() {
    let mut o = slow(&[2]);
    o.spec.leader = Some(name(2));
    assert_eq!(plan(&o), Plan::Done, "the annotation");

    let mut o = slow(&[2]);
    o.seats[0].runs_with = RunsWith::Outdated;
    o.all_relayed = true;
    member(&mut o, 3).health = lagging(50, Some(50));
    does(&o, Step::MoveLeader { from: id(1), to: id(3) });

    let fragmented = |mut o: Observed| {
        o.space.databases =
            vec![crate::Database { member: id(1), size: 1 << 30, in_use: 1, quota: 8 << 30 }];
        Observed { all_relayed: true, ..o }
    };
    does(&fragmented(slow(&[2])), Step::MoveLeader { from: id(1), to: id(3) });
    assert_eq!(plan(&fragmented(slow(&[2, 3]))), Plan::Done);
}

/// Three voters behind relays, the first leads; this one is on a worker.
fn with_worker(worker: usize) -> Observed {
    let mut o = Observed { all_relayed: true, ..slow(&[]) };
    (1..=3).for_each(|n| member(&mut o, n).has_api_server = n != worker);
    o.nodes[worker - 1].is_worker = true;
    o
}

#[test]
fn a_leader_on_a_worker_hands_over_once_in_five_minutes() {
    does(&with_worker(1), Step::MoveLeader { from: id(1), to: id(2) });
    assert_eq!(plan(&with_worker(2)), Plan::Done);
    let (recently, long_ago) = (Some(NOW - ms(299_000)), Some(NOW - ms(300_000)));
    assert_eq!(plan(&Observed { leader_returned_at: recently, ..with_worker(1) }), Plan::Done);
    assert_eq!(plan(&Observed { leader_moved_at: recently, ..with_worker(1) }), Plan::Done);
    let o = Observed { leader_returned_at: long_ago, leader_moved_at: long_ago, ..with_worker(1) };
    assert_eq!(plan(&o), plan(&with_worker(1)));
}

#[test]
fn a_leader_on_a_worker_hands_over_only_to_a_steady_member_and_waits_for_none() {
    let flaws: [fn(&mut Observed, usize); 5] = [
        |o, n| member(o, n).has_api_server = false,
        |o, n| member(o, n).is_slow = true,
        |o, n| member(o, n).health = lagging(0, None),
        |o, n| o.seats[n - 1].is_leaving = true,
        |o, n| o.seats[n - 1].up_since = Some(NOW - ms(29_000)),
    ];
    for (index, flaw) in flaws.iter().enumerate() {
        let mut o = with_worker(1);
        flaw(&mut o, 2);
        assert_eq!(plan(&o), Plan::Do(Step::MoveLeader { from: id(1), to: id(3) }), "{index}");
        flaw(&mut o, 3);
        assert_eq!(plan(&o), Plan::Done, "{index}");
    }
}

#[test]
fn a_leader_on_a_control_plane_node_stays_while_its_api_server_restarts() {
    let mut o = with_worker(1);
    o.nodes[0].is_worker = false;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_leader_on_a_worker_stays_if_a_transfer_could_fail_a_request() {
    assert_eq!(plan(&Observed { all_relayed: false, ..with_worker(1) }), Plan::Done);
    let mut o = with_worker(1);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn an_administrator_and_a_slow_disk_may_give_the_leadership_to_a_worker() {
    let mut o = with_worker(1);
    o.spec.leader = Some(name(1));
    assert_eq!(plan(&o), Plan::Done);
    let mut o = with_worker(2);
    o.spec.leader = Some(name(2));
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });

    let mut o = Observed { leader_returned_at: Some(NOW), ..with_worker(2) };
    member(&mut o, 3).has_api_server = false;
    member(&mut o, 1).is_slow = true;
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
}

#[test]
fn a_leader_that_must_stop_prefers_a_successor_with_an_api_server() {
    let mut o = with_worker(2);
    o.seats[0].runs_with = RunsWith::Outdated;
    member(&mut o, 3).health = lagging(50, Some(50));
    does(&o, Step::MoveLeader { from: id(1), to: id(3) });
    member(&mut o, 3).is_slow = true;
    does(&o, Step::MoveLeader { from: id(1), to: id(2) });
}

#[test]
fn a_worker_gets_a_member_only_if_no_control_plane_node_is_free() {
    let mut o = after_the_pivot(1);
    o.spec.size = 3;
    o.nodes.truncate(4);
    (o.nodes[1].is_worker, o.nodes[1].zone) = (true, "elsewhere".into());
    does(&o, Step::AssignSeats { nodes: vec![name(3), name(4)] });
    o.nodes.truncate(3);
    does(&o, Step::AssignSeats { nodes: vec![name(3), name(2)] });
}
