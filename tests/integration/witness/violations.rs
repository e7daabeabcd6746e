//! For each invariant, a history that violates it must be reported under that name.
//!
//! Each case changes one thing in a hand-written history of a clean pivot to three members.

use std::collections::BTreeMap;

use etcd_operator_witness::check::judge;
use etcd_operator_witness::history::{Event, History, Object, Outcome, ReadBack, Relist};
use etcd_operator_witness::{Invariant, Verdict};

use super::histories::{
    BOOT, END, REMOVAL, SECOND, learner, phases, pivot, recorded, voter, voters, with_learner,
};

/// Asserts that the history violates this invariant and no other.
#[track_caller]
fn assert_violates(history: &History, invariant: Invariant) -> Verdict {
    let verdict = judge(history, &[]);
    assert!(!verdict.clean, "{invariant:?} must be flagged, and nothing was:\n{verdict}");
    assert!(
        verdict.violations.iter().all(|violation| violation.invariant == invariant),
        "only {invariant:?} is violated here:\n{verdict}"
    );
    let reloaded: History = serde_json::from_str(&serde_json::to_string(history).unwrap()).unwrap();
    assert_eq!(
        judge(&reloaded, &[]).violations,
        verdict.violations,
        "a reloaded history has the same violations"
    );
    let allowed = judge(history, &[invariant]);
    assert!(
        allowed.clean && allowed.broke(invariant),
        "an allowed violation is reported and does not fail the run"
    );
    verdict
}

fn acked_at(history: &History, seconds: u64) -> usize {
    history.writes.iter().position(|write| write.due >= seconds * SECOND).unwrap()
}

#[test]
fn a_clean_pivot_has_no_violations_and_correct_statistics() {
    let mut history = pivot();
    history.size = Some(3);
    let verdict = judge(&history, &[]);
    assert!(verdict.clean, "{verdict}");
    let writes = &verdict.writes;
    assert_eq!((writes.due, writes.sent, writes.acked, writes.failed), (1000, 1000, 1000, 0));
    assert_eq!((writes.p50_ms, writes.p99_ms, writes.longest_gap_ms), (6.0, 6.0, 20.0));
    assert_eq!(verdict.watches.longest_silence_ms, 2.0);
    let changes: Vec<&str> =
        verdict.etcd.membership.iter().map(|phase| phase.change.as_str()).collect();
    assert_eq!(
        changes,
        [
            "",
            "+learner 1",
            "promoted cp1-1",
            "+learner 2",
            "promoted cp2-1",
            "+learner 3",
            "promoted cp3-1",
            "-boot"
        ]
    );
    assert_eq!(
        verdict.etcd.leaders.iter().map(|leader| leader.member.as_str()).collect::<Vec<_>>(),
        ["boot", "cp1-1"]
    );
    assert_eq!(verdict.etcd.lowest_tolerance, Some(0));
}

#[test]
fn a_pivot_to_one_member_is_clean() {
    let mut history = recorded(vec![
        (0, voters(&[BOOT])),
        (5 * SECOND, with_learner(&[BOOT], 1)),
        (REMOVAL - SECOND / 2, voters(&[BOOT, 1])),
        (REMOVAL, voters(&[1])),
    ]);
    history.size = Some(1);
    let verdict = judge(&history, &[]);
    assert!(verdict.clean, "{verdict}");
}

#[test]
fn several_learners_are_allowed_while_boot_etcd_is_the_only_voter() {
    let learners =
        |ids: &[u64]| ids.iter().map(|id| learner(*id)).chain([voter(BOOT)]).collect::<Vec<_>>();
    let mut promoted = voters(&[BOOT, 1]);
    promoted.extend([learner(2), learner(3)]);
    let mut two = voters(&[BOOT, 1, 2]);
    two.push(learner(3));
    let history = recorded(vec![
        (0, voters(&[BOOT])),
        (2 * SECOND, learners(&[1, 2])),
        (3 * SECOND, learners(&[1, 2, 3])),
        (5 * SECOND, promoted),
        (6 * SECOND, two),
        (7 * SECOND, voters(&[BOOT, 1, 2, 3])),
        (REMOVAL, voters(&[1, 2, 3])),
    ]);
    let verdict = judge(&history, &[]);
    assert!(verdict.clean, "{verdict}");
}

#[test]
fn i1_an_object_reverted_to_an_older_version() {
    let mut history = pivot();
    history.read_back.insert(0, ReadBack::Found { value: Some(900), rv: 1001 });
    assert_violates(&history, Invariant::I1);
}

#[test]
fn i1_a_missing_object() {
    let mut history = pivot();
    history.read_back.insert(1, ReadBack::Missing);
    assert_violates(&history, Invariant::I1);
}

