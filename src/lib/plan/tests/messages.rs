//! Messages name members by the ID that etcdctl takes, and nodes by their name.

use super::*;

#[test]
fn a_member_is_named_by_the_sixteen_hex_digits_that_etcdctl_takes() {
    let mut o = seated(3);
    members(&mut o).push(ListedMember {
        id: MemberId(0x8e9e_05c5_2164_694d),
        is_slow: false,
        has_api_server: false,
        name: String::new(),
        peer_urls: vec!["https://10.9.9.9:2380".into(), "https://10.9.9.10:2380".into()],
        is_learner: true,
        health: EtcdHealth::Unknown,
    });
    let seen = "8e9e05c52164694d (https://10.9.9.9:2380,https://10.9.9.10:2380)";
    holds(&o, HoldReason::UnknownMember, seen);
    // etcd prints IDs without leading zeros, but accepts them with.
    assert_eq!(MemberId(0x66).to_string(), "0000000000000066");
}

#[test]
fn a_hold_names_the_node_to_check() {
    let mut o = joined(3, 1);
    list(&mut o, 2, learner(EtcdHealth::Unknown));
    o.seats[1].keeper =
        KeeperView::Refused { reason: "DataInUse".into(), message: "another etcd has it".into() };
    holds(
        &o,
        HoldReason::MemberRefused,
        "the keeper on cp2 refuses to start etcd: DataInUse: another etcd has it",
    );
}

#[test]
fn a_promotion_that_is_not_allowed_names_member_and_node() {
    let mut o = joined(3, 0);
    list(&mut o, 1, learner(follower()));
    members(&mut o)[0].health = EtcdHealth::Unknown;
    holds(&o, HoldReason::ToleranceTooLow, "promoting 0000000000000001 on cp1");
}

#[test]
fn an_unknown_member_is_suggested_for_removal_only_if_it_is_unused_and_a_quorum_remains() {
    const REMOVE: &str = "`etcdctl member remove 0000000000000066`";
    const KEEP: &str = "remove no member";
    for (is_learner, health, own_down, advice) in [
        (false, EtcdHealth::Unknown, 0, REMOVE),
        (true, follower(), 0, REMOVE),
        (false, follower(), 0, KEEP),
        (false, EtcdHealth::Unhealthy, 0, KEEP),
        // The controller may be the one that is cut off.
        (false, EtcdHealth::Unknown, 2, KEEP),
    ] {
        let mut o = after_the_pivot(3);
        (0..own_down).for_each(|n| member(&mut o, 3 - n).health = EtcdHealth::Unknown);
        foreign_member(&mut o);
        let foreign = member(&mut o, 0x66);
        (foreign.is_learner, foreign.health) = (is_learner, health);
        holds(&o, HoldReason::UnknownMember, advice);
    }
}
