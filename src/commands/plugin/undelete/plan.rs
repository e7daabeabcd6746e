//! Compares the objects of the past with the live cluster, and decides on an action for each.
//!
//! Each object is first judged by its live counterpart, and a claim also by its volume. Two passes
//! then correct the actions that depend on another object's action: that of an owner, and that of a
//! namespace. Planning only reads from the cluster.

use std::collections::HashSet;

use etcd_operator_types::json::{items, text};
use etcd_operator_undo::object::{CLAIM, VOLUME, is_deleted_with_claim, is_terminating, owners};
use etcd_operator_undo::{Deletion, Object, diff};
use futures::{StreamExt as _, TryStreamExt as _};
use kube::Client;
use serde_json::Value;

use super::CONCURRENT_READS;
use super::live::obstacle;
use crate::past::resources::get;

/// The deepest nesting of an object that is read intact. The API client empties what lies deeper
/// than 100 levels, and the list around the object takes some of those.
const DEEPEST: usize = 96;
const PROTECTION: &str = "kubernetes.io/pvc-protection";

pub(super) struct Step {
    pub(super) object: Object,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    /// The object is a claim whose deletion waits for its pods. Its finalizer is removed, and it is
    /// created again.
    Replace,
    /// The object exists, but its owner is gone, so the garbage collector is about to delete it. It
    /// gets a reference to the recreated owner.
    Adopt,
    /// It exists as it was.
    Keep,
    /// It exists, and differs as this says.
    Differs(String),
    /// It cannot be brought back, for this reason.
    Lost(String),
}

impl Action {
    /// Whether the step writes to the cluster. `Adopt` creates its object too, if the garbage
    /// collector has deleted it meanwhile.
    pub(super) fn creates(&self) -> bool {
        matches!(self, Self::Create | Self::Replace | Self::Adopt)
    }
}

/// Decides on an action for each object. `needed` are the namespaces and CRDs that only have to
/// exist, whatever their content. `from_flag` is the user's `--from`, to repeat in printed commands.
pub(super) async fn plan(
    client: &Client,
    objects: Vec<Object>,
    needed: &[Deletion],
    from_flag: &str,
) -> kube::Result<Vec<Step>> {
    let actions = objects.iter().map(|object| action(client, object, &objects, from_flag));
    let actions: Vec<Action> =
        futures::stream::iter(actions).buffered(CONCURRENT_READS).try_collect().await?;
    let steps = objects.into_iter().zip(actions).map(|(object, action)| Step { object, action });
    let mut steps = Vec::from_iter(steps);
    keep_dependents_of_live_owners(&mut steps);
    give_up_in_terminating_namespaces(&mut steps);
    // A namespace or a CRD that only has to exist, and does, is left out of the plan.
    steps.retain(|Step { object, action }| {
        let exists = matches!(action, Action::Keep | Action::Differs(_));
        let is_this_object =
            |Deletion { key, .. }: &Deletion| object.resource.has(key) && object.name() == key.name;
        !(exists && needed.iter().any(is_this_object))
    });
    Ok(steps)
}

/// An object needs adopting only if one of its owners is created again.
fn keep_dependents_of_live_owners(steps: &mut [Step]) {
    let created = steps.iter().filter(|step| step.action == Action::Create);
    let created: HashSet<String> = created.map(|step| step.object.uid().to_owned()).collect();
    for step in steps.iter_mut().filter(|step| step.action == Action::Adopt) {
        if !owners(&step.object.value).any(|uid| created.contains(uid)) {
            step.action = Action::Keep;
        }
    }
}

/// Nothing can be created in a namespace that is being deleted.
fn give_up_in_terminating_namespaces(steps: &mut [Step]) {
    let terminating: HashSet<String> = steps
        .iter()
        .filter(|step| step.object.is("namespace") && matches!(step.action, Action::Lost(_)))
        .map(|step| step.object.name().to_owned())
        .collect();
    for step in steps.iter_mut().filter(|step| terminating.contains(step.object.namespace())) {
        step.action = Action::Lost("its namespace is still being deleted".into());
    }
}

