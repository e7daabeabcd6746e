//! Nodes that cannot take a member, and what the status says about each.

use super::*;
use crate::Obstacle;

fn other_source() -> Obstacle {
    Obstacle::OtherSource {
        address: [203, 0, 113, 3].into(),
        peer: [10, 0, 0, 1].into(),
        source: [10, 0, 0, 3].into(),
    }
}

/// Three members on three nodes, of which the third is a learner that has not started.
fn with_a_silent_learner() -> Observed {
    let mut o = after_the_pivot(3);
    o.nodes.truncate(3);
    let third = member(&mut o, 3);
    (third.is_learner, third.health) = (true, EtcdHealth::Unknown);
    o
}

#[test]
fn each_node_without_a_member_is_named_with_one_cause() {
    let mut o = after_the_pivot(1);
    o.spec.size = 3;
    o.nodes = (1..=5).map(node).collect();
    let shared = Obstacle::SharedAddress { address: [10, 0, 2, 15].into(), with: name(5) };
    o.nodes[1].obstacle = Some(shared.clone());
    o.nodes[2].obstacle = Some(other_source());
    o.nodes[3].cordoned = true;
    (o.nodes[4].readiness, o.nodes[4].obstacle) = (Readiness::NotReady, Some(shared));
    o.ineligible_nodes = vec![(name(6), Obstacle::NoAddress)];
    for part in [
        "can take a member: cp2 shares its InternalIP 10.0.2.15 with cp5 (set the kubelet's",
        "; cp3 reaches the member at 10.0.0.1 from 10.0.0.3, but its InternalIP is 203.0.113.3",
        "--node-ip=10.0.0.3",
        "; cp4 is cordoned; cp5 is not Ready; cp6 has no InternalIP; ",
    ] {
        holds(&o, HoldReason::NotEnoughNodes, part);
    }
}

#[test]
fn no_learner_is_added_where_etcd_would_reject_its_certificate() {
    let mut o = after_the_pivot(2);
    (o.spec.size, o.nodes) = (3, (1..=3).map(node).collect());
    o.seats.push(seat(3));
    does(&o, Step::AddLearner { node: name(3) });
    o.nodes[2].obstacle = Some(other_source());
    does(&o, Step::Unseat { node: name(3) });
    o.seats.pop();
    holds(&o, HoldReason::NotEnoughNodes, "--node-ip=10.0.0.3");
    o.nodes[2].obstacle = None;
    does(&o, Step::AssignSeats { nodes: vec![name(3)] });
}

#[test]
fn a_learner_that_cannot_join_from_its_address_is_evicted_at_once() {
    let mut o = with_a_silent_learner();
    waits(&o, WaitFor::LearnerStarts);
    o.nodes[2].obstacle = Some(other_source());
    does(&o, Step::Evict { node: name(3), member: id(3) });
}

#[test]
fn a_voter_or_a_learner_that_responds_stays_whatever_its_node_reports() {
    let mut o = with_a_silent_learner();
    o.nodes[2].obstacle = Some(other_source());
    member(&mut o, 3).health = follower();
    does(&o, Step::Promote { node: name(3), member: id(3) });
    member(&mut o, 3).is_learner = false;
    assert_eq!(plan(&o), Plan::Done);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    waits(&o, WaitFor::VotersHealthy);
}