#[test]
fn i1_an_old_value_overwrites_the_acknowledged_one() {
    let mut history = pivot();
    history.read_back.insert(0, ReadBack::Found { value: Some(10), rv: 5000 });
    assert_violates(&history, Invariant::I1);
}

#[test]
fn i1_an_unreadable_object() {
    let mut history = pivot();
    history.read_back.insert(0, ReadBack::Unread { error: "connect: refused".into() });
    assert_violates(&history, Invariant::I1);
    history.read_back.remove(&0);
    assert_violates(&history, Invariant::I1);
}

#[test]
fn i3_an_etcd_whose_revision_decreases() {
    let mut history = pivot();
    let sample = history.statuses.iter_mut().rfind(|sample| sample.endpoint == 1).unwrap();
    sample.answer.as_mut().unwrap().revision -= 500;
    assert_violates(&history, Invariant::I3);
}

#[test]
fn i3_a_watch_whose_resource_version_decreases() {
    let mut history = pivot();
    let last = *history.watches[0].events.last().unwrap();
    history.watches[0].events.push(Event { at: last.at + 1, object: None, rv: 150 });
    assert_violates(&history, Invariant::I3);
}

#[test]
fn i3_a_list_after_a_410_that_is_older_than_what_was_seen() {
    let mut history = pivot();
    history.watches[0].relists.push(Relist { at: END, rv: 150, objects: BTreeMap::new() });
    assert_violates(&history, Invariant::I3);
}

#[test]
fn i3_a_write_acknowledged_with_an_older_version_than_the_one_before() {
    let mut history = pivot();
    let write = acked_at(&history, 10);
    let at = history.writes[write].due + 6_000;
    history.writes[write].outcome = Outcome::Acked { at, rv: 102 };
    let verdict = judge(&history, &[]);
    assert!(verdict.broke(Invariant::I3), "{verdict}");
}

#[test]
fn i4_a_second_cluster() {
    let mut history = pivot();
    let mut sample = history.statuses.last().unwrap().clone();
    sample.answer.as_mut().unwrap().cluster = 0xbad;
    history.statuses.push(sample);
    assert_violates(&history, Invariant::I4);
}

#[test]
fn i5_two_learners_with_several_voters() {
    let mut phases = phases();
    let mut both = with_learner(&[BOOT, 1], 2);
    both.push(learner(3));
    phases[4] = (8 * SECOND, both);
    phases[5] = (12 * SECOND, with_learner(&[BOOT, 1, 2], 3));
    assert_violates(&recorded(phases), Invariant::I5);
}

#[test]
fn i5_a_voter_that_never_was_a_learner() {
    let mut phases = phases();
    phases.remove(5);
    assert_violates(&recorded(phases), Invariant::I5);
}

#[test]
fn i5_two_voters_removed_at_once() {
    let mut phases = phases();
    phases.push((REMOVAL + 2 * SECOND, voters(&[1])));
    assert_violates(&recorded(phases), Invariant::I5);
}

#[test]
fn tolerance_one_of_two_voters_is_unresponsive() {
    let mut history = pivot();
    // The new member stops responding while it and boot etcd are the only voters.
    for sample in history
        .statuses
        .iter_mut()
        .filter(|sample| sample.endpoint == 1 && (4 * SECOND..6 * SECOND).contains(&sample.at))
    {
        sample.answer = None;
    }
    let verdict = assert_violates(&history, Invariant::Tolerance);
    assert_eq!(verdict.etcd.lowest_tolerance, Some(-1));
}

#[test]
fn tolerance_voters_respond_but_have_no_leader() {
    let mut history = pivot();
    for sample in
        history.statuses.iter_mut().filter(|sample| (17 * SECOND..19 * SECOND).contains(&sample.at))
    {
        if let Some(answer) = &mut sample.answer {
            answer.leader = 0;
        }
    }
    assert_violates(&history, Invariant::Tolerance);
}

#[test]
fn tolerance_is_not_checked_while_the_witness_itself_stalled() {
    let mut history = pivot();
    history.statuses.retain(|sample| !(8 * SECOND..11 * SECOND).contains(&sample.at));
    let verdict = judge(&history, &[]);
    assert!(verdict.clean, "{verdict}");
}

#[test]
fn i7_a_removed_member_that_is_listed_again() {
    let mut phases = phases();
    phases.push((17 * SECOND, voters(&[1, 2])));
    phases.push((18 * SECOND, with_learner(&[1, 2], 3)));
    assert_violates(&recorded(phases), Invariant::I7);
}

#[test]
fn i8_boot_etcd_rejoins() {
    let mut phases = phases();
    phases.push((18 * SECOND, with_learner(&[1, 2, 3], BOOT)));
    assert_violates(&recorded(phases), Invariant::I8);
}

