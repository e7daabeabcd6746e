//! Decides to which history a new snapshot belongs, and which histories it replaces. The result goes
//! into the snapshot's manifest, from which `latest` reads it. There is no I/O here.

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
    /// The series whose recording is known to be of another etcd.
    pub(super) contradicted: &'a [SeriesId],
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
        let continued = self.continued(all);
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
        let mut rivals = Vec::new();
        for other in all.iter().filter(|other| own.is_none_or(|own| own.id != other.id)) {
            let cause = if self.names(other, all) {
                Cause::Supersedes
            } else if own.is_none() && self.replaces(other, all, after) {
                Cause::Restore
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
        let others = own.iter().flat_map(|history| &history.series);
        let others = others.filter(|series| series.id.cluster != self.cluster);
        let descent = Descent {
            kubernetes_uid: self.identity.kubernetes.clone(),
            newcomer: !self.was_here_first(all) && rivals.iter().any(|rival| !is_newcomer(rival)),
            continues: others.map(|series| series.long_name.clone()).collect(),
            replaces: newest_claims(claims),
            ..Descent::default()
        };
        (number, descent)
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
            Cause::Restore if grace.is_zero() => now.min(series.last.time + LONGEST_PAUSE),
            Cause::Restore => now + grace,
        };
        by_own_clock.max(series.last.time)
    }

    /// The history that etcd continues. That is the last one with its cluster ID, if any.
    pub(super) fn continued<'h, 'a>(&self, all: &'h [History<'a>]) -> Option<&'h History<'a>> {
        let mut own = Vec::from_iter(all.iter().filter(|history| self.has_id_of(history)));
        let has_same_kubernetes = |history: &&History<'_>| {
            self.identity.has_kubernetes_of(&Identity::of(history)) == Some(true)
        };
        if own.iter().any(has_same_kubernetes) {
            own.retain(has_same_kubernetes);
        }
        let is_given_up = |history: &History<'_>| history.is_superseded || self.names(history, all);
        let last = own.iter().copied().rfind(|history| !is_given_up(history));
        // A copy that was given up must not begin a history, which would replace the original. And
        // an original returns to its history if a restored copy has begun a later one.
        let may_return = |history: &&History<'_>| {
            let is_after_copy = last.is_some_and(|last| last.newest.restored);
            is_given_up(history) || is_after_copy && !self.is_restored && !history.newest.restored
        };
        let earlier = own.iter().copied().rev().filter(may_return);
        last.into_iter().chain(earlier).find(|history| self.can_continue(history))
    }

    /// Whether nothing shows that etcd has left a history.
    pub(super) fn can_continue(&self, history: &History<'_>) -> bool {
        self.revision >= history.last.revision
            && self.identity.has_kubernetes_of(&Identity::of(history)) != Some(false)
            && !(self.is_restored && history.newest.is_of_original())
            && !self.contradicted.iter().any(|series| history.has(series))
    }

    pub(super) fn has_id_of(&self, history: &History<'_>) -> bool {
        history.id.cluster.cluster_id == self.cluster.cluster_id
    }

    fn names(&self, history: &History<'_>, all: &[History<'_>]) -> bool {
        self.supersedes
            .iter()
            .filter_map(|name| named(all, name))
            .any(|found| found.id == history.id)
    }

    fn number_in(&self, history: &History<'_>) -> Option<u32> {
        let own = history.series.iter().filter(|series| series.id.cluster == self.cluster);
        own.map(|series| series.id.number).max()
    }

    /// A writer that joins a history takes its number, unless its own numbers would then not rise.
    fn number_for(&self, history: &History<'_>, all: &[History<'_>]) -> Option<u32> {
        let highest = all.iter().filter_map(|other| self.number_in(other)).max();
        self.number_in(history).or(Some(history.id.number).filter(|number| Some(*number) > highest))
    }

    /// Whether the first snapshot of a new history replaces another. This is judged only once.
    fn replaces(&self, other: &History<'_>, all: &[History<'_>], after: Option<i64>) -> bool {
        let identity = Identity::of(other);
        if !self.identity.may_be(&identity) {
            // A blank cluster must never replace the lost one, but the lost one's restore ends the doubt.
            return is_newcomer(other)
                && self.was_here_first(all)
                && !self.has_run_beside(other, all)
                && self.is_restore(all);
        }
        // A restore keeps kube-system, so this is another etcd, such as one for Events.
        let is_unmanaged = self.identity.etcd_cluster.is_none();
        if is_unmanaged && self.identity.kubernetes.is_none() && identity.kubernetes.is_some() {
            return false;
        }
        // A recorder also begins a series if it cannot compare an etcd that has not changed.
        let is_unchanged = self.number_in(other).is_some() && after == Some(other.last.revision);
        is_unchanged || self.is_restore(all)
    }

    fn is_restore(&self, all: &[History<'_>]) -> bool {
        let own = all.iter().filter(|history| self.identity.may_be(&Identity::of(history)));
        let lineage = own.map(|history| history.id.cluster.lineage).max();
        lineage.is_some_and(|lineage| self.cluster.lineage > lineage)
            || self.is_restored && !self.may_be_returning_copy(all)
    }

    /// Without a recording, an original that passes its copy's snapshot looks like that copy once the
    /// mark of the restore has worn off, and joins the copy's history. If the copy then writes again,
    /// it looks like a second restore, and must not replace the original.
    fn may_be_returning_copy(&self, all: &[History<'_>]) -> bool {
        let mut own = all.iter().rev().filter(|history| self.has_id_of(history));
        let Some(last) = own.next().filter(|last| last.is_candidate) else { return false };
        let snapshots = last.series.iter().flat_map(|series| &series.snapshots);
        let marked = snapshots.filter(|snapshot| snapshot.restored);
        let marked = marked.map(|snapshot| snapshot.revision).max();
        // The lead of a copy never grows, and a bump exceeds it.
        marked.is_some_and(|revision| revision <= self.revision && self.lead <= revision)
            && !last.newest.restored
            && !last.series.iter().flat_map(Series::descents).any(|descent| descent.recorded)
            && own.any(|earlier| {
                !earlier.newest.restored && earlier.last.revision <= last.last.revision
            })
    }

    /// A blank cluster begins after the loss. A cluster that ran at the same time is a neighbour.
    fn has_run_beside(&self, other: &History<'_>, all: &[History<'_>]) -> bool {
        let mut own = all.iter().filter(|history| self.identity.may_be(&Identity::of(history)));
        own.any(|history| history.last.time > other.first.time)
    }

    fn was_here_first(&self, all: &[History<'_>]) -> bool {
        all.iter()
            .any(|history| !is_newcomer(history) && self.identity.may_be(&Identity::of(history)))
    }
}

pub(super) fn is_newcomer(history: &History<'_>) -> bool {
    history.newest.descent.as_ref().is_some_and(|descent| descent.newcomer)
}

/// The last claim of each kind on each series, newest first.
fn newest_claims(all: BTreeSet<Claim>) -> Vec<Claim> {
    let mut seen = BTreeSet::new();
    let is_last = |claim: &Claim| seen.insert((claim.history.clone(), claim.superseded));
    all.into_iter().rev().filter(is_last).take(MOST_CLAIMS).collect()
}
