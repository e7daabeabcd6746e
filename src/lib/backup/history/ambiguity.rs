//! A store's latest state is *ambiguous* if several histories may have it (see `latest`). This module
//! has the question that readers then ask, and the files that the retention keeps until the answer.

use std::collections::BTreeSet;

use etcd_operator_types::Bytes;
use jiff::tz::TimeZone;

use super::catalog::Catalog;
use super::latest::{History, named};
use super::moment::Moment;
use super::segment::Segment;
use super::series::Mark;
use super::tag::{SeriesId, tag_of};
use super::timeline::LONGEST_PAUSE;
use crate::error::Error;
use crate::manifest::{Manifest, Name};
use crate::store::Backup;

/// The histories of which any may have the latest state.
#[derive(Clone, Debug)]
pub struct Ambiguity(Vec<Candidate>);

/// A history, with what a person knows it by.
#[derive(Clone, Debug)]
struct Candidate {
    name: String,
    series: Vec<SeriesId>,
    first: Mark,
    last: Mark,
    newest: Manifest,
}

/// The files that no retention may remove while the latest state is ambiguous.
#[derive(Default)]
pub(crate) struct Protected<'a> {
    pub(crate) snapshots: BTreeSet<Name>,
    pub(super) segments: BTreeSet<&'a Segment>,
}

impl Catalog {
    /// The doubt about the latest state, if there is one.
    #[must_use]
    pub fn ambiguity(&self) -> Option<Ambiguity> {
        let histories = self.histories();
        let candidates = histories.iter().filter(|history| history.is_candidate);
        let candidates = Vec::from_iter(candidates.map(Candidate::of));
        (candidates.len() > 1).then_some(Ambiguity(candidates))
    }

    /// Checks that the store has only one latest state.
    ///
    /// # Errors
    /// When it is ambiguous. The text names the candidates, with their times in `zone`.
    pub fn check_latest(&self, zone: &TimeZone) -> Result<(), Error> {
        self.ambiguity().map_or(Ok(()), |ambiguity| Err(Error::Config(ambiguity.question(zone))))
    }

    /// Whether a recorder's next snapshot would supersede a candidate. A claim on a copy that still
    /// writes is not renewed, because the recorder would take one snapshot after the other.
    pub(super) fn lacks_claim(&self, tag: &str, supersedes: &[String]) -> bool {
        if supersedes.is_empty() {
            return false;
        }
        let histories = self.histories();
        let Some(id) = self.series_of_tag(tag) else { return false };
        let Some(own) = histories.iter().find(|history| history.has(&id)) else { return false };
        supersedes.iter().filter_map(|name| named(&histories, name)).any(|other| {
            let was_named =
                own.claims.iter().any(|claim| claim.superseded && other.is_subject_of(claim));
            let has_stopped = own.last.time.since(other.last.time) > LONGEST_PAUSE;
            other.is_candidate && other.id != own.id && (!was_named || has_stopped)
        })
    }

