//! Nodes whose address changes, possibly to that of another member.

use super::*;

const TO: &str = "https://10.0.9.3:2380";

fn to(url: &str) -> Address {
    Address::Moved { to: url.into() }
}

fn readdresses(o: &Observed) {
    does(o, Step::Readdress { node: name(3), member: Some(id(3)) });
}

/// The third of `size` voters has been down for this long, and its node has another address.
fn moved(size: u32, down_for_ms: u64) -> Observed {
    let mut o = after_the_pivot(size);
    member(&mut o, 3).health = EtcdHealth::Unknown;
    (o.seats[2].address, o.seats[2].down_since) = (to(TO), Some(NOW - ms(down_for_ms)));
    o.seats[2].keeper = KeeperView::Waiting { reason: "EtcdExited".into() };
    o
}

/// A fourth node's seat has no member yet, and is at this URL.
fn with_a_fourth_at(o: &mut Observed, url: &str) {
    o.spec.size = 4;
    o.seats.push(Seat { peer_url: url.into(), ..seat(4) });
}

#[test]
fn a_voter_follows_its_node_once_it_has_been_down_for_ten_seconds() {
    readdresses(&moved(3, 10_000));
    waits(&moved(3, 9_999), WaitFor::VotersHealthy);
    let mut o = moved(3, 60_000);
    // etcd has been told already.
    member(&mut o, 3).peer_urls = vec![TO.into()];
    o.seats[2].peer_url = TO.into();
    readdresses(&o);
    o.seats[2].address = Address::Right;
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn one_that_answers_is_left_alone() {
    let mut o = moved(3, 60_000);
    member(&mut o, 3).health = EtcdHealth::Unhealthy;
    waits(&o, WaitFor::VotersHealthy);
    member(&mut o, 3).health = follower();
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_wrong_peer_url_in_the_member_list_is_corrected() {
    // The node got its address back after the update, or an administrator set another URL.
    for health in [follower(), EtcdHealth::Unknown] {
        let mut o = moved(3, 60_000);
        o.seats[2].address = Address::Mislisted;
        member(&mut o, 3).health = health;
        readdresses(&o);
        member(&mut o, 3).is_learner = true;
        assert!(
            !matches!(plan(&o), Plan::Do(Step::Readdress { .. })),
            "a learner would be taken for a voter"
        );
        // There is no quorum for the update.
        member(&mut o, 3).is_learner = false;
        (member(&mut o, 1).health, member(&mut o, 2).health) =
            (EtcdHealth::Unhealthy, EtcdHealth::Unhealthy);
        assert!(!matches!(plan(&o), Plan::Do(Step::Readdress { .. })), "{:?}", plan(&o));
    }
}

#[test]
fn not_without_its_agent_nor_without_a_quorum_of_the_others() {
    let mut o = moved(3, 60_000);
    o.nodes[2].agent = AgentView::Silent;
    waits(&o, WaitFor::VotersHealthy);
    let mut o = moved(3, 60_000);
    member(&mut o, 2).health = EtcdHealth::Unknown;
    waits(&o, WaitFor::VotersHealthy);
    // Two of five.
    let mut o = moved(5, 60_000);
    member(&mut o, 2).health = EtcdHealth::Unknown;
    readdresses(&o);
}

#[test]
fn a_learner_is_never_updated_but_evicted() {
    let mut o = moved(3, 0);
    member(&mut o, 3).is_learner = true;
    does(&o, Step::Evict { node: name(3), member: id(3) });
}

#[test]
fn a_seat_that_no_member_has_yet_is_corrected_before_its_learner_is_added() {
    let mut o = after_the_pivot(3);
    with_a_fourth_at(&mut o, "https://10.0.0.4:2380");
    o.seats[3].address = to("https://10.0.9.4:2380");
    does(&o, Step::Readdress { node: name(4), member: None });
    o.seats[3].address = Address::Right;
    does(&o, Step::AddLearner { node: name(4) });
}

#[test]
fn a_seat_is_never_told_to_run_as_the_member_of_another() {
    // The node has got the address of a member that is off.
    let mut o = moved(3, 60_000);
    o.seats[2].address = Address::Right;
    with_a_fourth_at(&mut o, "https://10.0.0.4:2380");
    o.seats[3].address = to(&url(3));
    // This holds only because there is no other step: etcd accepts no learner while one of three is
    // down.
    holds(&o, HoldReason::MemberDown, "https://10.0.0.3:2380 is already used by 0000000000000003");
    // The seat's outdated order has that address.
    let mut o = after_the_pivot(3);
    with_a_fourth_at(&mut o, &url(3));
    o.seats[3].url_of = Some(id(3));
    holds(&o, HoldReason::MemberDown, "which etcd lists for 0000000000000003 on another node");
    // It blocks no other seat.
    o.spec.size = 5;
    o.seats.push(seat(5));
    does(&o, Step::AddLearner { node: name(5) });
    // No seat is assigned to such a node.
    let mut o = after_the_pivot(3);
    o.spec.size = 4;
    o.nodes[3].obstacle = Some(crate::Obstacle::AddressInUse([10, 0, 0, 3].into()));
    does(&o, Step::AssignSeats { nodes: vec![name(5)] });
}

#[test]
fn an_address_that_another_has_is_held_and_holds_up_no_other() {
    let mut o = moved(3, 60_000);
    member(&mut o, 2).peer_urls.push(TO.into());
    holds(&o, HoldReason::MemberDown, "https://10.0.9.3:2380 is already used by 0000000000000002");
    // A waiting seat's outdated order has the address.
    let mut o = moved(3, 60_000);
    with_a_fourth_at(&mut o, TO);
    holds(
        &o,
        HoldReason::MemberDown,
        "https://10.0.9.3:2380 is already used by the member planned on cp4",
    );
    // It does not block the next member that has moved.
    let mut o = moved(5, 60_000);
    member(&mut o, 3).peer_urls.push("https://10.0.9.2:2380".into());
    member(&mut o, 2).health = EtcdHealth::Unknown;
    (o.seats[1].address, o.seats[1].down_since) =
        (to("https://10.0.9.2:2380"), Some(NOW - ms(60_000)));
    readdresses(&o);
    // A lost member is replaced meanwhile.
    let mut o = moved(5, 60_000);
    member(&mut o, 5).health = EtcdHealth::Unknown;
    o.seats[4].keeper = KeeperView::Refused { reason: "DataLost".into(), message: "gone".into() };
    does(&o, Step::RemoveMember { node: name(5), member: id(5), cause: RemovalCause::DataLost });
}
