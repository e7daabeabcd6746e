//! Recognises churn: the changes that clients such as a CI system or a network plugin make all the time.
//!
//! No product is known by name. The evidence is how a *family* behaves: the objects of one resource
//! and one namespace whose names differ only in numbers and generated parts. `turnover` finds the
//! families whose members keep being replaced, `pods` those that have a member for each pod, and
//! `edits` the creations and updates that belong to churn.
//!
//! Without evidence a change is not churn, because hiding an accident is worse than listing routine.
//!
//! `history` hides a deletion that is churn, and `undelete` skips it unless the user names the
//! object or its deletion follows from an accident.

mod edits;
mod family;
mod pods;
mod turnover;

use std::collections::{HashMap, HashSet};

use etcd_operator_types::Timestamp;

pub(crate) use self::edits::mark_edits;
use self::family::{Family, FamilyName};
use self::turnover::Turnover;
use crate::cause::causes;
use crate::change::Deletion;
use crate::key::Key;

/// An object that still exists at the end of the history.
pub(crate) struct Survivor {
    pub(crate) key: Key,
    /// The revision at which it was created, or 0 if that was before the history.
    pub(crate) created: i64,
}

/// Sets `is_churn`. The deletions must be sorted by `began`.
pub(crate) fn mark_deletions(all: &mut [Deletion], survivors: &[Survivor], pod_ends: &[Timestamp]) {
    let owners: HashSet<&String> = all.iter().flat_map(Deletion::owners).collect();
    let mut churn = HashSet::new();
    // Wholly random names each form a family of one. So the families that show no churn are pooled
    // by resource and namespace, and judged again.
    let mut rests = HashMap::<FamilyName<'_>, Family<'_>>::new();
    for (name, family) in families(all, survivors) {
        let turnover = Turnover::of(&family);
        churn.extend(pods::ended_with_pods(&family, &turnover, pod_ends, &owners));
        if turnover.is_steady() {
            churn.extend(turnover.usual_deletions());
        } else {
            rests.entry(name.with_any_pattern()).or_default().absorb(family);
        }
    }
    for rest in rests.values() {
        churn.extend(Turnover::of(rest).usual_deletions_of_unlike_names());
    }
    for (index, deletion) in all.iter_mut().enumerate() {
        deletion.is_churn = churn.contains(&index);
    }
}

fn families<'a>(
    all: &'a [Deletion],
    survivors: &'a [Survivor],
) -> HashMap<FamilyName<'a>, Family<'a>> {
    let mut families = HashMap::<FamilyName<'_>, Family<'_>>::new();
    for ((index, deletion), causes) in all.iter().enumerate().zip(causes(all)) {
        // Helm's objects, the objects that Kubernetes recreates, and transient ones such as Events
        // join no family. They have rules of their own, which need no statistics.
        let is_of_helm = deletion.stored_helm_release().or(deletion.installed_by()).is_some();
        if !is_of_helm && !deletion.is_derived() && !deletion.key.is_transient() {
            let family = families.entry(FamilyName::of(&deletion.key)).or_default();
            family.deletions.push((index, deletion));
            family.creations.push((deletion.created, &deletion.key));
            if !causes.is_empty() {
                family.consequences.insert(index);
            }
        }
    }
    for Survivor { key, created } in survivors {
        if let Some(family) = families.get_mut(&FamilyName::of(key)) {
            family.creations.push((*created, key));
        }
    }
    families
}