    /// The last state of each candidate. `recorded` is the series of a calling recorder, whose newest
    /// snapshot stays anyway.
    pub(super) fn protected_beside(&self, recorded: Option<&SeriesId>) -> Protected<'_> {
        let mut protected = Protected::default();
        let histories = self.histories();
        let candidates = || histories.iter().filter(|history| history.is_candidate);
        if candidates().count() < 2 {
            return protected;
        }
        for history in &histories {
            // The candidate that has replaced a history may be a rehearsal. Only the administrator's
            // own claim is certain while the doubt lasts.
            let is_kept = if history.is_candidate {
                !recorded.is_some_and(|id| history.has(id))
            } else {
                !history.is_superseded
            };
            for series in &history.series {
                if is_kept {
                    self.protect_end(&series.id, &mut protected);
                }
                // Without a descent, only its start shows that a history is not part of another.
                if series.is_legacy() {
                    self.protect_start(&series.id, &mut protected);
                }
            }
        }
        protected
    }

    pub(crate) fn protected(&self) -> Protected<'_> {
        self.protected_beside(None)
    }

    /// The snapshots that would be protected if any two series were candidates. A manifest that cannot
    /// be read may be the evidence of that.
    pub(crate) fn protected_in_doubt(&self) -> Protected<'_> {
        let mut protected = Protected::default();
        let all = self.series_ids();
        for (earlier, later) in all.iter().zip(all.iter().skip(1)) {
            self.protect_end(earlier, &mut protected);
            self.protect_start(later, &mut protected);
        }
        protected
    }

    fn protect_start<'a>(&'a self, series: &SeriesId, protected: &mut Protected<'a>) {
        let backups = self.backups_in(series);
        let first = backups.iter().min_by_key(|backup| backup.manifest.revision);
        protected.snapshots.extend(first.map(|backup| backup.name.clone()));
        let segments = self.segments_beside(&backups);
        protected.segments.extend(segments.min_by_key(|segment| (segment.after, segment.from)));
    }

    /// Protects a writer's last snapshot with the changes since. Only its own snapshot is a base for a
    /// writer's segments.
    fn protect_end<'a>(&'a self, series: &SeriesId, protected: &mut Protected<'a>) {
        let backups = self.backups_in(series);
        let Some(last) = backups.last() else { return };
        protected.snapshots.insert(last.name.clone());
        let taken = Mark::of(&last.manifest);
        let since = self
            .segments_beside(&backups)
            .filter(|segment| segment.last > taken.revision || segment.until >= taken.time);
        protected.segments.extend(since);
    }

    fn backups_in(&self, series: &SeriesId) -> Vec<&Backup> {
        self.backups.iter().filter(|backup| SeriesId::of(&backup.manifest) == *series).collect()
    }

    /// The segments under the tags of these snapshots.
    fn segments_beside<'a>(
        &'a self,
        backups: &[&Backup],
    ) -> impl Iterator<Item = &'a Segment> + use<'a> {
        let tags = backups.iter().map(|backup| tag_of(&backup.manifest));
        BTreeSet::from_iter(tags).into_iter().flat_map(|tag| self.segments_of(&tag))
    }
}

impl Candidate {
    fn of(history: &History<'_>) -> Self {
        Self {
            name: history.name.clone(),
            series: history.series.iter().map(|series| series.id.clone()).collect(),
            first: history.first,
            last: history.last,
            newest: history.newest.clone(),
        }
    }

    fn describe(&self, zone: &TimeZone) -> String {
        let Self { name, first, last, newest, .. } = self;
        let member = match &newest.descent {
            Some(descent) if !descent.member.is_empty() => descent.member.clone(),
            Some(_) | None => format!("member {}", newest.member_id),
        };
        let from = Moment::Time(first.time.min(last.time)).describe(zone);
        let until = Moment::Time(last.time).describe(zone);
        let size = Bytes(newest.db_bytes);
        format!(
            "--history {name}  on {member}, from {from} to {until}, up to revision {}, database {size}",
            last.revision
        )
    }
}

impl Ambiguity {
    /// The names of the candidates, as `--history` takes them.
    #[must_use]
    pub fn candidates(&self) -> Vec<String> {
        self.0.iter().map(|candidate| candidate.name.clone()).collect()
    }

    /// What a reader is asked.
    #[must_use]
    pub fn question(&self, zone: &TimeZone) -> String {
        let lines = Vec::from_iter(self.0.iter().map(|candidate| candidate.describe(zone)));
        format!(
            "the latest state is ambiguous. Choose the history that you kept working with:\n  {}\n\
             In an EtcdRestore, that is spec.history. To settle this for good, see {}",
            lines.join("\n  "),
            etcd_operator_types::links::AMBIGUOUS_BACKUP
        )
    }

    /// What the writer of a snapshot reports.
    #[must_use]
    pub fn summary_for(&self, snapshot: &Manifest) -> String {
        self.summary(&SeriesId::of(snapshot))
    }

    /// What the writer of a series reports. It has no times, so it changes seldom.
    pub(super) fn summary(&self, series: &SeriesId) -> String {
        let own = self.0.iter().find(|candidate| candidate.series.contains(series));
        let own = own.map_or_else(|| series.name(), |candidate| candidate.name.clone());
        let mut others = self.candidates();
        others.retain(|name| *name != own);
        format!(
            "the latest state is ambiguous: this etcd has the history {own}, and the backups also \
             have {}. Compare them with `etcd-operator snapshot list`. If this etcd has the right \
             data, name the others in spec.supersedes, or with `snapshot save --supersede`",
            others.join(", ")
        )
    }
}