async fn action(
    client: &Client,
    object: &Object,
    all: &[Object],
    from_flag: &str,
) -> kube::Result<Action> {
    let action = match get(client, &object.path()).await? {
        Some(live) if !is_terminating(&live) => {
            return Ok(action_on_existing(object, live, from_flag));
        }
        Some(live) if is_claim_held_by_pods(object, &live) => Action::Replace,
        Some(live) => return Ok(Action::Lost(obstacle(client, &live).await)),
        None => match why_lost(object, from_flag) {
            Some(why) => return Ok(Action::Lost(why)),
            None => Action::Create,
        },
    };
    Ok(why_volume_is_lost(client, object, all, from_flag).await?.map_or(action, Action::Lost))
}

fn action_on_existing(object: &Object, live: Value, from_flag: &str) -> Action {
    let has_old_owner = owners(&live).any(|uid| owners(&object.value).any(|old| old == uid));
    match difference(object, live, from_flag) {
        Some(how) => Action::Differs(how),
        // `keep_dependents_of_live_owners` turns this into `Keep` unless an owner is created.
        None if has_old_owner => Action::Adopt,
        None => Action::Keep,
    }
}

fn is_claim_held_by_pods(object: &Object, live: &Value) -> bool {
    object.is(CLAIM)
        && text(live, "/metadata/uid") == object.uid()
        && items(live, "/metadata/finalizers") == [PROTECTION]
}

/// Why an object that does not exist cannot be created as it was.
fn why_lost(object: &Object, from_flag: &str) -> Option<String> {
    if depth(&object.value) > DEEPEST {
        return Some("it is nested too deeply; copy it with `kubectl etcd at`".into());
    }
    if is_volume_without_data(object) {
        return Some(format!(
            "with the policy Delete, its data went with it. If not: kubectl etcd undelete pv/{}{from_flag}",
            object.name()
        ));
    }
    object.why_lost()
}

/// Whether the object is a volume whose reclaim policy has deleted its data. A user who names the
/// volume is trusted to know that the data has survived.
fn is_volume_without_data(object: &Object) -> bool {
    object.is(VOLUME) && is_deleted_with_claim(&object.value) && !object.is_named
}

/// Why a claim cannot be bound to its volume again. `all` are the objects of the plan.
async fn why_volume_is_lost(
    client: &Client,
    claim: &Object,
    all: &[Object],
    from_flag: &str,
) -> kube::Result<Option<String>> {
    let Some((name, path)) = claim.volume() else { return Ok(None) };
    let comes_back =
        |other: &Object| other.is(VOLUME) && other.name() == name && !is_volume_without_data(other);
    Ok(match get(client, &path).await? {
        Some(volume) if claim.may_have(&volume) => None,
        Some(_) => Some(format!("its volume {name} is being deleted, or belongs to another claim")),
        None if all.iter().any(comes_back) => None,
        None => Some(format!(
            "its volume {name} was deleted, and with the policy Delete so was the data; a new claim \
             gets an empty volume. If the data was retained, first run: kubectl etcd undelete pv/{name}{from_flag}"
        )),
    })
}

/// How a live object differs from the past, and what puts it back.
pub(super) fn difference(object: &Object, live: Value, from_flag: &str) -> Option<String> {
    let live = object.with(live);
    let fields = diff::fields(&live.essence(), &object.essence());
    let place = Some(object.namespace()).filter(|namespace| !namespace.is_empty());
    let place = place.map(|namespace| format!(" -n {namespace}")).unwrap_or_default();
    Some(match object.volume() {
        _ if fields.is_empty() => return None,
        Some((name, _)) if live.text("/spec/volumeName") != name => format!(
            "its volume was {name}. If that still exists: stop what creates the claim, set the \
             reclaim policy of both volumes to Retain, run `kubectl delete {object}{place}`, and then \
             `kubectl etcd undelete {object}{place} --to {}{from_flag}`",
            object.revision
        ),
        _ => format!(
            "in {}; to overwrite it: kubectl etcd revert {object}{place} --to {}{from_flag}",
            diff::paths(&fields),
            object.revision
        ),
    })
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}
