//! Decides which history of a store has the latest state. Readers, `verify`, the status and the
//! retention all use [`histories`]. There is no I/O here.
//!
//! 1. One etcd is one history, whichever process writes it. A writer names the series that it continues.
//! 2. Two histories never share a name.
//! 3. Only a written claim replaces a history.
//! 4. A claim covers only what existed when it was made.
//! 5. The latest history is the only one that is not replaced. With several or none, readers ask.
//!
//! `placement` decides what a writer writes. `legacy` supplies it for the manifests that lack it.

use std::collections::BTreeSet;

use etcd_operator_types::Timestamp;

use super::legacy;
use super::series::{Mark, Series};
use super::tag::{SeriesId, short_name};
use super::timeline::LONGEST_PAUSE;
use crate::descent::Claim;
use crate::manifest::Manifest;

/// The life of one etcd, in which each revision number stands for one write.
pub(super) struct History<'a> {
    /// What `--history` and `supersedes` take.
    pub(super) name: String,
    pub(super) series: Vec<Series<'a>>,
    /// The series that gives the history its name.
    pub(super) id: SeriesId,
    /// The snapshot with the highest revision.
    pub(super) newest: &'a Manifest,
    pub(super) first: Mark,
    pub(super) last: Mark,
    /// The claims that it makes on other histories, oldest first.
    pub(super) claims: BTreeSet<Claim>,
    /// Whether it may have the latest state.
    pub(super) is_candidate: bool,
    /// Whether the administrator has given it up, even if it was written again since.
    pub(super) is_superseded: bool,
}

/// Joins the series into histories, and finds the candidates. Those come last.
pub(super) fn histories(all: Vec<Series<'_>>) -> Vec<History<'_>> {
    let joined = legacy::descent::join(join(all));
    let mut histories = Vec::from_iter(joined.into_iter().filter_map(History::new));
    let names = Vec::from_iter(histories.iter().map(|own| own.unique_name(&histories)));
    let claims = Vec::from_iter(histories.iter().map(|own| own.claims_among(&histories)));
    let all_claims = BTreeSet::from_iter(claims.iter().flatten().cloned());
    for ((history, name), claims) in histories.iter_mut().zip(names).zip(claims) {
        history.name = name;
        history.claims = claims;
        // A writer lists only the newest snapshots, so its claim may name only some of the series.
        let on_history =
            Vec::from_iter(all_claims.iter().filter(|claim| history.is_subject_of(claim)));
        let is_covered = |series: &Series<'_>| {
            // A claim that names the series has the time of that writer's clock, so only it counts.
            let is_named = on_history.iter().any(|claim| claim.history == series.long_name);
            let applies = |claim: &Claim| !is_named || claim.history == series.long_name;
            on_history.iter().any(|claim| applies(claim) && series.is_covered_by(claim))
        };
        history.is_candidate = !history.series.iter().all(is_covered);
        history.is_superseded = on_history.iter().any(|claim| claim.superseded);
    }
    let candidates = histories.iter().filter(|history| history.is_candidate).count();
    for history in &mut histories {
        history.is_candidate |= candidates == 0;
        history.is_superseded &= !(history.is_candidate && candidates == 1);
    }
    sort(&mut histories);
    histories
}