#[test]
fn i8_boot_etcd_is_removed_while_another_member_is_a_learner() {
    let mut phases = phases();
    phases.remove(6);
    phases[6] = (REMOVAL, with_learner(&[1, 2], 3));
    assert_violates(&recorded(phases), Invariant::I8);
}

#[test]
fn i8_boot_etcd_is_removed_before_all_members_have_joined() {
    let mut phases = phases();
    phases.drain(5..7);
    phases[5] = (REMOVAL, voters(&[1, 2]));
    let mut history = recorded(phases);
    history.size = Some(3);
    assert_violates(&history, Invariant::I8);
}

#[test]
fn i8_boot_etcd_is_removed_while_a_remaining_voter_is_unresponsive() {
    let mut history = pivot();
    for sample in history.statuses.iter_mut().filter(|sample| {
        sample.endpoint == 3 && sample.at > REMOVAL - 2 * SECOND && sample.at < REMOVAL + SECOND
    }) {
        sample.answer = None;
    }
    assert_violates(&history, Invariant::I8);
}

#[test]
fn a_watch_that_never_delivers_an_acknowledged_write() {
    let mut history = pivot();
    let lost = history.watches[1].events.len() / 2;
    history.watches[1].events.remove(lost);
    assert_violates(&history, Invariant::LostEvent);
}

#[test]
fn a_list_after_a_410_covers_missed_watch_events() {
    let mut history = pivot();
    let events = history.watches[0].events.split_off(200);
    let last = events.last().unwrap();
    history.watches[0].relists.push(Relist {
        at: last.at,
        rv: last.rv,
        objects: BTreeMap::from([(0, last.rv)]),
    });
    history.watches[0].gone = 1;
    let verdict = judge(&history, &[]);
    assert!(verdict.clean, "{verdict}");
    assert!(
        verdict.watches.longest_silence_ms > 10_000.0,
        "the delay until the list is reported: {verdict}"
    );
}

#[test]
fn a_failed_write() {
    let mut history = pivot();
    let write = acked_at(&history, 16);
    let due = history.writes[write].due;
    history.writes[write].outcome = Outcome::Failed {
        at: due + 3 * SECOND,
        error: "500: etcdserver: request timed out".into(),
    };
    let verdict = assert_violates(&history, Invariant::FailedWrite);
    assert_eq!((verdict.writes.failed, verdict.writes.failures[0].after_ms), (1, 3_000.0));
}

#[test]
fn a_write_that_never_completed() {
    let mut history = pivot();
    let write = acked_at(&history, 16);
    history.writes[write].outcome = Outcome::Pending;
    assert_violates(&history, Invariant::FailedWrite);
}

#[test]
fn a_failed_write_that_was_applied_is_not_a_lost_write() {
    let mut history = pivot();
    let (value, write) = history.writes.iter_mut().enumerate().next_back().unwrap();
    let object = write.object;
    write.outcome = Outcome::Failed { at: END, error: "timeout".into() };
    history.read_back.insert(object, ReadBack::Found { value: Some(value), rv: 9_000 });
    assert_violates(&history, Invariant::FailedWrite);
}

#[test]
fn too_few_of_the_due_writes_were_sent() {
    let mut history = pivot();
    // Drops 6 % of the writes but keeps the last ones, so that the read-back still matches.
    let count = history.writes.len();
    for write in &mut history.writes[count - 70..count - 10] {
        write.outcome = Outcome::NotSent;
    }
    assert_violates(&history, Invariant::TooFewWrites);
}

#[test]
fn a_run_that_saw_nothing_is_not_clean() {
    let mut history = pivot();
    history.lists.clear();
    assert_violates(&history, Invariant::Blind);
    let mut history = pivot();
    history.writes.clear();
    assert_violates(&history, Invariant::Blind);
    assert!(!judge(&History::default(), &[]).clean);
}

#[test]
fn a_type_without_acknowledged_writes_is_not_clean() {
    let mut history = pivot();
    history.objects.push(Object { resource: "secrets".into(), name: "a".into() });
    assert_violates(&history, Invariant::Blind);
}

#[test]
fn an_outage_shows_as_a_gap_even_when_no_write_fails() {
    let mut history = pivot();
    let (from, until) = (acked_at(&history, 16), acked_at(&history, 18));
    let arrived = history.writes[until].due;
    for write in &mut history.writes[from..until] {
        if let Outcome::Acked { at, .. } = &mut write.outcome {
            *at = arrived;
        }
    }
    let verdict = judge(&history, &[]);
    assert!(
        verdict.writes.longest_gap_ms > 1_900.0 && verdict.writes.max_ms > 1_900.0,
        "{verdict}"
    );
}
