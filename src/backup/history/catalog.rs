//! What a store can restore, according to its manifests and the names of its segments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_operator_api::backup::Recording;
use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::moment::Moment;
use super::segment::{DIRECTORY, Segment, tag_of};
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::{Backup, Listing, Store};

/// After a longer interruption, the times of the revisions that were caught up with are unknown.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(15);

/// The backups and the segments of a store.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The backups, oldest first.
    pub backups: Vec<Backup>,
    /// The segments, each with its size.
    pub segments: BTreeMap<Segment, u64>,
    /// Why a manifest could not be read. Its backup is missing above, although it may be intact.
    pub unread: Option<Error>,
}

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
        // Both are rounded inwards, so that they can be given back as moments.
        let time = |seconds: u64| {
            let time = Timestamp::from_millis(seconds * 1000).to_jiff().unwrap_or_default();
            time.display_with_offset(zone.to_offset(time))
        };
        let (from, until) = (self.from.as_millis().div_ceil(1000), self.until.as_millis() / 1000);
        format!(
            "{} to {} (revisions {} to {})",
            time(from.min(until)),
            time(until),
            self.first,
            self.last
        )
    }

    /// How far a moment is from it: negative before it, and positive after it.
    fn distance(&self, moment: Moment) -> i128 {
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

/// Joins segments in order as long as no revision is missing. Each run is described as one segment,
/// and has its parts. With `pause`, a longer interruption ends a run too.
pub(super) fn runs<'a>(
    segments: impl IntoIterator<Item = &'a Segment>,
    pause: Option<Duration>,
) -> Vec<(Segment, Vec<&'a Segment>)> {
    let mut all: Vec<(Segment, Vec<&Segment>)> = Vec::new();
    for next in segments {
        let joins = |run: &Segment| {
            let is_prompt = pause.is_none_or(|pause| next.from.since(run.until) <= pause);
            run.tag == next.tag && next.after <= run.last && is_prompt
        };
        match all.last_mut().filter(|(run, _)| joins(run)) {
            Some((run, parts)) => {
                run.last = run.last.max(next.last);
                (run.from, run.until) = (run.from.min(next.from), run.until.max(next.until));
                parts.push(next);
            }
            None => all.push((next.clone(), vec![next])),
        }
    }
    all
}

/// The runs in which the time of each revision is known.
pub(super) fn timed_runs<'a>(
    segments: impl IntoIterator<Item = &'a Segment>,
) -> Vec<(Segment, Vec<&'a Segment>)> {
    runs(segments, Some(LONGEST_PAUSE))
}

/// A time by which a backup's revision had been reached. Its own is rounded down.
pub(super) fn reached(backup: &Backup) -> Timestamp {
    Timestamp::from_seconds(backup.manifest.taken.as_second() + 1)
}

impl Catalog {
    /// Lists a store.
    ///
    /// # Errors
    /// When it cannot be listed.
    pub async fn of(store: &Store) -> Result<Self, Error> {
        let parse = |(name, size): (String, u64)| Some((Segment::parse(&name)?, size));
        let segments = store.objects_in(DIRECTORY).await?.into_iter().filter_map(parse).collect();
        let Listing { backups, damaged, .. } = store.list().await?;
        let mut errors = damaged.into_iter().map(|(_, error)| error);
        Ok(Self { backups, segments, unread: errors.find(|it| matches!(it, Error::Store { .. })) })
    }

    /// Keeps the backups that are wanted, and the segments that may continue them.
    #[must_use]
    pub fn only(self, is_wanted: impl Fn(&Manifest) -> bool) -> Self {
        let tags =
            self.backups.iter().map(|it| &it.manifest).filter(|it| is_wanted(it)).map(tag_of);
        let tags = BTreeSet::from_iter(tags);
        self.with_tags(&tags)
    }

    pub(super) fn with_tags(mut self, tags: &BTreeSet<String>) -> Self {
        self.backups.retain(|it| tags.contains(&tag_of(&it.manifest)));
        self.segments.retain(|it, _| tags.contains(&it.tag));
        self
    }

