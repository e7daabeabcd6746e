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
