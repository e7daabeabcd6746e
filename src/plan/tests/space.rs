//! Databases: defragmented while all is well, and given room when one has reached its quota.

use super::*;
use crate::{Database, Defragment, Space};

const MIB: u64 = 1 << 20;
const QUOTA: u64 = 1_000 * MIB;
const HOUR: u64 = 3_600_000;

/// Voters with databases of this size, of which so much is in use, MiB; the first leads.
fn sized(size: u32, database: u64, in_use: u64) -> Observed {
    let mut o = after_the_pivot(size);
    o.nodes.truncate(size as usize);
    // Long after anything that was done before.
    o.now_ms = NOW + 100 * HOUR;
    o.space.databases = (1..=size as usize)
        .map(|n| Database {
            member: id(n),
            size: database * MIB,
            in_use: in_use * MIB,
            quota: QUOTA,
        })
        .collect();
    o
}

/// As [`sized`], and etcd's alarm names these.
fn alarmed(size: u32, full: &[usize], database: u64, in_use: u64) -> Observed {
    let mut o = sized(size, database, in_use);
    o.space.full = full.iter().map(|n| id(*n)).collect();
    o
}

fn database(o: &mut Observed, member: MemberId) -> &mut Database {
    o.space.databases.iter_mut().find(|db| db.member == member).expect("it has one")
}

fn defragments(n: usize) -> Step {
    Step::Defragment { member: id(n) }
}

/// Carries out what is planned until that is no step; compacting leaves so much in use, MiB.
fn carried_out(o: &mut Observed, compacted: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Plan::Do(step) = plan(o) {
        match &step {
            Step::Compact => {
                o.space.is_compacted = true;
                o.space
                    .databases
                    .iter_mut()
                    .for_each(|db| db.in_use = db.in_use.min(compacted * MIB));
            }
            Step::Defragment { member } => {
                let now = o.now_ms;
                let leads = members(o).iter().any(|m| m.id == *member && crate::grow::leads(m));
                assert!(!leads || members(o).len() == 1, "{member} leads: {steps:?}");
                let db = database(o, *member);
                db.size = db.in_use;
                o.space.defragmented.retain(|(id, _)| id != member);
                o.space.defragmented.push((*member, now));
            }
            Step::MoveLeader { from, to } => {
                for m in members(o).iter_mut().filter(|m| m.id == *from || m.id == *to) {
                    m.health = if m.id == *to { leader() } else { follower() };
                }
            }
            Step::DisarmNoSpace { member } => o.space.full.retain(|id| id != member),
            other => panic!("{other:?} is no business of a database: {steps:?}"),
        }
        steps.push(step);
        assert!(steps.len() < 50, "no end: {steps:?}");
    }
    steps
}

#[test]
fn a_large_database_is_left_alone_until_it_nears_its_quota() {
    let mut o = sized(3, 1_001, 501);
    o.space.databases.iter_mut().for_each(|db| db.quota = 2_002 * MIB);
    assert_eq!(plan(&o), Plan::Done);
    o.space.defragment = Defragment::Always;
    does(&o, defragments(2));
    o.space.defragment = Defragment::Auto;
    o.space.databases.iter_mut().for_each(|db| db.quota = 2_001 * MIB);
    does(&o, defragments(2));
    o.space.databases.iter_mut().for_each(|db| (db.in_use, db.quota) = (500 * MIB, 9_000 * MIB));
    does(&o, defragments(2));
}

