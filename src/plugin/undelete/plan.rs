//! Compares the objects of the past with the live cluster.

use std::collections::HashSet;

use etcd_operator_undo::json::{items, text};
use etcd_operator_undo::object::{CLAIM, VOLUME, is_deleted_with_claim, is_terminating, owners};
use etcd_operator_undo::{Object, diff};
use futures::{StreamExt as _, TryStreamExt as _};
use kube::Client;
use serde_json::Value;

use super::CONCURRENT_READS;
use super::live::obstacle;
use crate::past::resources::get;

/// The client empties what is nested more deeply than 100 levels, counted from the list.
const DEEPEST: usize = 96;
const PROTECTION: &str = "kubernetes.io/pvc-protection";

pub(super) struct Step {
    pub(super) object: Object,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    /// It is a claim whose deletion waits for its pods. That is ended, and it is created again.
    Replace,
    /// It exists, and the garbage collector is about to delete it, because its owner is gone.
    Adopt,
    /// It exists as it was.
    Keep,
    /// It exists, and differs as this says.
    Differs(String),
    /// It cannot be brought back, for this reason.
    Lost(String),
}

impl Action {
    pub(super) fn creates(&self) -> bool {
        matches!(self, Self::Create | Self::Replace | Self::Adopt)
    }
}

/// `from` repeats the flag of that name, for the commands that are printed.
pub(super) async fn plan(
    client: &Client,
    objects: Vec<Object>,
    from: &str,
) -> kube::Result<Vec<Step>> {
    let actions = objects.iter().map(|object| action(client, object, &objects, from));
    let actions: Vec<Action> =
        futures::stream::iter(actions).buffered(CONCURRENT_READS).try_collect().await?;
    let steps = objects.into_iter().zip(actions).map(|(object, action)| Step { object, action });
    let mut steps = Vec::from_iter(steps);
    let absent = steps.iter().filter(|it| it.action == Action::Create);
    let absent = HashSet::<_>::from_iter(absent.map(|it| it.object.uid().to_owned()));
    for step in steps.iter_mut().filter(|it| it.action == Action::Adopt) {
        if !owners(&step.object.value).any(|uid| absent.contains(uid)) {
            step.action = Action::Keep;
        }
    }
    // Nothing can be created in a namespace that is being deleted.
    let is_stuck = |it: &&Step| it.object.is("namespace") && matches!(it.action, Action::Lost(_));
    let stuck = Vec::from_iter(steps.iter().filter(is_stuck).map(|it| it.object.name().to_owned()));
    for step in steps.iter_mut().filter(|it| stuck.iter().any(|name| name == it.object.namespace()))
    {
        step.action = Action::Lost("its namespace is still being deleted".into());
    }
    Ok(steps)
}

async fn action(
    client: &Client,
    object: &Object,
    all: &[Object],
    from: &str,
) -> kube::Result<Action> {
    let lost = |why: &str| Ok(Action::Lost(why.to_owned()));
    let is_gone_with_data =
        |it: &Object| it.is(VOLUME) && is_deleted_with_claim(&it.value) && !it.is_named;
    let is_held =
        |live: &Value| object.is(CLAIM) && items(live, "/metadata/finalizers") == [PROTECTION];
    let action = match get(client, &object.path()).await? {
        Some(live)
            if is_terminating(&live)
                && is_held(&live)
                && text(&live, "/metadata/uid") == object.uid() =>
        {
            Action::Replace
        }
        Some(live) if is_terminating(&live) => return lost(&obstacle(client, &live).await),
        Some(live) => {
            let has_old_owner = owners(&live).any(|uid| owners(&object.value).any(|it| it == uid));
            let same = if has_old_owner { Action::Adopt } else { Action::Keep };
            return Ok(difference(object, live, from).map_or(same, Action::Differs));
        }
        None if depth(&object.value) > DEEPEST => {
            return lost("it is nested too deeply; copy it with `kubectl etcd at`");
        }
        None if object.is("pod") && object.has_finished() => {
            return lost("it had finished, and would run again");
        }
        None if is_gone_with_data(object) => {
            return lost(&format!(
                "with the policy Delete, its data went with it. If not: kubectl etcd undelete pv/{}{from}",
                object.name()
            ));
        }
        None => Action::Create,
    };
    let Some((name, path)) = object.volume() else { return Ok(action) };
    match get(client, &path).await? {
        Some(volume) if object.may_have(&volume) => Ok(action),
        Some(_) => {
            lost(&format!("its volume {name} is being deleted, or belongs to another claim"))
        }
        None if all
            .iter()
            .any(|it| it.is(VOLUME) && it.name() == name && !is_gone_with_data(it)) =>
        {
            Ok(action)
        }
        None => lost(&format!(
            "its volume {name} was deleted, and with the policy Delete so was the data; a new claim \
             gets an empty volume. If the data was retained, first run: kubectl etcd undelete pv/{name}{from}"
        )),
    }
}

/// How a live object differs from the past, and what puts it back.
pub(super) fn difference(object: &Object, live: Value, from: &str) -> Option<String> {
    let live = object.with(live);
    let fields = diff::fields(&live.essence(), &object.essence());
    let place = Some(object.namespace()).filter(|it| !it.is_empty());
    let place = place.map(|it| format!(" -n {it}")).unwrap_or_default();
    Some(match object.volume() {
        _ if fields.is_empty() => return None,
        Some((name, _)) if live.text("/spec/volumeName") != name => format!(
            "its volume was {name}. If that still exists: stop what creates the claim, set the \
             reclaim policy of both volumes to Retain, run `kubectl delete {object}{place}`, and then \
             `kubectl etcd undelete {object}{place} --to {}{from}`",
            object.revision
        ),
        _ => format!(
            "in {}; to overwrite it: kubectl etcd revert {object}{place} --to {}{from}",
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