/// Groups the series that continue one another.
fn join(all: Vec<Series<'_>>) -> Vec<Vec<Series<'_>>> {
    let mut groups = Vec::<Vec<Series<'_>>>::new();
    for series in all {
        let is_linked = |other: &Series<'_>| series.continues(other) || other.continues(&series);
        let linked = groups.extract_if(.., |group| group.iter().any(is_linked));
        let mut group = Vec::from_iter(linked.flatten());
        group.push(series);
        groups.push(group);
    }
    groups
}

/// The order decides which of several abandoned histories a revision means, and never the latest
/// state. Lineages and numbers order the histories where they can, and times order the rest.
fn sort(histories: &mut [History<'_>]) {
    let starts = Vec::from_iter(
        histories.iter().map(|history| (history.id.cluster.clone(), history.first.time)),
    );
    histories.sort_by_cached_key(|history| {
        let own = &history.id.cluster;
        let of_same_id = || starts.iter().filter(|(other, _)| other.cluster_id == own.cluster_id);
        let lineage = of_same_id().map(|(other, _)| other.lineage).max();
        let start = of_same_id().map(|(_, time)| *time).min();
        let standing = (history.is_candidate, !history.is_superseded);
        (standing, lineage, start, history.id.number, history.first.time)
    });
}

/// The history that a name stands for. A short name that several histories have stands for none.
pub(super) fn named<'h, 'a>(histories: &'h [History<'a>], name: &str) -> Option<&'h History<'a>> {
    let mut found = histories.iter().filter(|history| history.has_name(name));
    found.next().filter(|_| found.next().is_none())
}

impl<'a> History<'a> {
    fn new(series: Vec<Series<'a>>) -> Option<Self> {
        // An EtcdCluster's series is preferred, because its UID leads to the saved keys.
        let main = series.iter().max_by_key(|one| (!one.newest.cluster.is_empty(), one.last))?;
        Some(Self {
            name: String::new(),
            id: main.id.clone(),
            newest: series.iter().map(|one| one.newest).max_by_key(|last| Mark::of(last))?,
            first: series.iter().map(|one| one.first).min()?,
            last: series.iter().map(|one| one.last).max()?,
            series,
            claims: BTreeSet::new(),
            is_candidate: true,
            is_superseded: false,
        })
    }

    fn unique_name(&self, all: &[Self]) -> String {
        let short = self.id.name();
        if named(all, &short).is_some() { short } else { self.id.long_name() }
    }

    fn claims_among(&self, all: &[Self]) -> BTreeSet<Claim> {
        let descents = self.series.iter().flat_map(Series::descents);
        let written = BTreeSet::from_iter(descents.flat_map(|descent| &descent.replaces));
        let claims = written.into_iter().cloned().chain(legacy::descent::claims(self, all));
        claims.filter(|claim| !claim.assumed && !self.is_subject_of(claim)).collect()
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = &'a Manifest> {
        self.series.iter().flat_map(|series| series.snapshots.iter().copied())
    }

    /// The UID of its Namespace kube-system, if a snapshot has told it.
    pub(super) fn kubernetes(&self) -> Option<&'a str> {
        self.snapshots().find_map(|snapshot| snapshot.descent.as_ref()?.kubernetes_uid.as_deref())
    }

    /// See [`crate::descent::Descent::rivals_before`].
    pub(super) fn rivals_before(&self) -> Option<Timestamp> {
        self.newest.descent.as_ref()?.rivals_before
    }

    pub(super) fn has(&self, id: &SeriesId) -> bool {
        self.series.iter().any(|series| series.id == *id)
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.series.iter().any(|series| series.long_name == name || series.id.name() == name)
    }

    /// Whether one of its writers continues a series with this number, of which no manifest is left.
    pub(super) fn continues_lost(&self, number: u32) -> bool {
        let ending = format!(".{number}");
        let descents = self.series.iter().flat_map(Series::descents);
        let mut continued = descents.flat_map(|descent| &descent.continues);
        continued.any(|name| short_name(name).ends_with(&ending) && !self.has_name(name))
    }

    pub(super) fn is_subject_of(&self, claim: &Claim) -> bool {
        self.series.iter().any(|series| series.long_name == claim.history)
    }

    /// The claims that cover what each of its writers has stored.
    pub(super) fn claims_on(&self, cause: Cause) -> impl Iterator<Item = Claim> {
        self.series.iter().map(move |series| Claim {
            time: match cause {
                // The last segments from before a restore may still be on their way.
                Cause::Restore => series.last.time + LONGEST_PAUSE,
                // The other writer's clock may be ahead.
                Cause::Supersedes(now) => now.max(series.last.time),
            },
            revision: series.last.revision,
            history: series.long_name.clone(),
            superseded: cause != Cause::Restore,
            assumed: false,
        })
    }
}

/// Why a history is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The operator has restored, recovered, rebuilt or salvaged its etcd.
    Restore,
    /// The administrator has named it, and a writer has stored that at this time.
    Supersedes(Timestamp),
}

#[cfg(test)]
mod tests;
