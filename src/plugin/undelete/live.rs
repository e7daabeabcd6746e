//! What must happen in the live cluster before the past is read: saving the volumes that are about
//! to be deleted, and waiting for the deletions that are under way.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_command::output::{errln, say};
use etcd_operator_command::progress::Follower;
use etcd_operator_undo::json::{items, text};
use etcd_operator_undo::object::{is_deleted_with_claim, is_terminating, owners};
use etcd_operator_undo::{Key, Pattern, Query, Resource, encode};
use futures::{StreamExt as _, TryStreamExt as _};
use kube::Client;
use serde_json::{Value, json};

use super::CONCURRENT_READS;
use crate::past::resources::{get, merge};

/// Longer than the default grace period of the pods that a deletion waits for.
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

fn key(resource: &str, namespace: &str, name: &str) -> Key {
    Key {
        resource: resource.into(),
        group: String::new(),
        namespace: namespace.into(),
        name: name.into(),
    }
}

async fn list(client: &Client, path: &str) -> kube::Result<Vec<Value>> {
    Ok(get(client, path).await?.map(|it| items(&it, "/items").to_vec()).unwrap_or_default())
}

/// The namespaces that are being deleted.
async fn terminating(client: &Client) -> kube::Result<BTreeSet<String>> {
    let all = list(client, "/api/v1/namespaces?fieldSelector=status.phase%3DTerminating").await?;
    Ok(all.iter().map(|it| text(it, "/metadata/name").to_owned()).collect())
}

/// The path of the object that a pattern names.
fn path(pattern: &Pattern, served: &[Resource]) -> Option<String> {
    let resource = pattern.resource(served)?;
    let namespace = pattern.namespace.as_deref().or((!resource.is_namespaced).then_some(""));
    Some(resource.path_of(namespace?, pattern.name.as_ref()?))
}

/// The volumes that may be deleted with their data, because their claim is being deleted, or its
/// namespace, or an object that may own it. A claim may be part of whatever is named in its namespace.
pub(super) async fn endangered(
    client: &Client,
    served: &[Resource],
    query: &Query,
) -> kube::Result<Vec<Value>> {
    let is_namespace =
        |it: &&Pattern| it.resource(served).is_some_and(|it| it.singular() == "namespace");
    let others = Vec::from_iter(query.patterns.iter().filter(|it| !is_namespace(it)));
    let paths = Vec::from_iter(others.iter().filter_map(|it| path(it, served)));
    let reads = futures::stream::iter(paths.iter().map(|path| get(client, path)));
    let (claims, mut volumes, namespaces, named) = tokio::try_join!(
        list(client, "/api/v1/persistentvolumeclaims"),
        list(client, "/api/v1/persistentvolumes"),
        terminating(client),
        reads.buffered(CONCURRENT_READS).try_collect::<Vec<_>>()
    )?;
    let is_owner =
        |it: &Value| is_terminating(it) && !text(it, "/kind").starts_with("PersistentVolume");
    let may_lose_owner = named.iter().flatten().any(is_owner);
    let is_meant = |claim: &&Value| {
        let namespace = text(claim, "/metadata/namespace");
        let is_near = |it: &&Pattern| it.namespace.as_ref().is_none_or(|it| it == namespace);
        let is_going = is_terminating(claim)
            || namespaces.contains(namespace)
            || may_lose_owner && owners(claim).next().is_some();
        is_going
            && (others.iter().any(is_near) || query.may_match(&key("namespaces", "", namespace)))
    };
    let uids =
        BTreeSet::from_iter(claims.iter().filter(is_meant).map(|it| text(it, "/metadata/uid")));
    let is_going = |it: &Value| {
        let own = key("persistentvolumes", "", text(it, "/metadata/name"));
        uids.contains(text(it, "/spec/claimRef/uid"))
            || is_terminating(it) && (query.may_match(&own) || query.may_match(&claim_of(it)))
    };
    volumes.retain(|it| is_deleted_with_claim(it) && is_going(it));
    Ok(volumes)
}

pub(super) fn claim_of(volume: &Value) -> Key {
    let field = |name: &str| text(volume, &format!("/spec/claimRef/{name}"));
    key("persistentvolumeclaims", field("namespace"), field("name"))
}

