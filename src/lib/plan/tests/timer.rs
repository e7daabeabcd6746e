//! The time at which a wait or a hold ends.

use super::*;
use crate::Timer;

fn timer(o: &Observed) -> Option<Timer> {
    Timer::of(o, &plan(o))
}

/// The third of three voters has been down for 5 s.
fn one_down() -> Observed {
    let mut o = after_the_pivot(3);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].down_since = Some(NOW - secs(5));
    o
}

/// Its node has been away for 2 s.
fn one_away() -> Observed {
    let mut o = one_down();
    (o.seats[2].away_since, o.seats[2].is_leaving) = (Some(NOW - secs(2)), true);
    o.nodes[2].readiness = Readiness::NotReady;
    o
}

#[test]
fn a_member_is_replaced_at_a_time_that_does_not_move() {
    let mut o = one_away();
    let next = Plan::Do(Step::AssignSeats { nodes: vec![name(4)] });
    let expected = Timer { at: NOW - secs(2) + GRACE, next, loses: Some(name(3)) };
    for passed in [0, 1, 777, 100_001] {
        o.now = NOW + ms(passed);
        assert_eq!(timer(&o).as_ref(), Some(&expected), "{passed}");
    }
    o.nodes.truncate(3);
    let without_node = timer(&o).expect("a timer");
    assert!(matches!(without_node.next, Plan::Hold { reason: HoldReason::MemberDown, .. }));
    assert_eq!(without_node.at, expected.at);
}

#[test]
fn deleting_the_node_shortens_the_wait() {
    let mut o = one_away();
    o.seats[2].is_node_deleted = true;
    o.seats.push(seat(4));
    assert_eq!(timer(&o).map(|timer| timer.at), Some(NOW + secs(5)));
}

#[test]
fn a_wait_that_no_timer_ends_has_none() {
    let mut paused = one_away();
    paused.spec.paused = true;
    for o in [after_the_pivot(3), one_down(), paused] {
        assert_eq!(timer(&o), None, "{:?}", plan(&o));
    }
    let duplicate = Plan::hold(HoldReason::InvalidSpec, "");
    assert_eq!(Timer::of(&one_away(), &duplicate), None);
}

#[test]
fn other_waits_and_holds_have_their_timers() {
    let mut reconnect = after_the_pivot(3);
    reconnect.spec.size = 1;
    reconnect.seats.iter_mut().for_each(|seat| seat.up_since = Some(NOW - secs(45)));
    waits(&reconnect, WaitFor::ApiServersReconnect);

    let mut stalled = after_the_pivot(3);
    (member(&mut stalled, 3).is_learner, stalled.seats[2].no_progress_since) = (true, Some(NOW));
    member(&mut stalled, 3).health = EtcdHealth::Unknown;
    waits(&stalled, WaitFor::LearnerStarts);

    let mut backoff = after_the_pivot(3);
    backoff.spec.size = 4;
    backoff.nodes.truncate(4);
    (backoff.nodes[3].evictions, backoff.nodes[3].evicted_at) = (2, Some(NOW));
    holds(&backoff, HoldReason::NotEnoughNodes, "backing off");

    let mut preparing = after_the_pivot(3);
    preparing.seats[0].runs_with = RunsWith::Outdated;
    preparing.roll_out = Preparation::Pending { missing: "cp1".into(), since: NOW };
    waits(&preparing, WaitFor::RollOutPrepared);

    for (o, left) in [(reconnect, 100), (stalled, 300), (backoff, 600), (preparing, 300)] {
        let found = timer(&o).map(|timer| timer.at.since(NOW).as_secs());
        assert_eq!(found, Some(left), "{:?}", plan(&o));
    }
}
