//! The delays before an etcd that exited unexpectedly is started again.

use std::time::{Duration, Instant};

use etcd_operator_types::{KeeperReason, MemberId};

use crate::clock::instant;

/// How many exits in a row must report a data fault. A single one may be a failed read.
const FAULT_THRESHOLD: u32 = 2;
/// How long etcd is not started on faulty data. The controller decides whose data is wrong.
const FAULT_DELAY: Duration = Duration::from_secs(600);
/// How long no quorum must respond before etcd is started on faulty data anyway.
const NO_QUORUM: Duration = Duration::from_secs(30);
/// The delay after the first failed join. It doubles with each further one.
const JOIN_DELAY: Duration = Duration::from_millis(250);
/// The delay stops doubling at 17 min. Each failed join leaves an almost empty directory in the
/// archive.
const MAX_JOIN_DOUBLINGS: u32 = 12;

/// Counts etcd's failures, and says when it may start again.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
    /// The member whose join failed last, and how often it has.
    failed_joins: Option<(MemberId, u32)>,
    until: Option<Instant>,
    /// How many exits in a row have reported a data fault.
    faults: u32,
    /// Until when the data counts as faulty.
    faulty_until: Option<Instant>,
    /// Since when no quorum has responded, while the data counts as faulty.
    no_quorum_since: Option<Instant>,
}

impl Backoff {
    /// Records an early exit, and returns the delay: 1, 2, 4, … seconds, up to `limit`.
    pub fn record_failure(&mut self, limit: Duration) -> Duration {
        let delay = Duration::from_secs(1 << self.failures.min(16)).min(limit);
        self.failures += 1;
        self.until = Some(instant() + delay);
        delay
    }

    /// Records a failed first start, and returns the delay until the same member tries again. It
    /// never gives up, because an ID that counts as used without any data is reported as `DataLost`.
    pub fn record_failed_join(&mut self, member: MemberId) -> Duration {
        let own = self.failed_joins.filter(|(failed, _)| *failed == member);
        let earlier = own.map_or(0, |(_, count)| count);
        let delay = JOIN_DELAY.saturating_mul(1 << earlier.min(MAX_JOIN_DOUBLINGS));
        self.failed_joins = Some((member, earlier.saturating_add(1)));
        self.until = Some(instant() + delay);
        delay
    }

    /// How often in a row etcd has exited early.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Records the data fault, if any, that etcd reported when it exited. Returns the fault once
    /// enough exits in a row have reported one.
    pub fn confirm_fault<T>(&mut self, fault: Option<T>) -> Option<T> {
        self.faults = if fault.is_some() { self.faults + 1 } else { 0 };
        let is_confirmed = self.faults >= FAULT_THRESHOLD;
        self.faulty_until = is_confirmed.then(|| instant() + FAULT_DELAY);
        self.no_quorum_since = None;
        fault.filter(|_| is_confirmed)
    }

    /// Whether the last etcd exited early, or any join has failed in this keeper process.
    pub fn has_failed(&self) -> bool {
        self.failures > 0 || self.failed_joins.is_some()
    }

    /// Forgets all failures except the failed joins.
    pub fn reset(&mut self) {
        *self = Self { failed_joins: self.failed_joins, ..Self::default() };
    }

    /// What is left of the current delay.
    pub fn remaining(&self) -> Option<Duration> {
        let remaining = self.until?.saturating_duration_since(instant());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Whether a start on faulty data is refused. It is while a quorum responds, and for the length
    /// of an election. After that etcd is tried anyway, because this data may be the last copy.
    pub fn refuses_start(&mut self, reason: KeeperReason) -> bool {
        if self.faulty_until.is_none_or(|until| instant() >= until) {
            return false;
        }
        if reason == KeeperReason::Listed {
            self.no_quorum_since = None;
            return true;
        }
        instant() - *self.no_quorum_since.get_or_insert_with(instant) < NO_QUORUM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_joins_slow_down_only_their_own_member() {
        let mut backoff = Backoff::default();
        let delays = Vec::from_iter((0..40).map(|_| backoff.record_failed_join(MemberId(1))));
        assert_eq!((delays[0], delays[39]), (JOIN_DELAY, Duration::from_secs(1024)));
        assert_eq!(backoff.record_failed_join(MemberId(2)), JOIN_DELAY);
    }

    #[test]
    fn delays_double_up_to_the_limit_and_start_over_after_a_reset() {
        let mut backoff = Backoff::default();
        let limit = Duration::from_secs(30);
        let delays: Vec<u64> = (0..7).map(|_| backoff.record_failure(limit).as_secs()).collect();
        assert_eq!(delays, [1, 2, 4, 8, 16, 30, 30]);
        assert!(backoff.remaining().is_some());
        backoff.reset();
        assert!(backoff.remaining().is_none());
        assert_eq!(backoff.record_failure(limit).as_secs(), 1);
    }
}
