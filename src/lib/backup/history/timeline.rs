//! Orders segments by their revisions, and relates those to times.
//!
//! A time in a name is only what one clock showed. That clock may have been set forward or back
//! since, so times are compared only within a *timed run*.
//!
//! A *run* is a series of segments in which no revision is missing. A timed run also has no pause
//! and no step of the clock of more than 15 seconds. These three segments are one run, but two
//! timed runs:
//!
//! ```text
//! revisions 11-20   10:00:00 to 10:00:05   first timed run
//! revisions 21-30   10:00:05 to 10:00:10   first timed run
//! revisions 31-40   09:00:10 to 09:00:15   second: the clock was set back
//! ```
//!
//! The timed runs give the spans of time that a user can restore, and the ages by which old data is
//! pruned. Segments are merged only within one.

use std::time::Duration;

use etcd_operator_types::Timestamp;

use super::segment::Segment;
use crate::store::Backup;

/// A longer interruption, or a larger step of the clock, ends a timed run.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// How many of the latest runs a segment may join. One is not enough: two recorders whose clocks
/// differ each have their own run, and their segments alternate.
const OPEN_RUNS: usize = 4;

/// Segments between which no revision is missing.
pub(super) struct Run<'a> {
    /// The revisions and times of the whole run, described as one segment.
    pub(super) whole: Segment,
    /// The segments, in order.
    pub(super) parts: Vec<&'a Segment>,
    /// The start of the segment that brought the run's last revision.
    changed: Timestamp,
}

/// Joins segments, which must be in order, as long as no revision is missing.
pub(super) fn runs<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Vec<Run<'a>> {
    join(segments, |_, _| true)
}

/// The runs in which one clock tells the time of each revision.
pub(super) fn timed_runs<'a>(segments: impl IntoIterator<Item = &'a Segment>) -> Vec<Run<'a>> {
    join(segments, Run::is_on_time)
}

fn join<'a>(
    segments: impl IntoIterator<Item = &'a Segment>,
    may_join: impl Fn(&Run<'a>, &Segment) -> bool,
) -> Vec<Run<'a>> {
    let mut all: Vec<Run<'a>> = Vec::new();
    for next in segments {
        let joins = |run: &&mut Run<'a>| {
            run.whole.tag == next.tag && next.after <= run.whole.last && may_join(run, next)
        };
        match all.iter_mut().rev().take(OPEN_RUNS).find(joins) {
            Some(Run { whole, parts, changed }) => {
                if next.last > whole.last {
                    whole.last = next.last;
                    *changed = next.from;
                }
                whole.from = whole.from.min(next.from);
                whole.until = whole.until.max(next.until);
                parts.push(next);
            }
            None => all.push(Run { whole: next.clone(), parts: vec![next], changed: next.from }),
        }
    }
    all
}

/// Whether one time is so far from another that the two belong to different timed runs.
pub(super) fn is_step(one: Timestamp, other: Timestamp) -> bool {
    one.since(other).max(other.since(one)) > LONGEST_PAUSE
}

/// A time by which a backup's revision had been reached.
#[must_use]
pub fn reached(backup: &Backup) -> Timestamp {
    backup.manifest.reached()
}

impl Run<'_> {
    /// Whether the times of `next` fit the clock of this run.
    fn is_on_time(&self, next: &Segment) -> bool {
        if next.after == self.whole.last && next.last > next.after {
            return !is_step(self.whole.until, next.from);
        }
        // The segment is empty, or overlaps this run as another recorder's may. It must neither
        // start long after the run's end, nor end long before the run's last change.
        next.from.since(self.whole.until) <= LONGEST_PAUSE
            && self.changed.since(next.until) <= LONGEST_PAUSE
    }

    /// A time, by this run's clock, at which the cluster had reached `revision`. That is `hint` if
    /// it lies within the segments around the revision. A hint from another clock may lie outside,
    /// and a start or end of those segments is then returned.
    pub(super) fn time_of(&self, revision: i64, hint: Timestamp) -> Timestamp {
        let started = self.parts.partition_point(|part| part.after <= revision);
        let earlier = self.parts.iter().take(started).rev().skip_while(|part| part.last < revision);
        let around = Vec::from_iter(earlier.take_while(|part| part.last >= revision));
        let (Some(first), Some(last)) = (around.last(), around.first()) else {
            return self.whole.from;
        };
        match hint < first.from {
            true if first.after == revision => first.from,
            true => first.until,
            false => hint.min(last.until.max(first.until)),
        }
    }
}

/// For how long these timed runs of one lineage have recorded since a revision, which was reached
/// at about this time. A gap counts for nothing, because it cannot be told from a step of the clock.
pub(super) fn recorded_since(runs: &[Run<'_>], mut revision: i64, mut hint: Timestamp) -> Duration {
    let mut total = Duration::ZERO;
    for run in runs {
        if run.whole.last >= revision {
            total += run.whole.until.since(run.time_of(revision, hint));
            revision = run.whole.last;
            hint = run.whole.until;
        }
    }
    total
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The revisions after one and up to another, and two times in seconds.
    pub(in crate::history) fn segment(tag: &str, [after, last, from, until]: [i64; 4]) -> Segment {
        let from = Timestamp::from_seconds(from);
        let until = Timestamp::from_seconds(until);
        Segment { tag: tag.into(), after, last, from, until, is_encrypted: false }
    }

    fn sorted(all: &[[i64; 4]]) -> Vec<Segment> {
        let mut all = Vec::from_iter(all.iter().map(|numbers| segment("a", *numbers)));
        all.sort();
        all
    }

    #[track_caller]
    fn assert_runs(all: &[[i64; 4]], expected: &[[i64; 4]]) {
        let found = Vec::from_iter(timed_runs(&sorted(all)).into_iter().map(|run| run.whole));
        assert_eq!(found, sorted(expected));
    }

    #[test]
    fn a_step_of_the_clock_in_either_direction_ends_a_timed_run() {
        for later in [100, 960, 1080, 90_000] {
            let both = [[1, 3, 1000, 1060], [3, 53, later, later + 200]];
            assert_runs(&both, &both);
        }
        assert_runs(&[[1, 3, 1000, 1060], [3, 53, 1050, 1200]], &[[1, 53, 1000, 1200]]);
    }

    #[test]
    fn two_recorders_share_a_run_unless_their_clocks_differ() {
        let one = [[1, 9, 0, 3600], [9, 12, 3600, 3605]];
        let other = [[2, 4, 60, 120], [9, 9, 200, 260], [9, 11, 3598, 3603]];
        assert_runs(&[&one[..], &other].concat(), &[[1, 12, 0, 3605]]);
        let ahead = [[2, 10, 9000, 9100], [10, 13, 9100, 9105]];
        assert_runs(&[&one[..], &ahead].concat(), &[[1, 12, 0, 3605], [2, 13, 9000, 9105]]);
    }

    #[test]
    fn only_what_was_recorded_counts_as_time() {
        let all =
            sorted(&[[1, 5, 0, 100], [5, 9, 90_000, 90_050], [7, 12, 40, 60], [12, 12, 60, 70]]);
        let since = |revision, hint| {
            recorded_since(&timed_runs(&all), revision, Timestamp::from_seconds(hint)).as_secs()
        };
        assert_eq!(since(3, 30), 70 + 50 + 10);
        assert_eq!(since(3, 50_000), 50 + 10, "the snapshot's clock was ahead");
        assert_eq!(since(12, 65), 5);
        assert_eq!(since(13, 0), 0);
    }
}
