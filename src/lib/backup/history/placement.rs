//! Decides to which history a new snapshot belongs, and which claims it carries. The result goes into
//! the snapshot's manifest, from which `latest` reads it. There is no I/O here.

use std::collections::BTreeSet;

use etcd_operator_types::Timestamp;

use super::latest::{Cause, History, Identity, grace, named};
use super::series::Series;
use super::tag::SeriesId;
use super::timeline::LONGEST_PAUSE;
use crate::descent::{Claim, Descent};
use crate::manifest::ClusterLineage;

/// The most claims in a manifest, whose size is limited. Older ones stay in older manifests.
const MOST_CLAIMS: usize = 100;

/// What a writer knows of the etcd that it backs up.
pub(super) struct Writer<'a> {
    pub(super) cluster: ClusterLineage,
    pub(super) identity: Identity,
    pub(super) revision: i64,
    /// Whether etcd's status shows that it has started from restored data.
    pub(super) is_restored: bool,
    /// By how much the revision exceeds the Raft index. Only a restore raises that.
    pub(super) lead: i64,
    /// The names of the histories that the administrator gives up.
    pub(super) supersedes: &'a [String],
    /// The long names of the series whose recording is known to be of another etcd.
    pub(super) contradicted: &'a [String],
}

/// The number that a snapshot gets within its writer's lineage.
#[derive(Clone, Copy)]
pub(super) enum Number {
    /// A recorder has chosen it.
    Fixed {
        number: u32,
        /// The revision after which the recorder has begun that series, if that is known.
        after: Option<i64>,
    },
    /// That of the history which etcd continues, or else this unused one.
    Free { unused: u32 },
}

