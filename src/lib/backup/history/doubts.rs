//! Decides which window a moment means. Every reader passes [`Catalog::window_of`], so a doubt about
//! the data is refused here, and no reader has to warn of it. Each refusal names the way to go on.
//!
//! | Moment | Is refused if | The user answers with |
//! |---|---|---|
//! | The latest state | Several histories may have it | `--history` |
//! | | The store shows newer data, which is lost | `--to` |
//! | A revision | Another history has used that number, or may have | `--history`, or a time |
//! | A time | Another etcd was running then | `--history` |
//! | | The recorder's clock showed it twice | A revision |

use std::ops::RangeInclusive;

use etcd_operator_etcd::restore::REVISION_BUMP;
use etcd_operator_types::Timestamp;
use jiff::tz::TimeZone;

use super::catalog::Catalog;
use super::latest::History;
use super::moment::Moment;
use super::timeline::LONGEST_PAUSE;
use super::window::{Window, find};
use crate::descent::Claim;
use crate::error::Error;

const IN_THE_API: &str = "In an EtcdRestore, that is spec.history";

/// Another history that a moment may mean.
struct Rival {
    name: String,
    /// Its window with that moment. Without one, its etcd may still have had the moment.
    window: Option<Window>,
}

impl Catalog {
    /// The window with this moment.
    ///
    /// # Errors
    /// When there is none, the moment is ambiguous, or the newest moment is wanted and lost. The text
    /// names what to ask for instead.
    pub fn window_of(&self, moment: Moment, zone: &TimeZone) -> Result<Window, Error> {
        let all = self.windows();
        if all.is_empty()
            && let Some(why) = self.why_none_is_usable()
        {
            return Err(Error::Config(format!("there is no backup that can be restored: {why}")));
        }
        let window = find(&all, moment, zone)?;
        if moment != Moment::Latest {
            return self.check_meant(moment, &window, zone).map(|()| window);
        }
        self.check_latest(zone)?;
        match self.lost_end() {
            None => Ok(window),
            Some(why) => Err(Error::Config(format!(
                "{why}. For the last moment before, set spec.to or pass --to {}",
                window.last
            ))),
        }
    }

    /// Checks that a revision or a time means nothing but this window, if the window has it.
    ///
    /// # Errors
    /// When it may as well mean another history, or another part of this one.
    pub fn check_meant(
        &self,
        moment: Moment,
        chosen: &Window,
        zone: &TimeZone,
    ) -> Result<(), Error> {
        let histories = self.histories();
        let own = self.history_of(chosen, &histories);
        let Some(own) = own.filter(|_| chosen.distance(moment) == 0) else { return Ok(()) };
        let rival = match moment {
            Moment::Latest => None,
            Moment::Revision(at) => self.rival_for_revisions(&(at..=at), own, &histories),
            Moment::Time(time) => {
                check_clock(time, chosen, &self.windows_of(own), zone)?;
                self.rival_for_time(time, own, &histories)
            }
        };
        let Some(Rival { name: other, window }) = rival else { return Ok(()) };
        let name = &own.name;
        let chosen = chosen.describe(zone);
        Err(Error::Config(match window {
            Some(window) => format!(
                "two histories have that moment: it is in {}, and in {chosen}. Choose one with \
                 --history {other} or --history {name}. {IN_THE_API}",
                window.describe(zone)
            ),
            None => format!(
                "that moment is in {chosen}, but the history {other} may have had it too, with \
                 other data. To read the stored one, add --history {name}. {IN_THE_API}"
            ),
        }))
    }

    /// Whether some revision of a window is refused without the name of its history.
    #[must_use]
    pub fn shares_revisions(&self, window: &Window) -> bool {
        let histories = self.histories();
        let revisions = window.first..=window.last;
        let own = self.history_of(window, &histories);
        own.and_then(|own| self.rival_for_revisions(&revisions, own, &histories)).is_some()
    }

    fn rival_for_revisions(
        &self,
        revisions: &RangeInclusive<i64>,
        own: &History<'_>,
        histories: &[History<'_>],
    ) -> Option<Rival> {
        let overlaps =
            |window: &Window| window.first <= *revisions.end() && *revisions.start() <= window.last;
        let position = histories.iter().position(|history| history.name == own.name)?;
        let others = histories.iter().enumerate().filter(|(index, _)| *index != position);
        let rivals = others.filter_map(|(index, other)| {
            let window = self.windows_of(other).into_iter().rfind(overlaps);
            // The user may know the number from the etcd that runs now, although no backup has it.
            let may_have_used = (index > position || other.is_candidate)
                && other.last.revision >= *revisions.start()
                && !has_skipped_revisions_of(other, own);
            (window.is_some() || may_have_used).then(|| Rival { name: other.name.clone(), window })
        });
        rivals.max_by_key(|rival| rival.window.is_some())
    }

    fn rival_for_time(
        &self,
        time: Timestamp,
        own: &History<'_>,
        histories: &[History<'_>],
    ) -> Option<Rival> {
        let has_time = |window: &Window| window.distance(Moment::Time(time)) == 0;
        // The administrator has said that a superseded history is not the one that counts.
        let others =
            histories.iter().filter(|other| other.name != own.name && !other.is_superseded);
        let rivals = others.filter_map(|other| {
            let window = self.windows_of(other).into_iter().rfind(has_time);
            let has_run = other.is_candidate && (other.first.time..other.last.time).contains(&time);
            (window.is_some() || has_run).then(|| Rival { name: other.name.clone(), window })
        });
        rivals.max_by_key(|rival| rival.window.is_some())
    }

    fn windows_of(&self, history: &History<'_>) -> Vec<Window> {
        let mut windows = self.windows();
        windows.retain(|window| self.series_of_tag(&window.tag).is_some_and(|id| history.has(&id)));
        windows
    }
}

/// The operator's restore or recovery begins a lineage above all revisions of the earlier ones.
/// `snapshot save` counts no lineages, so there only the restore's claim shows that.
fn has_skipped_revisions_of(later: &History<'_>, earlier: &History<'_>) -> bool {
    let is_restore = |claim: &Claim| !claim.superseded && earlier.is_subject_of(claim);
    // An etcd that was never restored inherits the claims of a history that it supersedes.
    let is_above = later.first.revision > earlier.last.revision.max(REVISION_BUMP);
    let has_replaced = is_above && later.claims.iter().any(is_restore);
    let later = &later.id.cluster;
    let earlier = &earlier.id.cluster;
    has_replaced || later.cluster_uid == earlier.cluster_uid && later.lineage > earlier.lineage
}

/// Fails if an earlier window of the same history has the time too.
fn check_clock(
    time: Timestamp,
    chosen: &Window,
    of_history: &[Window],
    zone: &TimeZone,
) -> Result<(), Error> {
    let shows_time_too = |other: &&Window| {
        let common_time = other.until.min(chosen.until).since(other.from.max(chosen.from));
        other.distance(Moment::Time(time)) == 0
            && common_time > LONGEST_PAUSE
            && other.last <= chosen.first
            && other.first < chosen.last
    };
    let Some(other) = of_history.iter().find(shows_time_too) else { return Ok(()) };
    Err(Error::Config(format!(
        "the recorder's clock was set back, and showed that time twice: in {}, and in {}; name \
             a revision instead",
        other.describe(zone),
        chosen.describe(zone)
    )))
}
