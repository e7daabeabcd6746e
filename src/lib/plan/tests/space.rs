//! Defragmentation, and the recovery from a full database.

use super::*;
use crate::{Database, Defragment, Space};

const MIB: u64 = 1 << 20;
const QUOTA: u64 = 1_000 * MIB;
const HOUR: Duration = secs(3600);

/// Voters with databases of this size, of which so much is in use, MiB; the first leads.
fn sized(size: u32, database: u64, in_use: u64) -> Observed {
    let mut o = after_the_pivot(size);
    o.nodes.truncate(size as usize);
    // Long after anything that was done before.
    o.now = NOW + 100 * HOUR;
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

/// Carries out the planned steps until there is none. A compaction leaves `compacted` MiB in use.
fn run_to_end(o: &mut Observed, compacted: u64) -> Vec<Step> {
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
                let now = o.now;
                let leads = members(o).iter().any(|m| m.id == *member && crate::base::leads(m));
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
            other => panic!("{other:?} is unexpected: {steps:?}"),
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
    let move_leader = Step::MoveLeader { from: id(1), to: id(2) };
    assert_eq!(
        run_to_end(&mut o, 200),
        [defragments(2), defragments(3), move_leader, defragments(1)]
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

/// A change that must prevent a defragmentation.
type Disturbance = fn(&mut Observed);

#[test]
fn no_member_is_defragmented_while_anything_else_is_wrong_or_in_progress() {
    let disturbances: [(&str, Disturbance); 11] = [
        ("one is silent", |o| member(o, 3).health = EtcdHealth::Unknown),
        ("one is unhealthy", |o| member(o, 3).health = EtcdHealth::Unhealthy),
        ("one has not caught up", |o| {
            member(o, 3).health = lagging(crate::CAUGHT_UP_ENTRIES + 1, Some(0))
        }),
        ("one is a learner", |o| member(o, 3).is_learner = true),
        ("a node is cordoned", |o| o.seats[2].is_leaving = true),
        ("one is restarted", |o| o.seats[2].runs_with = RunsWith::UnderWay),
        ("one is to be restarted", |o| o.seats[2].runs_with = RunsWith::Outdated),
        ("a keeper is being upgraded", |o| o.seats[2].binary = KeeperBinary::Upgrading),
        ("it shrinks", |o| o.spec.size = 1),
        ("it is paused", |o| o.spec.paused = true),
        ("the data is corrupt", |o| o.alarmed = vec![id(3)]),
    ];
    for (what, disturb) in disturbances {
        let mut o = sized(3, 500, 200);
        disturb(&mut o);
        for defragment in [Defragment::Auto, Defragment::Always] {
            o.space.defragment = defragment;
            assert!(
                !matches!(plan(&o), Plan::Do(Step::Defragment { .. })),
                "{what}: {:?}",
                plan(&o)
            );
        }
    }
    // None is defragmented during a pivot either.
    let mut o = joined(3, 3);
    o.space = sized(3, 500, 200).space;
    assert!(!matches!(plan(&o), Plan::Do(Step::Defragment { .. })));
}

#[test]
fn it_interrupts_the_api_only_if_the_spec_says_so() {
    for size in [1, 2] {
        let mut o = sized(size, 500, 200);
        assert_eq!(plan(&o), Plan::Done, "{size}");
        o.space.defragment = Defragment::Always;
        let steps = run_to_end(&mut o, 200);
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
fn a_request_defragments_each_member_once() {
    for defragment in [Defragment::Auto, Defragment::Never] {
        let mut o = sized(3, 50, 50);
        o.space.defragment = defragment;
        o.space.requested_at = Some(o.now);
        // The second was defragmented before the request, and the third after it.
        o.space.defragmented = vec![(id(2), o.now - ms(1)), (id(3), o.now)];
        let move_leader = Step::MoveLeader { from: id(1), to: id(2) };
        let steps = run_to_end(&mut o, 50);
        assert_eq!(steps, [defragments(2), move_leader, defragments(1)], "{defragment:?}");
    }
    // A request from the future is not due yet.
    let mut o = sized(3, 50, 50);
    o.space.requested_at = Some(o.now + ms(1));
    assert_eq!(plan(&o), Plan::Done);
    // The API is interrupted only if the spec says so.
    let mut o = sized(1, 50, 50);
    o.space.requested_at = Some(o.now);
    assert_eq!(plan(&o), Plan::Done);
    o.space.defragment = Defragment::Always;
    assert_eq!(run_to_end(&mut o, 50), [defragments(1)]);
}

#[test]
fn no_member_is_defragmented_while_a_snapshot_is_read() {
    let mut o = sized(3, 500, 200);
    (o.space.defragment, o.space.requested_at, o.space.is_read) =
        (Defragment::Always, Some(o.now), true);
    assert_eq!(plan(&o), Plan::Done);
}

#[test]
fn a_database_that_does_not_shrink_is_left_alone_for_hours() {
    let mut o = sized(3, 500, 200);
    o.space.defragmented = (1..=3).map(|n| (id(n), o.now)).collect();
    assert_eq!(plan(&o), Plan::Done);
    o.now = o.now + 6 * HOUR - ms(1);
    assert_eq!(plan(&o), Plan::Done);
    o.now = o.now + ms(1);
    does(&o, defragments(2));
}

#[test]
fn at_the_quota_it_compacts_defragments_each_member_and_disarms_the_alarm() {
    for size in [1, 2, 3, 5] {
        let mut o = alarmed(size, &[1], 1_000, 1_000);
        let steps = run_to_end(&mut o, 300);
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
fn every_alarm_is_disarmed_including_that_of_a_removed_member() {
    let mut o = alarmed(3, &[2, 3, 9], 1_000, 1_000);
    does(&o, Step::DisarmNoSpace { member: id(9) });
    assert_eq!(
        run_to_end(&mut o, 300).iter().filter(|s| matches!(s, Step::DisarmNoSpace { .. })).count(),
        3
    );
}

#[test]
fn the_alarm_stays_while_any_database_is_full() {
    let mut o = alarmed(3, &[1], 300, 300);
    o.space.is_compacted = true;
    database(&mut o, id(3)).size = 951 * MIB;
    does(&o, defragments(3));
    // With a lower quota than the others have.
    (database(&mut o, id(3)).size, database(&mut o, id(3)).quota) = (300 * MIB, 310 * MIB);
    holds(&o, HoldReason::DatabaseFull, "of the 310.0 MiB");
    holds(&o, HoldReason::DatabaseFull, "on cp3 ");
    database(&mut o, id(3)).quota = 316 * MIB;
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn a_database_full_of_current_data_holds_without_a_defragmentation() {
    let mut o = alarmed(3, &[1], 1_000, 1_000);
    assert_eq!(run_to_end(&mut o, 960), [Step::Compact]);
    holds(&o, HoldReason::DatabaseFull, "delete data that is not needed");
    // Something was deleted, which shows once it is compacted away.
    o.space.is_compacted = false;
    assert_eq!(run_to_end(&mut o, 940).last(), Some(&Step::DisarmNoSpace { member: id(1) }));
}

#[test]
fn one_that_fills_again_at_once_or_does_not_shrink_is_held_for_a_while() {
    let mut o = alarmed(3, &[1], 1_000, 1_000);
    run_to_end(&mut o, 300);
    // The first one that was done leads.
    (o.space.full, database(&mut o, id(3)).size) = (vec![id(3)], 1_000 * MIB);
    holds(&o, HoldReason::DatabaseFull, "less than a minute ago");
    o.now = o.now + ms(60_000);
    does(&o, defragments(3));
}

#[test]
fn an_alarm_that_returns_at_once_is_not_disarmed_again() {
    let mut o = alarmed(3, &[1], 300, 300);
    (o.space.is_compacted, o.space.disarmed) = (true, vec![(id(1), o.now - ms(1_000))]);
    holds(&o, HoldReason::DatabaseFull, "raised its alarm again");
    // A defragmentation from before the disarming does not count.
    o.space.defragmented = vec![(id(1), o.now - ms(1_001))];
    holds(&o, HoldReason::DatabaseFull, "raised its alarm again");
    o.space.defragmented = vec![(id(1), o.now - ms(1_000))];
    does(&o, Step::DisarmNoSpace { member: id(1) });
    (o.space.defragmented, o.space.disarmed) = (Vec::new(), vec![(id(1), o.now - ms(600_000))]);
    does(&o, Step::DisarmNoSpace { member: id(1) });
    // It is disarmed after a later defragmentation, and another member's disarming does not count.
    o.space.defragmented = vec![(id(1), o.now - ms(500))];
    does(&o, Step::DisarmNoSpace { member: id(1) });
    (o.space.defragmented, o.space.disarmed) = (Vec::new(), vec![(id(2), o.now)]);
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn a_silent_member_is_awaited_for_as_long_as_a_defragmentation_may_take() {
    let mut o = alarmed(3, &[1], 1_000, 300);
    o.space.is_compacted = true;
    member(&mut o, 3).health = EtcdHealth::Unknown;
    o.seats[2].down_since = Some(o.now - ms(599_999));
    waits(&o, WaitFor::VotersHealthy);
    requeues_after(&o, 1_000);
    o.seats[2].down_since = None;
    waits(&o, WaitFor::VotersHealthy);
    o.seats[2].down_since = Some(o.now - ms(600_000));
    does(&o, defragments(2));
    // The alarm is disarmed despite the dead member, which can only be replaced once writes
    // succeed.
    o.space.databases.iter_mut().for_each(|db| db.size = db.in_use);
    does(&o, Step::DisarmNoSpace { member: id(1) });
}

#[test]
fn a_member_that_may_be_receiving_a_snapshot_is_not_defragmented() {
    let mut o = alarmed(3, &[1], 300, 300);
    o.space.is_compacted = true;
    database(&mut o, id(3)).size = 1_000 * MIB;
    does(&o, defragments(3));
    member(&mut o, 3).health = EtcdHealth::Healthy { is_leader: false, lag: (5_000, None) };
    waits(&o, WaitFor::VotersHealthy);
}

#[test]
fn only_a_recent_defragmentation_explains_silence() {
    let space = Space { defragmented: vec![(id(2), NOW)], ..Space::default() };
    assert!(space.may_be_defragmenting(id(2), NOW + ms(599_999)));
    assert!(
        !space.may_be_defragmenting(id(2), NOW + ms(600_000))
            && !space.may_be_defragmenting(id(1), NOW)
    );
}

#[test]
fn a_full_learner_and_a_pivot_are_left_to_an_administrator() {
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
