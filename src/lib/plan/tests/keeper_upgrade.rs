//! The in-place upgrade of the keepers.

use super::*;

/// After the pivot: all seats vote and run.
fn settled(size: u32) -> Observed {
    let mut o = removed(size);
    if let Boot::Member { tombstone, .. } = &mut o.boot {
        *tombstone = Tombstone::Set;
    }
    for seat in &mut o.seats {
        (seat.keeper, seat.binary) = (KeeperView::Running, KeeperBinary::Current);
    }
    assert_eq!(plan(&o), Plan::Done);
    o
}

/// The operator was upgraded.
fn upgraded(size: u32) -> Observed {
    let mut o = settled(size);
    o.seats.iter_mut().for_each(|s| s.binary = KeeperBinary::Outdated);
    o
}

#[test]
fn keepers_are_upgraded_one_after_the_other() {
    for size in [1, 3, 5] {
        let mut o = upgraded(size);
        for n in 1..=size as usize {
            does(&o, Step::UpgradeKeeper { node: name(n) });
            for binary in [KeeperBinary::Ordered, KeeperBinary::Upgrading] {
                o.seats[n - 1].binary = binary;
                waits(&o, WaitFor::KeeperHandOver);
            }
            o.seats[n - 1].binary = KeeperBinary::Current;
        }
        assert_eq!(plan(&o), Plan::Done);
    }
}

#[test]
fn a_refused_upgrade_holds_and_no_other_follows() {
    let mut o = upgraded(3);
    o.seats[1].binary =
        KeeperBinary::Refused { message: "its self-check ended with exit code 1".into() };
    holds(&o, HoldReason::KeeperHandOverFailed, "cp2: its self-check ended with exit code 1");
    assert_blocks_nothing_else(o);
}

#[test]
fn a_skipped_release_holds_only_the_upgrade_of_that_keeper() {
    let mut o = upgraded(3);
    let too_old = KeeperBinary::TooOld(etcd_operator_types::MinorVersion(0, 5));
    (o.seats[0].binary, o.seats[1].binary) = (too_old, KeeperBinary::Current);
    does(&o, Step::UpgradeKeeper { node: name(3) });
    o.seats[2].binary = KeeperBinary::Current;
    holds(&o, HoldReason::ReleaseSkipped, "the keeper on cp1 has release 0.5");
    assert_blocks_nothing_else(o);
}

fn assert_blocks_nothing_else(mut o: Observed) {
    o.spec.size = 5;
    does(&o, Step::AssignSeats { nodes: vec![name(4), name(5)] });
    o.spec.size = 3;
    o.space.requested_at = Some(o.now);
    does(&o, Step::Defragment { member: id(2) });
    o.seats[2].runs_with = RunsWith::Outdated;
    does(&o, Step::RollOut { node: name(3), restart: Restart::WhileQuorum });
    member(&mut o, 1).health = EtcdHealth::Unknown;
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn no_keeper_is_upgraded_while_anything_else_is_wrong_or_in_progress() {
    let disturbed: [fn(&mut Observed); 9] = [
        |o| o.spec.paused = true,
        |o| o.spec.size = 4,
        |o| member(o, 2).health = EtcdHealth::Unknown,
        |o| member(o, 2).health = EtcdHealth::Unhealthy,
        |o| member(o, 3).is_learner = true,
        |o| {
            o.seats[2].keeper =
                KeeperView::NotPrepared { why: "its agent reports a problem".into() }
        },
        |o| o.seats[2].keeper = KeeperView::Stopped,
        |o| o.nodes[0].cordoned = true,
        |o| o.nodes[2].readiness = Readiness::NotReady,
    ];
    for (case, disturb) in disturbed.iter().enumerate() {
        let mut o = upgraded(3);
        disturb(&mut o);
        let is_other = !matches!(plan(&o), Plan::Do(Step::UpgradeKeeper { .. }));
        assert!(is_other, "case {case}: {:?}", plan(&o));
    }
    // A node without a seat does not matter.
    let mut o = upgraded(3);
    o.nodes[4].cordoned = true;
    does(&o, Step::UpgradeKeeper { node: name(1) });
}

#[test]
fn a_pending_upgrade_is_cancelled_if_anything_becomes_unhealthy() {
    let disturbed: [fn(&mut Observed); 5] = [
        |o| member(o, 2).health = EtcdHealth::Unknown,
        |o| member(o, 2).health = EtcdHealth::Unhealthy,
        |o| member(o, 3).is_learner = true,
        |o| o.nodes[2].cordoned = true,
        |o| o.nodes[1].readiness = Readiness::NotReady,
    ];
    for (case, disturb) in disturbed.iter().enumerate() {
        let mut o = upgraded(3);
        o.seats[0].binary = KeeperBinary::Ordered;
        disturb(&mut o);
        assert_eq!(plan(&o), Plan::Do(Step::CancelKeeperUpgrade { node: name(1) }), "case {case}");
        // One that has started is not cancelled, because it finishes quickly.
        o.seats[0].binary = KeeperBinary::Upgrading;
        assert_ne!(plan(&o), Plan::Do(Step::CancelKeeperUpgrade { node: name(1) }), "case {case}");
    }
    // Its own member may be down because of the upgrade, whose outcome is not known yet.
    let mut o = upgraded(3);
    o.seats[0].binary = KeeperBinary::Ordered;
    member(&mut o, 1).health = EtcdHealth::Unknown;
    assert_ne!(plan(&o), Plan::Do(Step::CancelKeeperUpgrade { node: name(1) }));
    // A problem of its own agent does not cancel it, because it would be requested again at once.
    let mut o = upgraded(3);
    o.seats[0].binary = KeeperBinary::Ordered;
    o.seats[0].keeper =
        KeeperView::NotPrepared { why: "its agent has no room for the binary".into() };
    assert_ne!(plan(&o), Plan::Do(Step::CancelKeeperUpgrade { node: name(1) }));
}

#[test]
fn never_during_a_pivot() {
    for mut o in [
        before_the_first_change(3, 3),
        seated(3),
        joined(3, 2),
        ready(3),
        led_by_new_member(3),
        removed(3),
        ready(1),
    ] {
        for seat in &mut o.seats {
            (seat.keeper, seat.binary) = (KeeperView::Running, KeeperBinary::Outdated);
        }
        let is_other = !matches!(plan(&o), Plan::Do(Step::UpgradeKeeper { .. }));
        assert!(is_other, "{:?}", plan(&o));
    }
}

#[test]
fn a_keeper_of_which_nothing_is_known_is_left_alone() {
    let mut o = settled(3);
    o.seats[0].binary = KeeperBinary::Unknown;
    assert_eq!(plan(&o), Plan::Done);
    // The other keepers report their binaries, and are upgraded.
    o.seats[1].binary = KeeperBinary::Outdated;
    does(&o, Step::UpgradeKeeper { node: name(2) });
}
