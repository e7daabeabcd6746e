//! Releases up to 0.6.0 wrote no descent. This module reads their manifests as the links and the
//! claims that a writer would have stored. The next snapshot writes the result down.

use std::cmp::Reverse;

use crate::descent::Claim;
use crate::history::latest::{Cause, History};
use crate::history::series::{Mark, Series};
use crate::history::timeline::LONGEST_PAUSE;
use crate::manifest::Manifest;

impl Series<'_> {
    /// Whether its oldest snapshot has no descent.
    pub(in crate::history) fn is_legacy(&self) -> bool {
        self.snapshots.first().is_some_and(|oldest| oldest.descent.is_none())
    }
}

/// Joins the series of different writers that have one cluster ID, and whose revisions never fall.
/// A series may span a restore that it has not noticed, so it joins the history in which it ends.
pub(in crate::history) fn join(mut groups: Vec<Vec<Series<'_>>>) -> Vec<Vec<Series<'_>>> {
    groups.sort_by_key(|group| Reverse(group.iter().map(|series| series.last.time).max()));
    let mut joined = Vec::<Vec<Series<'_>>>::new();
    for group in groups {
        match joined.iter_mut().find(|other| are_one_etcd(&group, other)) {
            Some(other) => other.extend(group),
            None => joined.push(group),
        }
    }
    joined
}

fn are_one_etcd(one: &[Series<'_>], other: &[Series<'_>]) -> bool {
    let start = |group: &[Series<'_>]| group.iter().map(|series| series.first.time).min();
    let later = if start(one) > start(other) { one } else { other };
    let fits = |left: &Series<'_>, right: &Series<'_>| {
        left.id.cluster.cluster_id == right.id.cluster.cluster_id
            && left.id.cluster.cluster_uid != right.id.cluster.cluster_uid
    };
    later.iter().all(Series::is_legacy)
        && one.iter().all(|left| other.iter().all(|right| fits(left, right)))
        && !has_fall(one.iter().chain(other))
}

/// Whether a file has a lower revision than a file from well before it. A snapshot's time is read
/// before its revision, so two writers that start together may seem to show a fall.
fn has_fall<'s, 'a: 's>(all: impl Iterator<Item = &'s Series<'a>>) -> bool {
    let mut marks = Vec::new();
    for series in all {
        marks.extend(series.snapshots.iter().map(|snapshot| Mark::of(snapshot)));
        marks.push(series.last);
    }
    marks.sort_unstable_by_key(|mark| mark.time);
    let mut highest = 0;
    let mut older = marks.iter().peekable();
    marks.iter().any(|mark| {
        while let Some(earlier) = older.next_if(|other| other.time + LONGEST_PAUSE < mark.time) {
            highest = highest.max(earlier.revision);
        }
        mark.revision < highest
    })
}

/// The claims that a history's older manifests stand for.
pub(in crate::history) fn claims(own: &History<'_>, all: &[History<'_>]) -> Vec<Claim> {
    let mut claims = Vec::new();
    let until = |time| move |claim| Claim { time, ..claim };
    for other in all.iter().filter(|other| other.id != own.id) {
        // These names are not dated, so two histories that name each other settle nothing.
        if let Some(snapshot) = superseding(own, other)
            && superseding(other, own).is_none()
        {
            let time = snapshot.reached();
            claims.extend(other.claims_on(Cause::Supersedes(time)).map(until(time)));
        }
        for later in own.series.iter().filter(|series| series.is_legacy()) {
            if other.series.iter().any(|earlier| replaces(later, earlier)) {
                let time = later.first.time + LONGEST_PAUSE;
                claims.extend(other.claims_on(Cause::Restore).map(until(time)));
            }
        }
    }
    claims
}

/// A higher lineage is a claim. So is a writer's next number, if it has the mark of a restore. Format 4
/// had no such mark, so there the next number counts if the revision has not fallen.
fn replaces(later: &Series<'_>, earlier: &Series<'_>) -> bool {
    let own = &later.id.cluster;
    let other = &earlier.id.cluster;
    if own != other {
        return own.cluster_uid == other.cluster_uid && own.lineage > other.lineage;
    }
    let is_marked = later.snapshots.iter().any(|snapshot| snapshot.restored);
    match later.id.number.checked_sub(earlier.id.number) {
        Some(1) => is_marked || later.first.revision >= earlier.last.revision,
        Some(_) => is_marked,
        None => false,
    }
}

/// The last older manifest of a history that supersedes another history.
fn superseding<'a>(own: &History<'a>, other: &History<'_>) -> Option<&'a Manifest> {
    own.snapshots()
        .filter(|snapshot| snapshot.descent.is_none())
        .filter(|snapshot| snapshot.supersedes.iter().any(|name| other.has_name(name)))
        .max_by_key(|snapshot| snapshot.taken)
}
