//! What a recorder has stored, for its owner to report.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use etcd_operator_api::backup::{Recording, RestorableWindow};
use etcd_operator_types::Timestamp;
use tokio::sync::Notify;

use super::catalog::{Catalog, LONGEST_PAUSE, Window};
use super::record::Notice;
use super::segment::Segment;
use crate::encryption::Cipher;
use crate::error::FailureReason;

/// A segment is last merged when its hour has passed.
const MERGED_WITHIN: Duration = Duration::from_secs(2 * 3600);

/// A member restarts within this time, and the recorder catches up.
const TOLERATED_LAG: Duration = Duration::from_secs(30);
const REPORTED_WINDOWS: usize = 20;

/// The state that a recorder shares with its owner.
pub struct State {
    known: Mutex<Known>,
    /// Starts a round of the upkeep.
    pub(super) due: Notify,
    pub(super) cipher: OnceLock<Cipher>,
}

#[derive(Default)]
struct Known {
    /// When the recorder started, or last stored a segment.
    stored_at: Timestamp,
    listed: Option<Listed>,
    /// Why the last watch has ended, unless a segment was stored since.
    failure: Option<(FailureReason, String)>,
    upkeep_failure: String,
    needs_snapshot: bool,
    /// The number of snapshots that the owner has announced.
    announced: u64,
    shortened_until: Timestamp,
    /// Since when there has been too little space.
    short_since: Option<Timestamp>,
    /// The recent encrypted segments that this recorder has written. It cannot read others.
    readable: BTreeSet<Segment>,
    /// When it resumed after a segment that it could not compare with etcd's history.
    unverified_at: Timestamp,
}

impl Known {
    /// Whether the last window has ended, although segments are being stored.
    fn is_after_gap(&self) -> bool {
        let last = self.listed.as_ref().and_then(|listed| listed.windows.last());
        last.is_some_and(|it| self.needs_snapshot && it.until < self.stored_at)
    }
}

struct Listed {
    windows: Vec<Window>,
    snapshots: usize,
    bytes: u64,
}

impl State {
    /// The state of a recorder that starts now.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        let known = Mutex::new(Known { stored_at: now, ..Known::default() });
        Self { known, due: Notify::new(), cipher: OnceLock::new() }
    }

    pub(super) fn wrote(&self, segment: &Segment) {
        let readable = &mut self.known().readable;
        readable.retain(|it| segment.until.since(it.until) < MERGED_WITHIN);
        readable.extend(segment.is_encrypted.then(|| segment.clone()));
    }

    pub(super) fn resumed_unverified(&self, now: Timestamp) {
        self.known().unverified_at = now;
    }

    /// etcd may have been restored by hand before this time, so an older snapshot is no base.
    pub(super) fn unverified_at(&self) -> Timestamp {
        self.known().unverified_at
    }

    pub(super) fn can_read(&self, segment: &Segment) -> bool {
        !segment.is_encrypted || self.known().readable.contains(segment)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // Each field is valid by itself.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the owner should take a snapshot.
    #[must_use]
    pub fn needs_snapshot(&self) -> bool {
        self.known().needs_snapshot
    }

    /// Announces that the store has a new snapshot.
    pub fn snapshot_taken(&self) {
        let mut known = self.known();
        (known.needs_snapshot, known.announced) = (false, known.announced + 1);
        self.due.notify_one();
    }

    pub(super) fn announced(&self) -> u64 {
        self.known().announced
    }

    /// Ignores a listing that is older than the last announced snapshot.
    pub(super) fn listed(&self, announced: u64, own: &Catalog, needs_snapshot: bool) {
        let bytes = own.backups.iter().map(|it| &it.manifest.bytes).chain(own.segments.values());
        let mut windows = own.windows();
        // A new snapshot may be ahead of the stored segments. The window before it is about to reach it.
        if let [.., growing, snapshot] = &windows[..]
            && growing.tag == snapshot.tag
            && own.segments_of(&growing.tag).map(|it| it.last).max() == Some(growing.last)
            && snapshot.from.since(growing.until) <= LONGEST_PAUSE
        {
            windows.pop();
        }
        let listed = Listed { windows, snapshots: own.backups.len(), bytes: bytes.sum() };
        let mut known = self.known();
        if known.announced == announced {
            (known.listed, known.needs_snapshot) = (Some(listed), needs_snapshot);
        }
    }

    /// For how long there has been too little space.
    pub(super) fn short_for(&self, is_short: bool, now: Timestamp) -> Duration {
        let since = &mut self.known().short_since;
        *since = since.or(Some(now)).filter(|_| is_short);
        now.since(since.unwrap_or(now))
    }

    pub(super) fn shortened(&self, until: Timestamp) {
        self.known().shortened_until = until;
    }

    /// Returns whether the failure, or its absence, is news.
    pub(super) fn upkeep_failed(&self, failure: String) -> bool {
        std::mem::replace(&mut self.known().upkeep_failure, failure.clone()) != failure
    }

    /// Returns whether the notice is news.
    pub(super) fn note(&self, notice: &Notice<'_>) -> bool {
        let mut known = self.known();
        match notice {
            Notice::Stored(segment) => {
                (known.stored_at, known.failure) = (segment.until, None);
                let last = known.listed.as_mut().and_then(|listed| listed.windows.last_mut());
                last.into_iter().for_each(|window| extend(window, segment));
            }
            Notice::Failed(error) => {
                let failure = Some((error.reason(), error.to_string()));
                return std::mem::replace(&mut known.failure, failure.clone()) != failure;
            }
            Notice::Watching(..) => return known.failure.is_none(),
            Notice::Gap(..) | Notice::BackedUp(_) | Notice::Shortened(_) => {}
        }
        true
    }

    /// The report that follows `last`, which has at least the name and the place. It is `last`
    /// itself unless there is news or a heartbeat is due, so that a steady state causes few writes.
    #[must_use]
    pub fn report(&self, last: &Recording, now: Timestamp) -> Recording {
        let known = self.known();
        let mut next = Recording {
            time: now.to_string(),
            needs_snapshot: known.needs_snapshot,
            shortened: now < known.shortened_until,
            reason: String::new(),
            message: known.upkeep_failure.clone(),
            ..last.clone()
        };
        if let Some(Listed { windows, snapshots, bytes }) = &known.listed {
            let skipped = windows.len().saturating_sub(REPORTED_WINDOWS);
            next.windows = windows.iter().skip(skipped).map(to_api).collect();
            next.snapshots = i64::try_from(*snapshots).unwrap_or(i64::MAX);
            next.bytes = i64::try_from(*bytes).unwrap_or(i64::MAX);
        }
        if now.since(known.stored_at) > TOLERATED_LAG {
            let hangs = || (FailureReason::StoreUnavailable, "the store does not respond".into());
            let (reason, message) = known.failure.clone().unwrap_or_else(hangs);
            (next.reason, next.message) = (reason.to_string(), message);
        } else if known.is_after_gap() {
            next.reason = FailureReason::NoSnapshot.to_string();
            next.message =
                "the changes since a gap can be restored only once there is a new snapshot".into();
        } else if known.listed.is_none() && !last.time.is_empty() {
            return last.clone();
        }
        let age = Timestamp::parse(&last.time).filter(|time| *time <= now).map(|it| now.since(it));
        let is_fresh = age.is_some_and(|age| age < Recording::HEARTBEAT);
        if is_fresh && essence(&next) == essence(last) { last.clone() } else { next }
    }
}

