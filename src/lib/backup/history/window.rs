//! The windows of a continuous backup, and the search for a moment among them.
//!
//! A *moment* is the revision or time that a user asks for. One that lies in no window is refused,
//! with an error that names the nearest windows.

use etcd_operator_api::backup::Recording;
use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::moment::Moment;
use crate::error::Error;

/// A time in which every moment can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The tag of its segments.
    pub tag: String,
    /// Its first revision.
    pub first: i64,
    /// Its last revision.
    pub last: i64,
    /// Its start.
    pub from: Timestamp,
    /// Its end.
    pub until: Timestamp,
}

impl Window {
    /// Its times in this zone, and its revisions.
    #[must_use]
    pub fn describe(&self, zone: &TimeZone) -> String {
        // The start is rounded up and the end down, so that a user can pass either to `--to`.
        let time = |seconds: u64| {
            let time = Timestamp::from_millis(seconds * 1000).to_jiff().unwrap_or_default();
            time.display_with_offset(zone.to_offset(time))
        };
        let from = self.from.as_millis().div_ceil(1000);
        let until = self.until.as_millis() / 1000;
        format!(
            "{} to {} (revisions {} to {})",
            time(from.min(until)),
            time(until),
            self.first,
            self.last
        )
    }

    pub(super) fn has(&self, revision: i64) -> bool {
        (self.first..=self.last).contains(&revision)
    }

    /// How far a moment is from it: negative before it, and positive after it.
    pub(super) fn distance(&self, moment: Moment) -> i128 {
        let outside = |at: i128, from: i128, to: i128| at - at.clamp(from, to.max(from));
        match moment {
            Moment::Latest => 0,
            Moment::Revision(at) => outside(at.into(), self.first.into(), self.last.into()),
            Moment::Time(at) => outside(
                at.as_millis().into(),
                self.from.as_millis().into(),
                self.until.as_millis().into(),
            ),
        }
    }
}

/// Checks that one of the copies has a moment, according to their reports.
///
/// # Errors
/// When none has. The text names the nearest windows.
pub fn check_reported(
    copies: &[Recording],
    moment: Moment,
    now: Timestamp,
    zone: &TimeZone,
) -> Result<(), Error> {
    let mut all = Vec::new();
    for copy in copies {
        let growing = copy.windows.last().filter(|_| copy.is_current(now));
        all.extend(copy.windows.iter().zip(copy.times(now)).map(|(window, (from, until))| {
            let is_growing = growing == Some(window);
            let last = match moment {
                // A report may be minutes old. A window that is still growing may have reached the
                // revision since, so assume that it has.
                Moment::Revision(revision) if is_growing => revision.max(window.last_revision),
                _ => window.last_revision,
            };
            Window { tag: String::new(), first: window.first_revision, last, from, until }
        }));
    }
    find(&all, moment, zone).map(drop)
}

/// The newest window with this moment. The error names the nearest ones.
pub(super) fn find(all: &[Window], moment: Moment, zone: &TimeZone) -> Result<Window, Error> {
    if let Some(window) = all.iter().rfind(|window| window.distance(moment) == 0) {
        return Ok(window.clone());
    }
    let nearest = |sign: i128| {
        let side = all.iter().filter(|window| window.distance(moment).signum() == sign);
        side.min_by_key(|window| window.distance(moment).abs()).map(|window| window.describe(zone))
    };
    Err(Error::Config(match (nearest(1), nearest(-1)) {
        (Some(before), Some(after)) => {
            format!("that moment is in a gap; the nearest windows are {before}, and {after}")
        }
        (Some(last), None) => format!("that moment is after the last window, which is {last}"),
        (None, Some(first)) => {
            format!("that moment is before the first window, which is {first}")
        }
        (None, None) => "there is no backup".into(),
    }))
}