#[test]
fn fragmented_databases_are_defragmented_one_after_the_other_and_the_leader_hands_over_first() {
    let mut o = sized(3, 500, 200);
    let hand_over = Step::MoveLeader { from: id(1), to: id(2) };
    assert_eq!(
        carried_out(&mut o, 200),
        [defragments(2), defragments(3), hand_over, defragments(1)]
    );
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_database_with_few_unused_pages_is_left_alone() {
    for (size, in_use) in [(900, 500), (180, 90), (0, 0), (100, 200)] {
        assert_eq!(plan(&sized(3, size, in_use)), Plan::Done, "{in_use} of {size} MiB");
    }
    does(&sized(3, 1_000, 550), defragments(2));
    does(&sized(3, 200, 100), defragments(2));
}

/// What makes it another moment.
type Spoil = fn(&mut Observed);

#[test]
fn nobody_is_defragmented_beside_anything_else() {
    let spoilt: [(&str, Spoil); 11] = [
        ("one is silent, as who is being defragmented", |o| {
            member(o, 3).health = EtcdHealth::Unknown
        }),
        ("one is ill", |o| member(o, 3).health = EtcdHealth::Unhealthy),
        ("one has not caught up", |o| {
            member(o, 3).health = lagging(crate::CAUGHT_UP_ENTRIES + 1, Some(0))
        }),
        ("one learns", |o| member(o, 3).is_learner = true),
        ("a node is cordoned", |o| o.seats[2].is_leaving = true),
        ("one is restarted", |o| o.seats[2].runs_with = RunsWith::UnderWay),
        ("one is to be restarted", |o| o.seats[2].runs_with = RunsWith::Outdated),
        ("a keeper hands over", |o| o.seats[2].binary = KeeperBinary::HandingOver),
        ("it shrinks", |o| o.spec.size = 1),
        ("it is paused", |o| o.spec.paused = true),
        ("the stores differ", |o| o.accused = vec![id(3)]),
    ];
    for (what, spoil) in spoilt {
        let mut o = sized(3, 500, 200);
        spoil(&mut o);
        for defragment in [Defragment::Auto, Defragment::Always] {
            o.space.defragment = defragment;
            assert!(
                !matches!(plan(&o), Plan::Do(Step::Defragment { .. })),
                "{what}: {:?}",
                plan(&o)
            );
        }
    }
    // Nor before boot is out.
    let mut o = joined(3, 3);
    o.space = sized(3, 500, 200).space;
    assert!(!matches!(plan(&o), Plan::Do(Step::Defragment { .. })));
}

#[test]
fn where_the_api_would_stand_still_it_is_done_only_if_the_spec_says_so() {
    for size in [1, 2] {
        let mut o = sized(size, 500, 200);
        assert_eq!(plan(&o), Plan::Done, "{size}");
        o.space.defragment = Defragment::Always;
        let steps = carried_out(&mut o, 200);
        assert_eq!(
            steps.iter().filter(|s| matches!(s, Step::Defragment { .. })).count(),
            size as usize,
            "{steps:?}"
        );
    }
    let mut o = sized(3, 500, 200);
    o.api_servers = vec![ApiServer { node: name(2), lists: vec![id(2)], is_relayed: false }];
    does(&o, defragments(3));
    o.space.defragment = Defragment::Always;
    does(&o, defragments(2));
    o.space.defragment = Defragment::Never;
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_human_has_each_member_defragmented_once() {
    for defragment in [Defragment::Auto, Defragment::Never] {
        let mut o = sized(3, 50, 50);
        o.space.defragment = defragment;
        o.space.asked_ms = Some(o.now_ms);
        // Before that, as the third was.
        o.space.defragmented = vec![(id(2), o.now_ms - 1), (id(3), o.now_ms)];
        let hand_over = Step::MoveLeader { from: id(1), to: id(2) };
        let steps = carried_out(&mut o, 50);
        assert_eq!(steps, [defragments(2), hand_over, defragments(1)], "{defragment:?}");
    }
    // By a clock that is ahead: not yet.
    let mut o = sized(3, 50, 50);
    o.space.asked_ms = Some(o.now_ms + 1);
    assert_eq!(plan(&o), Plan::Done);
    // Where the API would stand still, only if the spec says so.
    let mut o = sized(1, 50, 50);
    o.space.asked_ms = Some(o.now_ms);
    assert_eq!(plan(&o), Plan::Done);
    o.space.defragment = Defragment::Always;
    assert_eq!(carried_out(&mut o, 50), [defragments(1)]);
}

#[test]
fn nobody_is_defragmented_while_a_snapshot_is_read() {
    let mut o = sized(3, 500, 200);
    (o.space.defragment, o.space.asked_ms, o.space.is_read) =
        (Defragment::Always, Some(o.now_ms), true);
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_database_that_does_not_shrink_is_left_alone_for_hours() {
    let mut o = sized(3, 500, 200);
    o.space.defragmented = (1..=3).map(|n| (id(n), o.now_ms)).collect();
    assert_eq!(plan(&o), Plan::Done);
    o.now_ms += 6 * HOUR - 1;
    assert_eq!(plan(&o), Plan::Done);
    o.now_ms += 1;
    does(&o, defragments(2));
}

#[test]
fn at_the_quota_old_revisions_go_then_each_database_is_defragmented_and_then_the_alarm_is_taken_back()
 {
    for size in [1, 2, 3, 5] {
        let mut o = alarmed(size, &[1], 1_000, 1_000);
        let steps = carried_out(&mut o, 300);
        assert_eq!(steps.first(), Some(&Step::Compact));
        assert_eq!(
            steps.iter().filter(|s| matches!(s, Step::Defragment { .. })).count(),
            size as usize,
            "{steps:?}"
        );
        assert_eq!(steps.last(), Some(&Step::DisarmNoSpace { member: id(1) }));
        assert_eq!(plan(&o), Plan::Done);
    }
}

#[test]
fn every_alarm_is_taken_back_also_that_of_a_member_that_is_gone() {
    let mut o = alarmed(3, &[2, 3, 9], 1_000, 1_000);
    does(&o, Step::DisarmNoSpace { member: id(9) });
    assert_eq!(
        carried_out(&mut o, 300).iter().filter(|s| matches!(s, Step::DisarmNoSpace { .. })).count(),
        3
    );
}

#[test]
fn the_alarm_stays_while_one_database_has_no_room_also_one_that_it_does_not_name() {
    let mut o = alarmed(3, &[1], 300, 300);
    o.space.is_compacted = true;
    database(&mut o, id(3)).size = 951 * MIB;
    does(&o, defragments(3));
    // With a lower quota than the others have.
    (database(&mut o, id(3)).size, database(&mut o, id(3)).quota) = (300 * MIB, 310 * MIB);
    holds(&o, HoldReason::DatabaseFull, "of the 310 MiB");
    holds(&o, HoldReason::DatabaseFull, "on cp3 ");
    database(&mut o, id(3)).quota = 316 * MIB;
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn what_is_full_of_current_data_is_held_and_nobody_defragmented_in_vain() {
    let mut o = alarmed(3, &[1], 1_000, 1_000);
    assert_eq!(carried_out(&mut o, 960), [Step::Compact]);
    holds(&o, HoldReason::DatabaseFull, "delete data that is not needed");
    // Something was deleted, which shows once it is compacted away.
    o.space.is_compacted = false;
    assert_eq!(carried_out(&mut o, 940).last(), Some(&Step::DisarmNoSpace { member: id(1) }));
}

#[test]
fn one_that_fills_again_at_once_or_does_not_shrink_is_held_for_a_while() {
    let mut o = alarmed(3, &[1], 1_000, 1_000);
    carried_out(&mut o, 300);
    // The first one that was done leads.
    (o.space.full, database(&mut o, id(3)).size) = (vec![id(3)], 1_000 * MIB);
    holds(&o, HoldReason::DatabaseFull, "less than a minute ago");
    o.now_ms += 60_000;
    does(&o, defragments(3));
}

#[test]
fn an_alarm_that_is_raised_again_at_once_is_not_taken_back_for_ever() {
    let mut o = alarmed(3, &[1], 300, 300);
    (o.space.is_compacted, o.space.disarmed) = (true, vec![(id(1), o.now_ms - 1_000)]);
    holds(&o, HoldReason::DatabaseFull, "raised its alarm again");
    // What was done before it was taken back explains nothing.
    o.space.defragmented = vec![(id(1), o.now_ms - 1_001)];
    holds(&o, HoldReason::DatabaseFull, "raised its alarm again");
    o.space.defragmented = vec![(id(1), o.now_ms - 1_000)];
    does(&o, Step::DisarmNoSpace { member: id(1) });
    (o.space.defragmented, o.space.disarmed) = (Vec::new(), vec![(id(1), o.now_ms - 600_000)]);
    does(&o, Step::DisarmNoSpace { member: id(1) });
    // Not so after a defragmentation, nor of another member's.
    o.space.defragmented = vec![(id(1), o.now_ms - 500)];
    does(&o, Step::DisarmNoSpace { member: id(1) });
    (o.space.defragmented, o.space.disarmed) = (Vec::new(), vec![(id(2), o.now_ms)]);
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn whoever_is_silent_may_be_at_it_until_that_would_have_ended() {
    let mut o = alarmed(3, &[1], 1_000, 300);
    o.space.is_compacted = true;
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].down_since_ms = Some(o.now_ms - 599_999);
    waits(&o, WaitFor::VotersHealthy);
    looks_again(&o, 1_000);
    o.seats[2].down_since_ms = None;
    waits(&o, WaitFor::VotersHealthy);
    o.seats[2].down_since_ms = Some(o.now_ms - 600_000);
    does(&o, defragments(2));
    // Of all that has room the alarm is taken back: what is dead can only be replaced once writes pass.
    o.space.databases.iter_mut().for_each(|db| db.size = db.in_use);
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn only_who_was_just_defragmented_may_be_silent_for_it() {
    let space = Space { defragmented: vec![(id(2), NOW)], ..Space::default() };
    assert!(space.may_be_defragmenting(id(2), NOW + 599_999));
    assert!(
        !space.may_be_defragmenting(id(2), NOW + 600_000)
            && !space.may_be_defragmenting(id(1), NOW)
    );
}

#[test]
fn a_learner_that_is_full_and_a_pivot_are_a_humans() {
    let mut o = alarmed(3, &[3], 1_000, 300);
    o.space.is_compacted = true;
    member(&mut o, 3).is_learner = true;
    holds(&o, HoldReason::DatabaseFull, "member remove");
    let mut o = joined(3, 3);
    o.space = alarmed(3, &[1], 1_000, 300).space;
    holds(&o, HoldReason::DatabaseFull, "during a pivot");
    o.spec.paused = true;
    waits(&o, WaitFor::Unpause);
}

#[test]
fn only_what_is_done_while_writes_pass_is_announced() {
    assert!(defragments(1).is_disruptive());
    assert_eq!((defragments(1).kind(), Step::Compact.kind()), ("Defragment", "Compact"));
    for step in [Step::Compact, Step::DisarmNoSpace { member: id(1) }] {
        assert!(!step.is_disruptive(), "{step:?}");
    }
}
