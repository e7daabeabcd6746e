//! Compares the copies of one continuous backup, by what their recorders report.
//!
//! Revisions decide, and not times. A recorder that has caught up after a pause reports two windows,
//! and yet lacks no change. Only the start of the configured window is found by its time.

use std::time::Duration;

use etcd_operator_api::backup::{Recording, RestorableWindow};
use etcd_operator_types::Timestamp;

use super::window::Window;
use crate::error::FailureReason;

/// The reports of all copies of one continuous backup.
#[derive(Clone, Copy)]
pub struct Copies<'a> {
    /// One report for each node or bucket.
    pub reports: &'a [Recording],
    /// How far back every moment is meant to stay restorable. What is older counts for nothing.
    pub window: Duration,
    /// The current time.
    pub now: Timestamp,
}

impl Copies<'_> {
    /// The number of revisions that the copy on a node has.
    ///
    /// A report may be minutes old. So all copies that are growing count up to the same revision, and
    /// a new report does not change which of them has more.
    #[must_use]
    pub fn revisions_on(&self, node: &str) -> u64 {
        let oldest = self.oldest_wanted_revision();
        let newest = self.reports.iter().flat_map(reported).map(|window| window.last).max();
        let count = |span: &Window| {
            let last = span.last.min(newest.unwrap_or(0));
            u64::try_from(last - span.first.max(oldest) + 1).unwrap_or(0)
        };
        self.spans_of(|copy| copy.node == node).iter().map(count).sum()
    }

    /// The spans that `copy` has, and that the copies for which `is_other` is true all lack.
    #[must_use]
    pub fn only_in(&self, copy: &Recording, is_other: impl Fn(&Recording) -> bool) -> Vec<Window> {
        let mut spans = join(reported(copy));
        for other in self.spans_of(is_other) {
            spans = spans.iter().flat_map(|span| without(span, &other)).collect();
        }
        spans.retain(|span| self.now.since(span.until) < self.window);
        spans
    }

    /// What these copies have together. A copy that is growing has all later revisions.
    fn spans_of(&self, is_included: impl Fn(&Recording) -> bool) -> Vec<Window> {
        let mut all = Vec::new();
        for copy in self.reports.iter().filter(|copy| is_included(copy)) {
            let mut windows = reported(copy);
            if let Some(newest) = windows.last_mut().filter(|_| self.is_growing(copy)) {
                newest.last = i64::MAX;
            }
            all.extend(windows);
        }
        join(all)
    }

    /// Whether a copy is being recorded, or will be as soon as its member serves it again.
    fn is_growing(&self, copy: &Recording) -> bool {
        let passing = [FailureReason::CatchingUp, FailureReason::SourceUnavailable];
        let is_passing = passing.iter().any(|reason| copy.reason == reason.to_string());
        (copy.reason.is_empty() || is_passing) && !copy.is_silent(self.now)
    }

    /// Estimates the revision at which the configured window starts.
    fn oldest_wanted_revision(&self) -> i64 {
        let start = self.now - self.window;
        let older = self.reports.iter().flat_map(reported).filter(|window| window.from < start);
        older.map(|window| revision_at(&window, start)).max().unwrap_or(0)
    }
}

/// The revision from which a copy has every change up to its end. `None` if the copy is empty.
#[must_use]
pub fn unbroken_since(copy: &Recording) -> Option<i64> {
    let end = copy.windows.last()?.last_revision;
    join(reported(copy)).iter().find(|span| span.has(end)).map(|span| span.first)
}

fn reported(copy: &Recording) -> Vec<Window> {
    let parse = |window: &RestorableWindow| {
        Some(Window {
            tag: String::new(),
            first: window.first_revision,
            last: window.last_revision,
            from: Timestamp::parse(&window.from)?,
            until: Timestamp::parse(&window.until)?,
        })
    };
    copy.windows.iter().filter_map(parse).collect()
}

/// Sorts the windows, and joins those between which no revision is missing.
fn join(mut windows: Vec<Window>) -> Vec<Window> {
    windows.sort_by_key(|window| window.first);
    let mut spans = Vec::<Window>::new();
    for window in windows {
        match spans.last_mut().filter(|span| window.first <= span.last.saturating_add(1)) {
            Some(span) => {
                span.last = span.last.max(window.last);
                span.until = span.until.max(window.until);
            }
            None => spans.push(window),
        }
    }
    spans
}

