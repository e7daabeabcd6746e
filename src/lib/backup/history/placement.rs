//! Decides to which history a new snapshot belongs, and which claims it carries. The result goes into
//! the snapshot's manifest, from which `latest` reads it. There is no I/O here.
//!
//! What etcd shows can only *begin* a history. A claim needs a declaration: the record of a restore by
//! the operator, or the administrator's `supersedes`.

use std::collections::BTreeSet;

use etcd_operator_types::Timestamp;

use super::latest::{Cause, History, named};
use super::tag::SeriesId;
use crate::descent::{Claim, Descent};
use crate::manifest::ClusterLineage;

/// The most claims in a manifest, whose size is limited. Older ones stay in older manifests.
const MOST_CLAIMS: usize = 100;

/// What a writer knows of the etcd that it backs up.
pub(super) struct Writer<'a> {
    pub(super) cluster: ClusterLineage,
    /// Whether the UID in `cluster` is that of an EtcdCluster.
    pub(super) is_managed: bool,
    /// The UID of the Namespace kube-system.
    pub(super) kubernetes: Option<String>,
    pub(super) revision: i64,
    /// etcd's commit index, which was read after `revision`.
    pub(super) raft_index: u64,
    pub(super) raft_term: u64,
    /// The IDs of the clusters that the operator's restore has replaced with this one.
    pub(super) replaced_cluster_ids: Vec<String>,
    /// The names of the histories that the administrator gives up.
    pub(super) supersedes: &'a [String],
    /// The long names of the series that are known to have other data than etcd.
    pub(super) contradicted: Vec<String>,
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
        let (own, number) = self.own_history(all, number);
        let replaced = if own.is_none() { self.replaced_by_restore(all) } else { Vec::new() };
        let mut claims = own.map(|history| history.claims.clone()).unwrap_or_default();
        let mut has_rival = false;
        for other in all.iter().filter(|other| own.is_none_or(|own| own.id != other.id)) {
            let cause = if self.names(other, all) {
                Cause::Supersedes(now)
            } else if replaced.contains(&&other.id) {
                Cause::Restore
            } else {
                has_rival |= other.is_candidate;
                continue;
            };
            claims.extend(other.claims_on(cause));
            claims.extend(other.claims.iter().cloned());
        }
        claims.retain(|claim| own.is_none_or(|own| !own.is_subject_of(claim)));
        let rivals_before = match own {
            _ if !has_rival && claims.iter().any(|claim| claim.superseded) => None,
            Some(history) => history.rivals_before(),
            // Segments may have shown that etcd has left a history whose manifests are lost.
            None => (has_rival || number > 0 && claims.is_empty()).then_some(now),
        };
        let id = SeriesId { cluster: self.cluster.clone(), number };
        let series = own.iter().flat_map(|history| &history.series);
        let others = series.filter(|series| series.id != id);
        let descent = Descent {
            kubernetes_uid: self.kubernetes.clone(),
            raft_term: Some(self.raft_term),
            rivals_before,
            continues: others.map(|series| series.long_name.clone()).collect(),
            replaces: newest_claims(claims),
            ..Descent::default()
        };
        (number, descent)
    }

    /// The history that a snapshot joins, if any, and the snapshot's number.
    fn own_history<'h, 'a>(
        &self,
        all: &'h [History<'a>],
        number: Number,
    ) -> (Option<&'h History<'a>>, u32) {
        let continued = self.continued(all);
        match number {
            Number::Fixed { number, after } => {
                let id = SeriesId { cluster: self.cluster.clone(), number };
                // A recorder begins a series if etcd has left its earlier ones, and also if it cannot
                // compare an etcd that has not changed.
                let joined = continued.filter(|history| {
                    self.number_in(history).is_none() || after == Some(history.last.revision)
                });
                (all.iter().find(|history| history.has(&id)).or(joined), number)
            }
            Number::Free { unused } => {
                let number = continued.and_then(|history| self.number_for(history, all));
                (continued, number.unwrap_or(unused))
            }
        }
    }

    /// The histories that a restore by the operator has replaced with this etcd.
    fn replaced_by_restore<'h>(&self, all: &'h [History<'_>]) -> Vec<&'h SeriesId> {
        // The restore's record is in the data, so a later copy of this etcd has it too.
        let is_known = |history: &History<'_>| {
            self.has_id_of(history) && history.id.cluster.lineage >= self.cluster.lineage
        };
        if all.iter().any(is_known) {
            return Vec::new();
        }
        let possible = all.iter().filter(|other| other.is_candidate && self.is_successor_of(other));
        let possible = Vec::from_iter(possible.map(|history| &history.id));
        // Two etcds with the same settings have the same cluster ID. The restore has replaced only one.
        let is_only_one = |id: &&SeriesId| {
            possible
                .iter()
                .filter(|other| other.cluster.cluster_id == id.cluster.cluster_id)
                .count()
                == 1
        };
        possible.iter().copied().filter(is_only_one).collect()
    }

    fn is_successor_of(&self, history: &History<'_>) -> bool {
        let other = &history.id.cluster;
        let has_same_object = other.cluster_uid == self.cluster.cluster_uid;
        // A cluster that is installed again has the lost one's cluster ID, but other UIDs.
        let is_same_installation = match history.kubernetes() {
            Some(uid) => self.kubernetes.as_deref() == Some(uid),
            None => has_same_object || !self.is_managed || history.newest.cluster.is_empty(),
        };
        let is_declared = self.replaced_cluster_ids.contains(&other.cluster_id)
            || has_same_object && other.lineage < self.cluster.lineage;
        is_same_installation && is_declared
    }

    /// The last history that etcd can continue. An etcd never joins a history that was given up: its
    /// snapshot would otherwise take the place of that history's last state.
    pub(super) fn continued<'h, 'a>(&self, all: &'h [History<'a>]) -> Option<&'h History<'a>> {
        all.iter()
            .filter(|history| !history.is_superseded && !self.names(history, all))
            .filter(|history| self.has_id_of(history) && self.can_continue(history))
            .max_by_key(|history| history.kubernetes() == self.kubernetes.as_deref())
    }

    /// Whether a recorder that is new here would share this number with a history that it does not join.
    pub(super) fn is_taken(&self, number: u32, all: &[History<'_>]) -> bool {
        let mut of_same_id = all.iter().filter(|history| self.has_id_of(history));
        self.continued(all).is_none() && of_same_id.any(|history| history.id.number == number)
    }

    /// Whether nothing shows that etcd has left a history.
    pub(super) fn can_continue(&self, history: &History<'_>) -> bool {
        // Each revision takes an entry of the Raft log, and a restore starts that log afresh.
        let snapshot = history.newest;
        let new_revisions = self.revision.abs_diff(snapshot.revision);
        let uids = history.kubernetes().zip(self.kubernetes.as_deref());
        self.revision >= history.last.revision
            && self.raft_index >= snapshot.least_raft_index().saturating_add(new_revisions)
            && Some(self.raft_term) >= snapshot.descent.as_ref().and_then(|own| own.raft_term)
            && uids.is_none_or(|(stored, own)| stored == own)
            && !self.contradicted.iter().any(|name| history.has_name(name))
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
}

/// The last claim of each kind on each series, newest first.
fn newest_claims(all: BTreeSet<Claim>) -> Vec<Claim> {
    let mut seen = BTreeSet::new();
    let is_last = |claim: &Claim| seen.insert((claim.history.clone(), claim.superseded));
    all.into_iter().rev().filter(is_last).take(MOST_CLAIMS).collect()
}