pub(super) async fn retain(client: &Client, volume: &Value) -> kube::Result<()> {
    let name = text(volume, "/metadata/name");
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    merge(client, &format!("/api/v1/persistentvolumes/{}", encode(name)), &patch).await?;
    let before = text(volume, "/spec/persistentVolumeReclaimPolicy");
    say!("Saved volume {name}: its reclaim policy is now Retain, and was {before}.");
    Ok(())
}

/// Waits for some time until the deletions of the named objects and of their namespaces have ended,
/// because only then does the history have all of them. Returns the patterns whose object exists.
pub(super) async fn settle(
    client: &Client,
    served: &[Resource],
    query: &Query,
) -> kube::Result<Vec<Pattern>> {
    let is_meant = |name: &String| {
        let is_inside = query.patterns.iter().any(|it| it.namespace.as_ref() == Some(name));
        is_inside || query.may_match(&key("namespaces", "", name))
    };
    let namespaces = terminating(client).await?.into_iter().filter(is_meant);
    let all = namespaces.map(|it| (None, format!("/api/v1/namespaces/{it}")));
    let all = all.chain(query.patterns.iter().filter_map(|it| Some((Some(it), path(it, served)?))));
    let mut follower =
        Follower::new(DELETION_TIMEOUT).printing(|_, text| errln!("Still waiting: {text}"));
    let (mut open, mut exists) = (Vec::from_iter(all), Vec::new());
    while !open.is_empty() && follower.next_poll().await {
        let reads = futures::stream::iter(open.iter().map(|(_, path)| get(client, path)));
        let found: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        let mut found = found.into_iter();
        open.retain(|(pattern, path)| match found.next().flatten() {
            Some(live) if is_terminating(&live) => {
                follower.waiting_for = format!("{path} is being deleted");
                !is_blocked(&live)
            }
            Some(_) => {
                exists.extend(pattern.cloned());
                false
            }
            None => false,
        });
    }
    Ok(exists)
}

/// Whether waiting would not end a deletion. A claim and a volume stay while they are in use.
fn is_blocked(live: &Value) -> bool {
    text(live, "/kind").starts_with("PersistentVolume")
        || conditions(live).any(|it| text(it, "/type").ends_with("Failure"))
}

fn conditions(live: &Value) -> impl Iterator<Item = &Value> {
    let all = items(live, "/status/conditions").iter();
    all.filter(|it| text(it, "/type").starts_with("Namespace") && text(it, "/status") == "True")
}

/// Why an object is still being deleted, and what ends that.
pub(super) async fn obstacle(client: &Client, live: &Value) -> String {
    if text(live, "/kind") == "PersistentVolume" && text(live, "/status/phase") == "Bound" {
        let (name, claim) = (text(live, "/metadata/name"), claim_of(live).arguments());
        return format!(
            "it works for as long as its claim exists, and its deletion cannot be taken back. First make \
             sure that its reclaim policy is Retain, or the data is lost. Then stop the claim's pods, run `kubectl delete {claim}`, and then \
             `kubectl etcd undelete pv/{name} {claim}`"
        );
    }
    let messages = Vec::from_iter(conditions(live).map(|it| text(it, "/message"))).join("; ");
    let services = match messages.is_empty() {
        true => Vec::new(),
        false => {
            list(client, "/apis/apiregistration.k8s.io/v1/apiservices").await.unwrap_or_default()
        }
    };
    let is_cause = |it: &&Value| {
        messages.contains(&format!("{}/{}", text(it, "/spec/group"), text(it, "/spec/version")))
            && !text(it, "/spec/service/name").is_empty()
    };
    let causes =
        Vec::from_iter(services.iter().filter(is_cause).map(|it| text(it, "/metadata/name")));
    let finalizers =
        Vec::from_iter(items(live, "/metadata/finalizers").iter().map(|it| text(it, "")));
    match causes.join(" ") {
        names if !names.is_empty() => format!(
            "it is still being deleted: {messages}. Run `kubectl delete apiservice {names}`, then \
             this command again, and then `kubectl etcd undelete apiservice {names}`"
        ),
        _ if !messages.is_empty() => {
            format!("it is still being deleted: {messages}. Run this again once it is gone")
        }
        _ => format!(
            "it is still being deleted, and waits for the finalizers [{}]. Run this again once it is gone",
            finalizers.join(", ")
        ),
    }
}