    /// The backups with this tag, oldest first.
    pub(super) fn backups_of(&self, wanted: &str) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(move |it| tag_of(&it.manifest) == wanted)
    }

    /// The segments with this tag, in order.
    pub(super) fn segments_of(&self, tag: &str) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.keys().filter(move |it| it.tag == tag)
    }

    /// The windows, the one that ends last at the end. A backup outside of all has one of its own.
    #[must_use]
    pub fn windows(&self) -> Vec<Window> {
        let mut all = Vec::new();
        for (run, parts) in runs(self.segments.keys(), None) {
            let is_inside = |it: &&Backup| (run.after..=run.last).contains(&it.manifest.revision);
            let Some(base) = self.backups_of(&run.tag).find(is_inside) else { continue };
            for (Segment { tag, after, last, from, until, .. }, _) in timed_runs(parts) {
                let (first, from) = (after.max(base.manifest.revision), from.max(reached(base)));
                all.extend((first <= last).then(|| Window {
                    tag,
                    first,
                    last,
                    from: from.min(until),
                    until,
                }));
            }
        }
        for backup in &self.backups {
            let (tag, first) = (tag_of(&backup.manifest), backup.manifest.revision);
            if !all.iter().any(|it| it.tag == tag && (it.first..=it.last).contains(&first)) {
                all.push(Window {
                    tag,
                    first,
                    last: first,
                    from: reached(backup),
                    until: reached(backup),
                });
            }
        }
        all.sort_by_key(|window| (window.until, window.last));
        all
    }

    /// The newest window with this moment.
    ///
    /// # Errors
    /// When there is none, or two clusters have one. The text names the nearest ones.
    pub fn window_of(&self, moment: Moment, zone: &TimeZone) -> Result<Window, Error> {
        let all = self.windows();
        let window = find(&all, moment, zone)?;
        let cluster =
            |it: &Window| self.backups_of(&it.tag).next().map(|it| &it.manifest.cluster_id);
        // A cluster that was restored from this store onto other machines records into it too.
        let is_rival = |it: &&Window| {
            let overlap = it.until.min(window.until).since(it.from.max(window.from));
            overlap > LONGEST_PAUSE && it.distance(moment) == 0 && cluster(it) != cluster(&window)
        };
        match all.iter().find(is_rival) {
            None => Ok(window),
            Some(other) => {
                let named = |it: &Window| {
                    format!("{} ({DIRECTORY}/{}-*)", cluster(it).map_or("", |id| id), it.tag)
                };
                Err(Error::Config(format!(
                    "the etcd clusters {} and {} have both recorded here at that time; remove the \
                     files of the wrong one from a copy, and use that",
                    named(&window),
                    named(other)
                )))
            }
        }
    }

    /// The fewest segments with all revisions after one and up to another, if none is missing.
    pub(super) fn cover(&self, tag: &str, mut after: i64, last: i64) -> Option<Vec<&Segment>> {
        let (mut chosen, mut rest) = (Vec::new(), self.segments_of(tag).peekable());
        while after < last {
            let starting = std::iter::from_fn(|| rest.next_if(|it| it.after <= after));
            let best = starting.max_by_key(|it| it.last).filter(|it| it.last > after)?;
            after = best.last;
            chosen.push(best);
        }
        Some(chosen)
    }
}

/// Waits until the store has a moment, which may be only seconds old.
///
/// # Errors
/// As for [`Catalog::window_of`], once a recorder on a busy machine would have stored it.
pub async fn until_recorded(store: &Store, moment: Moment, zone: &TimeZone) -> Result<(), Error> {
    let started = tokio::time::Instant::now();
    loop {
        match Catalog::of(store).await?.window_of(moment, zone) {
            Err(_) if started.elapsed() < 2 * super::RECORDING_DELAY => {
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            found => return found.map(drop),
        }
    }
}

/// Checks that one of the copies has a moment, according to their reports.
///
/// # Errors
/// As for [`Catalog::window_of`].
pub fn check_reported(
    copies: &[Recording],
    moment: Moment,
    now: Timestamp,
    zone: &TimeZone,
) -> Result<(), Error> {
    let mut all = Vec::new();
    for copy in copies {
        all.extend(copy.windows.iter().zip(copy.times(now)).map(|(it, (from, until))| {
            let last = match moment {
                // The report is some minutes old.
                Moment::Revision(revision) if until >= now => revision.max(it.last_revision),
                _ => it.last_revision,
            };
            Window { tag: String::new(), first: it.first_revision, last, from, until }
        }));
    }
    find(&all, moment, zone).map(drop)
}

fn find(all: &[Window], moment: Moment, zone: &TimeZone) -> Result<Window, Error> {
    if let Some(window) = all.iter().rfind(|it| it.distance(moment) == 0) {
        return Ok(window.clone());
    }
    let nearest = |sign: i128| {
        let side = all.iter().filter(|it| it.distance(moment).signum() == sign);
        side.min_by_key(|it| it.distance(moment).abs()).map(|it| it.describe(zone))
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