impl Writer<'_> {
    /// The number and the descent of a snapshot that is taken now.
    pub(super) fn place(
        &self,
        all: &[History<'_>],
        number: Number,
        now: Timestamp,
    ) -> (u32, Descent) {
        let fitting = self.continued(all);
        let is_source_unknown =
            fitting.is_some_and(|history| self.is_source_unknown(history, all, number));
        let continued = fitting.filter(|_| !is_source_unknown);
        let (own, number, after) = match number {
            Number::Fixed { number, after } => {
                let id = SeriesId { cluster: self.cluster.clone(), number };
                // A recorder that begins a series has found that etcd has left its earlier ones.
                let of_other_writer = continued.filter(|history| self.number_in(history).is_none());
                (all.iter().find(|history| history.has(&id)).or(of_other_writer), number, after)
            }
            Number::Free { unused } => {
                let number = continued.and_then(|history| self.number_for(history, all));
                (continued, number.unwrap_or(unused), None)
            }
        };
        let mut claims = own.map(|history| history.claims.clone()).unwrap_or_default();
        let may_replace = own.is_none() && !is_source_unknown;
        let replaced = if may_replace { self.replaced(all, after) } else { Vec::new() };
        let mut rivals = Vec::new();
        for other in all.iter().filter(|other| own.is_none_or(|own| own.id != other.id)) {
            let cause = if self.names(other, all) {
                Cause::Supersedes
            } else if let Some((_, cause)) = replaced.iter().find(|(found, _)| found.id == other.id)
            {
                *cause
            } else {
                rivals.extend(other.is_candidate.then_some(other));
                continue;
            };
            claims.extend(
                other.claims_on(cause, |series| self.claim_time(cause, other, series, now)),
            );
            claims.extend(other.claims.iter().cloned());
        }
        claims.retain(|claim| own.is_none_or(|own| !own.is_subject_of(claim)));
        let rivals_before = match own {
            _ if rivals.is_empty() && claims.iter().any(|claim| claim.superseded) => None,
            Some(history) => history.rivals_before(),
            None => {
                // Segments may have shown that etcd has left a history whose manifests are lost.
                let has_left_unlisted = number > 0 && claims.is_empty() && !self.is_restored;
                (!rivals.is_empty() || has_left_unlisted).then_some(now)
            }
        };
        let others = own.iter().flat_map(|history| &history.series);
        let others = others.filter(|series| series.id.cluster != self.cluster);
        let descent = Descent {
            kubernetes_uid: self.identity.kubernetes.clone(),
            newcomer: !self.was_here_first(all) && rivals.iter().any(|rival| !rival.is_newcomer()),
            rivals_before,
            continues: others.map(|series| series.long_name.clone()).collect(),
            replaces: newest_claims(claims),
            ..Descent::default()
        };
        (number, descent)
    }

    /// Whether etcd has started afresh, and would otherwise join a history that was given up. Either
    /// that copy or its original may have been restored. So the snapshot begins a history, and that
    /// history replaces nothing.
    fn is_source_unknown(
        &self,
        fitting: &History<'_>,
        all: &[History<'_>],
        number: Number,
    ) -> bool {
        let would_join_after_new_start = match number {
            // A recorder's new series never joins an earlier series of the same recorder.
            Number::Fixed { .. } => self.number_in(fitting).is_none(),
            Number::Free { .. } => self.lead > fitting.last.revision,
        };
        would_join_after_new_start && self.is_given_up(fitting, all)
    }

    /// Up to when a claim covers a series. The other writer's clock may be ahead or behind.
    fn claim_time(
        &self,
        cause: Cause,
        replaced: &History<'_>,
        series: &Series<'_>,
        now: Timestamp,
    ) -> Timestamp {
        let grace = grace(self.cluster.lineage, replaced);
        let by_own_clock = match cause {
            Cause::Supersedes => now,
            // With a fast clock, a copy would hide what its original goes on to record.
            Cause::Restore | Cause::AssumedRestore if grace.is_zero() => {
                now.min(series.last.time + LONGEST_PAUSE)
            }
            Cause::Restore | Cause::AssumedRestore => now + grace,
        };
        by_own_clock.max(series.last.time)
    }

    /// The history that etcd continues. That is the last one with its cluster ID, if any.
    pub(super) fn continued<'h, 'a>(&self, all: &'h [History<'a>]) -> Option<&'h History<'a>> {
        let mut own = Vec::from_iter(all.iter().filter(|history| self.has_id_of(history)));
        let has_same_kubernetes = |history: &&History<'_>| {
            self.identity.has_kubernetes_of(&history.identity) == Some(true)
        };
        if own.iter().any(has_same_kubernetes) {
            own.retain(has_same_kubernetes);
        }
        let is_given_up = |history: &History<'_>| self.is_given_up(history, all);
        let last = own.iter().copied().rfind(|history| !is_given_up(history));
        // A copy that was given up must not pass for a restore, which would replace the original. And
        // an original returns to its history if a restored copy has begun a later one. An original
        // that was once restored itself is known by a history that has gone on beside the copy's.
        let may_return = |history: &&History<'_>| {
            let is_after_copy = last.is_some_and(|last| last.newest.restored);
            let was_never_restored = !self.is_restored && !history.newest.restored;
            // `lead` comes from the bumps of earlier restores, so the original's `lead` is below the
            // revisions that the original has backed up. An etcd with a greater `lead` is a new copy.
            let has_gone_on = history.is_candidate && self.lead <= history.last.revision;
            is_given_up(history) || is_after_copy && (was_never_restored || has_gone_on)
        };
        let earlier = own.iter().copied().rev().filter(may_return);
        // A restored etcd that has replaced nothing must not draw the original away from the history
        // that the administrator has chosen.
        let is_still_chosen = |history: &&History<'_>| {
            let is_claimed_by =
                |last: &History<'_>| last.claims.iter().any(|claim| history.is_subject_of(claim));
            let has_superseded = history.claims.iter().any(|claim| claim.superseded);
            has_superseded
                && history.is_candidate
                && !is_given_up(history)
                && !last.is_some_and(is_claimed_by)
        };
        let chosen = earlier.clone().filter(is_still_chosen);
        chosen.chain(last).chain(earlier).find(|history| self.can_continue(history))
    }

    /// Whether a recorder that is new here would share this number with a history that it does not join.
    pub(super) fn is_taken(&self, number: u32, all: &[History<'_>]) -> bool {
        let fixed = Number::Fixed { number, after: None };
        let joined =
            self.continued(all).filter(|history| !self.is_source_unknown(history, all, fixed));
        let mut of_same_id = all.iter().filter(|history| self.has_id_of(history));
        joined.is_none() && of_same_id.any(|history| history.id.number == number)
    }

    /// Whether nothing shows that etcd has left a history.
    pub(super) fn can_continue(&self, history: &History<'_>) -> bool {
        self.revision >= history.last.revision
            && self.identity.has_kubernetes_of(&history.identity) != Some(false)
            && !(self.is_restored && history.newest.is_of_original())
            && !self.contradicted.iter().any(|name| history.has_name(name))
    }

    pub(super) fn has_id_of(&self, history: &History<'_>) -> bool {
        history.id.cluster.cluster_id == self.cluster.cluster_id
    }

    fn is_given_up(&self, history: &History<'_>, all: &[History<'_>]) -> bool {
        history.is_superseded || self.names(history, all)
    }

    fn names(&self, history: &History<'_>, all: &[History<'_>]) -> bool {
        self.supersedes
            .iter()
            .filter_map(|name| named(all, name))
            .any(|found| found.id == history.id)
    }

    pub(super) fn number_in(&self, history: &History<'_>) -> Option<u32> {
        let own = history.series.iter().filter(|series| series.id.cluster == self.cluster);
        own.map(|series| series.id.number).max()
    }

    /// A writer that joins a history takes its number, unless its own numbers would then not rise.
    fn number_for(&self, history: &History<'_>, all: &[History<'_>]) -> Option<u32> {
        let highest = all.iter().filter_map(|other| self.number_in(other)).max();
        self.number_in(history).or(Some(history.id.number).filter(|number| Some(*number) > highest))
    }
}

/// The last claim of each kind on each series, newest first.
fn newest_claims(all: BTreeSet<Claim>) -> Vec<Claim> {
    let mut seen = BTreeSet::new();
    let is_last = |claim: &Claim| seen.insert((claim.history.clone(), claim.superseded));
    all.into_iter().rev().filter(is_last).take(MOST_CLAIMS).collect()
}
