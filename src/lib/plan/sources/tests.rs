use super::Condition::{Complete, Partial, Unavailable, Verified};
use super::History::{Current, Forked, Other, Successor, Unproven};
use super::Kind::{Backup, BackupAndLog, Member, Salvage};
use super::Loss::{KeysInDoubt, LaterWrites, OtherMembers, UnusedSource};
use super::*;

fn own(kind: Kind, condition: Condition, revision: i64) -> Source {
    Source {
        kind,
        history: Current,
        condition,
        revision,
        time: None,
        keys: None,
        has_holes: false,
        has_lost_end: false,
        is_in_question: false,
    }
}

fn backup(history: History, revision: i64) -> Source {
    Source { history, ..own(Backup, Verified, revision) }
}

fn at(millis: u64, source: Source) -> Source {
    Source { time: Some(Timestamp::from_millis(millis)), ..source }
}

#[test]
fn the_better_of_two_sources_wins_in_either_order() {
    let member = own(Member, Complete, 50);
    let without_key = Source { condition: Unavailable, ..backup(Unproven, 90) };
    let cases: &[(Source, Source, &[Loss])] = &[
        // The history counts first.
        (member, backup(Other, 90), &[]),
        (own(Salvage, Partial, 5), backup(Other, 90), &[KeysInDoubt]),
        (member, backup(Unproven, 90), &[UnusedSource]),
        (member, backup(Unproven, 40), &[]),
        (member, backup(Forked, 40), &[UnusedSource]),
        (backup(Successor, 90), member, &[LaterWrites]),
        // Within one history the revision counts, whatever a clock said.
        (backup(Current, 51), member, &[LaterWrites]),
        (own(BackupAndLog, Complete, 51), member, &[]),
        (own(BackupAndLog, Partial, 50), backup(Current, 40), &[KeysInDoubt]),
        (at(1000, backup(Current, 50)), at(2000, backup(Current, 40)), &[LaterWrites]),
        // Then the condition and the kind count.
        (backup(Current, 50), own(Salvage, Partial, 50), &[LaterWrites]),
        (member, own(BackupAndLog, Complete, 50), &[]),
        (own(BackupAndLog, Complete, 50), own(Salvage, Complete, 50), &[]),
        (own(Salvage, Complete, 50), own(Member, Unavailable, 50), &[]),
        (member, without_key, &[UnusedSource]),
        // No member's data is left to show which history is the current one.
        (
            at(2000, backup(Unproven, 9)),
            at(1000, backup(Unproven, 90)),
            &[LaterWrites, UnusedSource],
        ),
        (backup(Unproven, 90), at(1000, backup(Unproven, 9)), &[LaterWrites]),
        // A snapshot with the time 2000 was taken between 1000 and 2000.
        (at(1400, backup(Unproven, 50)), at(2000, backup(Unproven, 27)), &[LaterWrites]),
        (
            at(2001, backup(Unproven, 9)),
            at(2000, backup(Unproven, 27)),
            &[LaterWrites, UnusedSource],
        ),
    ];
    for &(better, worse, losses) in cases {
        for (best, sources) in [[better, worse], [worse, better]].iter().enumerate() {
            let expected = Choice { best, losses: losses.to_vec() };
            assert_eq!(choose(sources, Others::HaveNothingMore), Some(expected), "{sources:?}");
        }
    }
}

#[test]
fn a_fragment_yields_to_a_whole_backup_and_giving_it_up_needs_consent() {
    let salvage = |keys| Source { keys: Some(keys), has_holes: true, ..own(Salvage, Partial, 30) };
    let nightly = |history| Source { keys: Some(2000), ..backup(history, 40) };
    let choice = |sources: [Source; 2]| choose(&sources, Others::HaveNothingMore).unwrap();
    let whole = Choice { best: 1, losses: vec![LaterWrites, UnusedSource] };
    assert_eq!(choice([salvage(192), nightly(Unproven)]), whole);
    assert_eq!(choice([salvage(2000), nightly(Unproven)]).best, 0);
    assert_eq!(choice([salvage(192), nightly(Other)]).best, 0);
    let in_question = Source { condition: Unavailable, is_in_question: true, ..nightly(Unproven) };
    assert_eq!(choose(&[salvage(192), in_question], Others::HaveNothingMore), None);
}

#[test]
fn a_salvage_that_has_lost_its_end_yields_only_to_a_later_backup_with_more_keys() {
    let salvage = Source { keys: Some(15), has_lost_end: true, ..own(Salvage, Partial, 31) };
    let best_beside = |revision, keys| {
        let unproven = Source { keys: Some(keys), ..backup(Unproven, revision) };
        choose(&[salvage, unproven], Others::HaveNothingMore).unwrap().best
    };
    assert_eq!([best_beside(36, 18), best_beside(30, 18), best_beside(36, 15)], [1, 0, 0]);
}

#[test]
fn neither_another_history_nor_damaged_data_is_chosen_for_want_of_better() {
    let sources = [backup(Other, 90), own(Member, Unavailable, 50)];
    assert_eq!(choose(&sources, Others::HaveNothingMore), None);
}

#[test]
fn members_that_were_not_compared_need_consent_with_every_kind_of_source() {
    for kind in [Member, Salvage, BackupAndLog] {
        let choice = choose(&[own(kind, Complete, 50); 2], Others::MayHaveMore).unwrap();
        assert_eq!(choice.best, 0);
        assert_eq!(choice.without_consent(&[]), [OtherMembers]);
        let behind = choose(&[own(kind, Complete, 50)], Others::HaveMore).unwrap();
        assert_eq!(behind.without_consent(&[Consent::Yes]), [UnusedSource]);
    }
}

#[test]
fn each_consent_covers_only_its_own_losses() {
    let losses = vec![OtherMembers, LaterWrites, UnusedSource, KeysInDoubt];
    let choice = Choice { best: 0, losses };
    let cases: &[(&[Consent], &[Loss])] = &[
        (&[Consent::Answer], &[]),
        (&[Consent::Yes], &[UnusedSource, KeysInDoubt]),
        (&[Consent::NamedBackup], &[UnusedSource, KeysInDoubt]),
        (&[Consent::MayLoseWrites], &[KeysInDoubt]),
        (&[Consent::AcceptPartial], &[OtherMembers, LaterWrites, UnusedSource]),
        (&[Consent::MayLoseWrites, Consent::AcceptPartial], &[]),
    ];
    for &(given, left) in cases {
        assert_eq!(choice.without_consent(given), left, "{given:?}");
    }
}
