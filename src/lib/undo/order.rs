//! The order in which objects must come back.
//!
//! `undelete` creates them in this order. An object that comes too early may be refused, or its
//! controller may create an empty replacement for what is not back yet.

use std::collections::{BTreeMap, HashSet};

use crate::object::{CLAIM, DEFINITION, Object, VOLUME, owners};

/// The kinds that others need, in order. A service account comes before its controller creates it. A
/// quota comes before the pods that it limits, and after the objects that may exceed it.
const FIRST: [&str; 17] = [
    DEFINITION,
    "namespace",
    "serviceaccount",
    "priorityclass.scheduling.k8s.io",
    "storageclass.storage.k8s.io",
    VOLUME,
    CLAIM,
    "clusterrole.rbac.authorization.k8s.io",
    "role.rbac.authorization.k8s.io",
    "clusterrolebinding.rbac.authorization.k8s.io",
    "rolebinding.rbac.authorization.k8s.io",
    "secret",
    "configmap",
    "networkpolicy.networking.k8s.io",
    "limitrange",
    "service",
    "resourcequota",
];

/// The kinds that could reject the others, or need them to run.
const LAST: [&str; 4] = [
    "apiservice.apiregistration.k8s.io",
    "validatingadmissionpolicybinding.admissionregistration.k8s.io",
    "mutatingwebhookconfiguration.admissionregistration.k8s.io",
    "validatingwebhookconfiguration.admissionregistration.k8s.io",
];

fn rank(object: &Object) -> usize {
    let position = |kinds: &[&str]| kinds.iter().position(|kind| object.is(kind));
    position(&FIRST).unwrap_or_else(|| FIRST.len() + position(&LAST).map_or(0, |last| last + 1))
}

/// Leaves out what controllers create again, unless it is named, and sorts the rest by rank. Within a
/// rank each owner comes before its dependents. A Secret or a claim comes before an owner whose
/// controller would create an empty one.
#[must_use]
pub fn in_order(mut objects: Vec<Object>) -> Vec<Object> {
    remove_recreated(&mut objects);
    objects.sort_by_cached_key(|object| {
        (rank(object), object.namespace().to_owned(), object.to_string())
    });

    let uids: Vec<String> = objects.iter().map(|object| object.uid().to_owned()).collect();
    let mut rest = uids.iter().cloned().zip(objects).collect();
    let mut sorted = Vec::new();
    for uid in &uids {
        move_after_owners(uid, &mut rest, &mut sorted);
    }
    sorted
}

/// If controllers will recreate all owners of an object, they will recreate the object too.
fn remove_recreated(objects: &mut Vec<Object>) {
    let mut removed = HashSet::new();
    loop {
        let is_recreated = |object: &mut Object| {
            let mut owners = owners(&object.value).peekable();
            let are_owners_recreated =
                owners.peek().is_some() && owners.all(|uid| removed.contains(uid));
            !object.is_named && (object.is_recreated() || are_owners_recreated)
        };
        let more: Vec<Object> = objects.extract_if(.., is_recreated).collect();
        if more.is_empty() {
            return;
        }
        removed.extend(more.iter().map(|object| object.uid().to_owned()));
    }
}

/// Moves an object from `rest` to the end of `sorted`, preceded by its owners of the same rank.
fn move_after_owners(uid: &str, rest: &mut BTreeMap<String, Object>, sorted: &mut Vec<Object>) {
    let Some(object) = rest.remove(uid) else { return };
    for uid in owners(&object.value) {
        if rest.get(uid).is_some_and(|owner| rank(owner) == rank(&object)) {
            move_after_owners(uid, rest, sorted);
        }
    }
    sorted.push(object);
}
