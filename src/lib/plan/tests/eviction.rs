//! Learners that make no progress, and learners whose data is gone.

use super::*;

/// Two voters and, on cp3, a learner that is behind and has made no progress for so long. All 5
/// nodes are free to take its place.
fn stalled(duration: Duration) -> Observed {
    let mut o = joined(3, 2);
    list(&mut o, 3, learner(EtcdHealth::Unknown));
    o.seats[2].no_progress_since = Some(NOW - duration);
    o
}

/// After the pivot: three voters, and a fourth seat's learner.
fn growing(duration: Duration) -> Observed {
    let mut o = removed(3);
    if let Boot::Member { tombstone, .. } = &mut o.boot {
        *tombstone = Tombstone::Set;
    }
    o.spec.size = 4;
    o.seats.push(seat(4));
    list(&mut o, 4, learner(lagging(5_000, Some(5_000))));
    o.seats[3].no_progress_since = Some(NOW - duration);
    o
}

fn evicts(o: &Observed, n: usize) {
    does(o, Step::Evict { node: name(n), member: id(n) });
}

fn refused(reason: &str) -> KeeperView {
    KeeperView::Refused { reason: reason.into(), message: "look at its disk".into() }
}

#[test]
fn a_learner_is_evicted_exactly_after_the_timeout() {
    waits(&stalled(LEARNER_TIMEOUT - ms(1)), WaitFor::LearnerStarts);
    evicts(&stalled(LEARNER_TIMEOUT), 3);
    waits(&growing(LEARNER_TIMEOUT - ms(1)), WaitFor::LearnerCatchesUp);
    evicts(&growing(LEARNER_TIMEOUT), 4);
    let mut o = stalled(LEARNER_TIMEOUT);
    o.learner_timeout += ms(1);
    waits(&o, WaitFor::LearnerStarts);
    // It has not been observed yet.
    o.seats[2].no_progress_since = None;
    waits(&o, WaitFor::LearnerStarts);
}

#[test]
fn in_a_pivot_to_1_a_learner_that_dies_while_the_clients_are_awaited_is_evicted() {
    let mut o = ready(1);
    member(&mut o, 1).health = EtcdHealth::Unknown;
    o.seats[0].no_progress_since = Some(NOW - LEARNER_TIMEOUT);
    evicts(&o, 1);
}

#[test]
fn one_that_has_caught_up_is_never_stalled() {
    let mut o = stalled(3 * LEARNER_TIMEOUT);
    member(&mut o, 3).health = lagging(100, Some(5_000));
    waits(&o, WaitFor::LearnerCatchesUp);
    member(&mut o, 3).health = lagging(101, Some(101));
    evicts(&o, 3);
}

#[test]
fn a_voter_is_never_evicted() {
    for health in [EtcdHealth::Unknown, EtcdHealth::Unhealthy, lagging(9_000, Some(9_000))] {
        let mut o = stalled(LEARNER_TIMEOUT);
        for n in 1..=3 {
            member(&mut o, n).is_learner = false;
            member(&mut o, n).health = health;
            o.seats[n - 1].no_progress_since = Some(NOW - 3 * LEARNER_TIMEOUT);
            o.seats[n - 1].keeper = refused("DataLost");
        }
        assert!(!matches!(plan(&o), Plan::Do(Step::Evict { .. })), "{health:?}: {:?}", plan(&o));
    }
}

#[test]
fn a_learner_without_its_id_in_the_order_is_not_evicted() {
    let mut o = stalled(LEARNER_TIMEOUT);
    o.seats[2].ordered = Some(MemberId(99));
    does(&o, Step::StartMember { node: name(3), member: id(3) });
}

#[test]
fn nothing_is_evicted_without_a_quorum_or_a_linearizable_list() {
    let mut o = stalled(LEARNER_TIMEOUT);
    for n in 1..=2 {
        member(&mut o, n).health = EtcdHealth::Unknown;
    }
    waits(&o, WaitFor::LearnerStarts);
    o.etcd = Etcd::Unknown { why: "no leader".into(), cause: Unreachable::Members };
    holds(&o, HoldReason::EtcdUnreachable, "no leader");
}