fn extend(window: &mut Window, segment: &Segment) {
    let is_prompt = segment.from.since(window.until) <= LONGEST_PAUSE;
    if window.tag == segment.tag && segment.after <= window.last && is_prompt {
        window.last = window.last.max(segment.last);
        window.until = window.until.max(segment.until);
    }
}

fn to_api(window: &Window) -> RestorableWindow {
    RestorableWindow {
        from: window.from.to_string(),
        until: window.until.to_string(),
        first_revision: window.first,
        last_revision: window.last,
    }
}

/// The part of a report whose change is news.
fn essence(report: &Recording) -> impl PartialEq + use<'_> {
    let starts = Vec::from_iter(report.windows.iter().map(|window| window.first_revision));
    let flags = [report.needs_snapshot, report.shortened, report.message.is_empty()];
    (starts, report.snapshots, flags, &report.reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_seconds(seconds)
    }

    fn store(state: &State, second: i64) {
        let (from, until) = (at(second - 5), at(second));
        let segment = Segment {
            is_encrypted: false,
            tag: "a".into(),
            after: second - 5,
            last: second,
            from,
            until,
        };
        state.note(&Notice::Stored(&segment));
    }

    #[test]
    fn a_steady_recorder_reports_only_its_heartbeat_and_a_stopped_one_reports_why() {
        let state = State::new(at(1000));
        let window = Window { tag: "a".into(), first: 1, last: 1000, from: at(1), until: at(1000) };
        state.known().listed = Some(Listed { windows: vec![window], snapshots: 1, bytes: 1 });
        let mut reports = vec![state.report(&Recording::default(), at(1000))];
        for second in (1005..1500).step_by(5) {
            match second {
                ..=1400 => store(&state, second),
                _ => drop(state.note(&Notice::Failed(&Error::Source(format!("at {second}"))))),
            }
            reports.push(state.report(reports.last().unwrap(), at(second)));
        }
        reports.dedup();
        let shown = reports.iter().map(|it| (it.windows[0].last_revision, it.message.as_str()));
        assert_eq!(Vec::from_iter(shown), [(1000, ""), (1300, ""), (1400, "at 1435")]);
    }

    #[test]
    fn a_window_that_a_gap_has_ended_does_not_reach_the_present() {
        let state = State::new(at(2000));
        let window = Window { tag: "a".into(), first: 1, last: 1000, from: at(1), until: at(1000) };
        store(&state, 2005);
        state.listed(0, &Catalog::default(), true);
        state.known().listed = Some(Listed { windows: vec![window], snapshots: 1, bytes: 1 });
        assert_eq!(
            state.report(&Recording::default(), at(2006)).times(at(2006)),
            [(at(1), at(1000))]
        );
    }

    #[test]
    fn a_listing_from_before_a_snapshot_does_not_ask_for_another() {
        let state = State::new(at(0));
        let started = state.announced();
        state.listed(started, &Catalog::default(), true);
        assert!(state.needs_snapshot());
        state.snapshot_taken();
        state.listed(started, &Catalog::default(), true);
        assert!(!state.needs_snapshot());
    }
}
