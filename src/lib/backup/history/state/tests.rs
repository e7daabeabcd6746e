use super::*;
use crate::history::timeline::tests::segment;
use crate::history::window::Window;

const DAY: Duration = Duration::from_secs(86_400);

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(seconds)
}

fn first_window() -> Option<Summary> {
    let window = Window { tag: "a".into(), first: 1, last: 1000, from: at(1), until: at(1000) };
    Some(Summary { windows: vec![window], snapshots: 1, bytes: 1 })
}

/// A copy with one segment, and no snapshot.
fn without_snapshot(second: i64) -> State {
    let state = State::new(None);
    state.begin_listing().end(Catalog::default());
    state.wrote(&segment("a", [second - 5, second, second - 5, second]), 1, Role::Active);
    state.assess(0, "a", DAY, &[], at(second)).unwrap();
    state
}

#[tokio::test(start_paused = true)]
async fn a_steady_recorder_reports_only_its_heartbeat_and_a_stopped_one_reports_why() {
    let state = State::new(None);
    state.known().summary = first_window();
    let mut reports = vec![state.report(&Recording::default(), at(1000))];
    for second in (1005..1500).step_by(5) {
        tokio::time::advance(Duration::from_secs(5)).await;
        match second {
            ..=1400 => {
                state.confirmed(second);
                state.note(&Notice::Stored(&segment("a", [second - 5, second, second - 5, second])))
            }
            _ => state.note(&Notice::Failed(&Error::Source(format!("at {second}")))),
        };
        reports.push(state.report(reports.last().unwrap(), at(second)));
    }
    reports.dedup();
    let shown =
        reports.iter().map(|report| (report.windows[0].last_revision, report.message.as_str()));
    assert_eq!(Vec::from_iter(shown), [(1000, ""), (1300, ""), (1400, "at 1435")]);
}

#[test]
fn a_window_that_a_gap_has_ended_does_not_reach_the_present() {
    let state = without_snapshot(2005);
    state.known().summary = first_window();
    assert_eq!(state.report(&Recording::default(), at(2006)).times(at(2006)), [(at(1), at(1000))]);
}

#[test]
fn a_listing_from_before_a_snapshot_does_not_ask_for_another() {
    let state = without_snapshot(5);
    assert!(state.needs_snapshot());
    state.snapshot_taken();
    state.assess(0, "a", DAY, &[], at(6)).unwrap();
    assert!(!state.needs_snapshot());
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_reaches_the_present_only_once_it_has_caught_up() {
    let state = State::new(None);
    state.known().summary = first_window();
    let reason = || state.report(&Recording::default(), at(5000)).reason;
    let store_after_20_seconds = async |after, last| {
        tokio::time::advance(Duration::from_secs(20)).await;
        state.note(&Notice::Stored(&segment("a", [after, last, 5000, 5000])));
    };
    assert_eq!(reason(), "CatchingUp", "nothing is stored yet");
    state.confirmed(7000);
    store_after_20_seconds(1000, 4000).await;
    assert_eq!(reason(), "CatchingUp");
    store_after_20_seconds(4000, 7000).await;
    assert_eq!(reason(), "CatchingUp", "etcd was at that revision 40 s ago");
    state.confirmed(7500);
    store_after_20_seconds(7000, 7500).await;
    assert_eq!(reason(), "");
}

#[test]
fn a_quick_restart_of_a_recorder_is_no_news() {
    let state = State::new(None);
    state.known().summary = first_window();
    assert!(state.report(&Recording::default(), at(1010)).is_current(at(1010)));
}