#[test]
fn a_silent_agent_of_another_seat_does_not_prevent_an_eviction() {
    let mut o = joined(5, 2);
    list(&mut o, 3, learner(EtcdHealth::Unknown));
    o.seats[2].no_progress_since = Some(NOW - LEARNER_TIMEOUT);
    o.nodes[3].agent = AgentView::Silent;
    evicts(&o, 3);
}

#[test]
fn pausing_aborting_and_scaling_in_come_before_an_eviction() {
    for set in [|s: &mut Spec| s.paused = true, |s: &mut Spec| s.size = 0] {
        let mut o = stalled(LEARNER_TIMEOUT);
        set(&mut o.spec);
        assert!(!matches!(plan(&o), Plan::Do(_)), "{:?}", plan(&o));
    }
    let mut o = stalled(LEARNER_TIMEOUT);
    o.spec.abort = true;
    does(&o, Step::RemoveMember { node: name(3), member: id(3), cause: RemovalCause::RollBack });
    // A surplus learner is removed without counting as an eviction.
    let mut o = growing(LEARNER_TIMEOUT);
    o.spec.size = 3;
    does(&o, Step::RemoveMember { node: name(4), member: id(4), cause: RemovalCause::ScaleIn });
}

/// Like `stalled`, after the learner's removal.
fn evicted() -> Observed {
    let mut o = stalled(LEARNER_TIMEOUT);
    members(&mut o).pop();
    o.nodes[2].evicted_at = Some(NOW - ms(1_000));
    o
}

#[test]
fn the_seat_is_released_and_moves_to_another_node() {
    let mut o = evicted();
    does(&o, Step::Unseat { node: name(3) });
    o.seats.pop();
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    // If all nodes have an eviction, the oldest one is chosen.
    for (n, ago) in [(3, 30_000), (4, 20_000), (5, 40_000)] {
        o.nodes[n - 1].evicted_at = Some(NOW - ms(ago));
    }
    does(&o, Step::AssignSeats { nodes: vec![name(5)] });
}

#[test]
fn an_eviction_counts_more_than_zones_for_an_hour() {
    let mut o = evicted();
    o.now = o.now + 20 * LEARNER_TIMEOUT;
    o.seats.pop();
    for (node, zone) in o.nodes.iter_mut().zip(["a", "b", "c", "a", "b"]) {
        node.zone = zone.into();
    }
    o.nodes[2].evicted_at = Some(o.now - 12 * LEARNER_TIMEOUT + ms(1));
    does(&o, Step::AssignSeats { nodes: vec![name(4)] });
    o.nodes[2].evicted_at = Some(o.now - 12 * LEARNER_TIMEOUT);
    does(&o, Step::AssignSeats { nodes: vec![name(3)] });
}

#[test]
fn a_node_with_repeated_evictions_backs_off_exponentially() {
    let mut o = evicted();
    o.seats.pop();
    o.nodes.truncate(3);
    let now = o.now + 1_000 * LEARNER_TIMEOUT;
    o.now = now;
    for (evictions, timeouts) in [(1, 0), (2, 2), (3, 4), (4, 8), (7, 64), (8, 64), (u32::MAX, 64)]
    {
        let node = &mut o.nodes[2];
        (node.evictions, node.evicted_at) = (evictions, Some(now - timeouts * LEARNER_TIMEOUT));
        does(&o, Step::AssignSeats { nodes: vec![name(3)] });
        if timeouts > 0 {
            o.nodes[2].evicted_at = Some(now - timeouts * LEARNER_TIMEOUT + ms(1));
            holds(&o, HoldReason::NotEnoughNodes, "cp3 is backing off after several evictions");
        }
    }
}

#[test]
fn the_same_node_is_the_last_resort_and_waits_its_turn() {
    let mut o = evicted();
    o.seats.pop();
    o.nodes.truncate(3);
    does(&o, Step::AssignSeats { nodes: vec![name(3)] });
    o.nodes[2].readiness = Readiness::NotReady;
    holds(&o, HoldReason::NotEnoughNodes, "add nodes");
}

#[test]
fn the_seat_of_a_member_that_was_removed_by_hand_is_released() {
    let mut o = joined(3, 3);
    members(&mut o).pop();
    does(&o, Step::Unseat { node: name(3) });
    // A seat without an ID can still be used.
    o.seats[2].ordered = None;
    does(&o, Step::AddLearner { node: name(3) });
}