/// The parts of a span before and after another span.
fn without(span: &Window, other: &Window) -> Vec<Window> {
    if other.last < span.first || span.last < other.first {
        return vec![span.clone()];
    }
    let before = (span.first < other.first).then(|| Window {
        last: other.first - 1,
        until: other.from.min(span.until),
        ..span.clone()
    });
    let after = (other.last < span.last).then(|| Window {
        first: other.last + 1,
        from: other.until.max(span.from),
        ..span.clone()
    });
    before.into_iter().chain(after).collect()
}

/// The revision of a window at a time, if etcd was written at a steady rate.
fn revision_at(window: &Window, time: Timestamp) -> i64 {
    let length = window.until.since(window.from).as_millis();
    let elapsed = time.since(window.from).as_millis().min(length);
    let revisions = u128::from(window.last.abs_diff(window.first));
    let written = (revisions * elapsed).checked_div(length).unwrap_or(revisions);
    window.first.saturating_add(i64::try_from(written).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 10_000;
    const MOVED: &str = Recording::MOVED;

    /// etcd writes one revision in each second.
    fn copy(node: &str, reason: &str, windows: &[(i64, i64)]) -> Recording {
        let time = |second| Timestamp::from_seconds(second).to_string();
        let window = |&(first, last): &(i64, i64)| RestorableWindow {
            from: time(first),
            until: time(last),
            first_revision: first,
            last_revision: last,
        };
        Recording {
            node: node.into(),
            reason: reason.into(),
            time: time(NOW),
            windows: windows.iter().map(window).collect(),
            ..Recording::default()
        }
    }

    /// The configured window starts at revision 5000.
    fn copies(reports: &[Recording]) -> Copies<'_> {
        Copies { reports, window: Duration::from_secs(5000), now: Timestamp::from_seconds(NOW) }
    }

    fn lead_of_first(reports: &[Recording; 2]) -> i128 {
        let count = |copy: &Recording| i128::from(copies(reports).revisions_on(&copy.node));
        count(&reports[0]) - count(&reports[1])
    }

    #[test]
    fn the_age_of_a_report_does_not_change_which_copy_is_longer() {
        for reason in ["", "CatchingUp", "SourceUnavailable"] {
            for (first_end, second_end) in [(9700, 9990), (9990, 9700)] {
                let first = copy("cp1", reason, &[(8000, 9000), (9000, first_end)]);
                let second = copy("cp2", "", &[(8010, second_end)]);
                assert_eq!(lead_of_first(&[first, second]), 10, "{reason}");
            }
        }
    }

    #[test]
    fn gaps_and_what_has_left_the_window_do_not_count() {
        let recording = || copy("cp2", "", &[(7000, NOW)]);
        for shorter in [
            copy("cp1", MOVED, &[(1, 7000)]),
            copy("cp1", "NoRoom", &[(6000, 8000)]),
            copy("cp1", "", &[(6000, 6010), (9000, NOW)]),
            copy("cp1", "", &[]),
        ] {
            assert!(lead_of_first(&[shorter.clone(), recording()]) < 0, "{shorter:?}");
        }
        assert!(lead_of_first(&[copy("cp1", MOVED, &[(5000, 9000)]), recording()]) > 0);
        let full = [copy("cp1", "", &[(1000, NOW)]), copy("cp2", "", &[(4000, NOW)])];
        assert_eq!(lead_of_first(&full), 0);
    }

    #[test]
    fn a_copy_adds_only_the_revisions_that_the_others_lack() {
        let added = |reason: &str, windows: &[(i64, i64)], own: (i64, i64)| {
            let reports = [copy("cp1", reason, windows), copy("cp2", MOVED, &[own])];
            let spans = copies(&reports).only_in(&reports[1], |other| other.node == "cp1");
            Vec::from_iter(spans.iter().map(|span| (span.first, span.last)))
        };
        let own = (6000, 9900);
        assert_eq!(added("", &[(6000, 7000), (7000, 9800)], own), []);
        assert_eq!(added("", &[(6500, 7000), (8000, 9800)], own), [(6000, 6499), (7001, 7999)]);
        assert_eq!(added("NoRoom", &[(6000, 9800)], own), [(9801, 9900)]);
        assert_eq!(added("", &[], own), [own]);
        assert_eq!(added("", &[(4900, NOW)], (1000, 9900)), [], "that has left the window");
    }

    #[test]
    fn a_pause_does_not_break_a_history_and_a_gap_does() {
        let since = |windows: &[(i64, i64)]| unbroken_since(&copy("cp1", "", windows));
        assert_eq!(since(&[(10, 20), (30, 40), (40, 50)]), Some(30));
        assert_eq!(since(&[]), None);
    }
}
