//! Compares the objects of the past with the live cluster.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use kube::Client;
use serde_json::Value;

use super::object::{CLAIM, Object, is_terminating};
use crate::kubectl::past::resources::{encode, get, text};
use crate::output::errln;
use crate::progress::Follower;

const CONCURRENT_READS: usize = 8;
/// Longer than the default grace period of the pods that a deletion waits for.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);
/// The client empties what is nested more deeply than 100 levels, counted from the list.
const DEEPEST: usize = 96;

pub(super) struct Step {
    pub(super) object: Object,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    /// An object of this name exists.
    Keep,
    /// It cannot be brought back, for this reason.
    Lost(String),
}

/// Reads an object. If it is being deleted, this waits for some time until it is gone.
pub(super) async fn settled(client: &Client, path: &str) -> kube::Result<Option<Value>> {
    let mut follower =
        Follower::new(DELETION_TIMEOUT).printing(|_, text| errln!("Still waiting: {text}"));
    follower.waiting_for = format!("{path} is being deleted");
    let mut live = None;
    while follower.next_poll().await {
        live = get(client, path).await?;
        if !live.as_ref().is_some_and(is_terminating) {
            break;
        }
    }
    Ok(live)
}

pub(super) async fn plan(client: &Client, objects: Vec<Object>) -> kube::Result<Vec<Step>> {
    let actions = objects.iter().map(|object| action(client, object, &objects));
    let actions: Vec<Action> =
        futures::stream::iter(actions).buffered(CONCURRENT_READS).try_collect().await?;
    Ok(objects.into_iter().zip(actions).map(|(object, action)| Step { object, action }).collect())
}

async fn action(client: &Client, object: &Object, all: &[Object]) -> kube::Result<Action> {
    let lost = |why: &str| Ok(Action::Lost(why.to_owned()));
    match settled(client, &object.path()).await? {
        Some(live) if is_terminating(&live) => {
            return lost("it is still being deleted; try again later");
        }
        Some(_) => return Ok(Action::Keep),
        None if depth(&object.value) > DEEPEST => {
            return lost("it is nested too deeply; copy it with `kubectl etcd at`");
        }
        None if object.is("pod") && object.has_finished() => {
            return lost("it had finished, and would run again");
        }
        None => {}
    }
    let Some((name, path)) = volume_of(object) else { return Ok(Action::Create) };
    match settled(client, &path).await? {
        Some(volume) if is_free_for(&volume, object) => Ok(Action::Create),
        Some(_) => {
            lost(&format!("its volume {name} is being deleted, or belongs to another claim"))
        }
        None if all.iter().any(|it| it.is("persistentvolume") && it.name() == name) => {
            Ok(Action::Create)
        }
        None => lost(&format!(
            "its volume {name} was deleted, and with the policy Delete so was the data; a new claim \
             gets an empty volume. If the data was retained, first run: kubectl etcd undelete pv/{name}"
        )),
    }
}

/// The name and the path of the volume to which a claim was bound.
pub(super) fn volume_of(claim: &Object) -> Option<(&str, String)> {
    let name =
        Some(claim.text("/spec/volumeName")).filter(|name| claim.is(CLAIM) && !name.is_empty())?;
    Some((name, format!("/api/v1/persistentvolumes/{}", encode(name))))
}

/// Whether no other claim has had the volume since.
pub(super) fn is_free_for(volume: &Value, claim: &Object) -> bool {
    let field = |name: &str| text(volume, &format!("/spec/claimRef/{name}"));
    let is_reserved = field("uid").is_empty()
        && [field("namespace"), field("name")] == [claim.namespace(), claim.name()];
    !is_terminating(volume)
        && (field("uid") == claim.uid() || is_reserved || field("name").is_empty())
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}