#[test]
fn a_learner_without_its_data_is_evicted_at_once_but_only_once_per_timeout() {
    for mut o in [stalled(Duration::ZERO), growing(Duration::ZERO)] {
        let n = o.seats.len();
        for reason in ["DataLost", "StateLost", "LogBehind", "DataCorrupt"] {
            o.seats[n - 1].keeper = refused(reason);
            evicts(&o, n);
        }
        // The disk loses the data each time.
        o.nodes[n - 1].evicted_at = Some(NOW - LEARNER_TIMEOUT + ms(1));
        holds(&o, HoldReason::MemberRefused, "DataCorrupt");
        o.nodes[n - 1].evicted_at = Some(NOW - LEARNER_TIMEOUT);
        evicts(&o, n);
        // A refusal that may be temporary gets the full timeout.
        o.seats[n - 1].keeper = refused("DataInUse");
        holds(&o, HoldReason::MemberRefused, "DataInUse");
        o.seats[n - 1].no_progress_since = Some(NOW - LEARNER_TIMEOUT);
        evicts(&o, n);
    }
}

mod progress {
    use std::time::Duration;

    use etcd_operator_types::Timestamp;

    use crate::{Sample, StallTimer};

    const TIMEOUT_MS: u64 = 40_000;
    const LEARNER_TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS);

    fn time(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn size(n: u64) -> Sample {
        Sample { size: Some(n), ..Sample::default() }
    }

    /// Since when there was no progress after these samples, a second apart from 0 on.
    fn since(samples: &[Sample]) -> u64 {
        let mut progress = StallTimer::begin(time(0), samples[0]);
        for (at, sample) in (0..).step_by(1_000).zip(samples).skip(1) {
            progress.note(time(at), *sample, LEARNER_TIMEOUT);
        }
        progress.since().as_millis()
    }

    #[test]
    fn only_exceeding_the_maximum_so_far_is_progress() {
        assert_eq!(since(&[size(5), size(5), size(5)]), 0);
        assert_eq!(since(&[size(5), size(6), size(6)]), 1_000);
        // A snapshot transfer breaks off and restarts.
        assert_eq!(since(&[size(5), size(0), size(3), size(5)]), 0);
        let applied = |n| Sample { applied: Some(n), lag: Some(9_000), ..Sample::default() };
        assert_eq!(since(&[applied(5), applied(6), applied(6)]), 1_000);
    }

    #[test]
    fn what_is_not_known_is_neither_growth_nor_a_reset() {
        let unknown = Sample::default();
        assert_eq!(since(&[unknown, unknown, unknown]), 0);
        assert_eq!(since(&[size(5), unknown, size(5)]), 0);
        // The agent's first report is progress.
        assert_eq!(since(&[unknown, size(5), size(5)]), 1_000);
    }

    #[test]
    fn the_count_does_not_start_while_it_has_caught_up() {
        let lag = |n| Sample { applied: Some(7), lag: Some(n), ..Sample::default() };
        assert_eq!(since(&[lag(0), lag(0), lag(100), lag(101), lag(101)]), 2_000);
    }

    #[test]
    fn the_count_restarts_after_a_gap_in_the_observations() {
        let mut progress = StallTimer::begin(time(0), size(5));
        progress.note(time(TIMEOUT_MS / 4), size(5), LEARNER_TIMEOUT);
        assert_eq!(progress.since().as_millis(), 0);
        progress.note(time(TIMEOUT_MS / 2 + 1), size(5), LEARNER_TIMEOUT);
        assert_eq!(progress.since().as_millis(), TIMEOUT_MS / 2 + 1);
        assert_eq!(progress.most(), (Some(5), None));
        progress.note(
            time(TIMEOUT_MS / 2 + 2),
            Sample { size: Some(3), applied: Some(9), lag: None },
            LEARNER_TIMEOUT,
        );
        assert_eq!(progress.most(), (Some(5), Some(9)), "a smaller size is no progress");
        let mut progress = StallTimer::begin(time(TIMEOUT_MS / 2 + 1), size(5));
        // A clock that is set back causes no eviction.
        progress.note(time(1_000), size(5), LEARNER_TIMEOUT);
        assert_eq!(
            (progress.since().as_millis(), progress.last_seen().as_millis()),
            (TIMEOUT_MS / 2 + 1, 1_000)
        );
    }
}
