//! What must happen in the live cluster before the past is read: saving the volumes that are about
//! to be deleted, and waiting for the deletions that are under way.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_operator_command::output::{errln, say};
use etcd_operator_command::progress::Follower;
use etcd_operator_types::json::{items, text};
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
    Ok(get(client, path).await?.map(|list| items(&list, "/items").to_vec()).unwrap_or_default())
}

/// The namespaces that are being deleted.
async fn terminating(client: &Client) -> kube::Result<BTreeSet<String>> {
    let all = list(client, "/api/v1/namespaces?fieldSelector=status.phase%3DTerminating").await?;
    Ok(all.iter().map(|namespace| text(namespace, "/metadata/name").to_owned()).collect())
}

/// The path of the object that a pattern names.
fn path(pattern: &Pattern, served: &[Resource]) -> Option<String> {
    let resource = pattern.resource(served)?;
    let namespace = pattern.namespace.as_deref().or((!resource.is_namespaced).then_some(""));
    Some(resource.path_of(namespace?, pattern.name.as_ref()?))
}

/// The volumes that may be deleted with their data, because their claim is being deleted, or its
/// namespace, or an object that may own it. Every claim in a namespace of the query counts, because
/// it may belong to one of the named objects.
pub(super) async fn endangered(
    client: &Client,
    served: &[Resource],
    query: &Query,
) -> kube::Result<Vec<Value>> {
    let names_namespace = |pattern: &Pattern| {
        pattern.resource(served).is_some_and(|resource| resource.singular() == "namespace")
    };
    let object_patterns =
        Vec::from_iter(query.patterns.iter().filter(|pattern| !names_namespace(pattern)));
    let paths = Vec::from_iter(object_patterns.iter().filter_map(|pattern| path(pattern, served)));
    let reads = futures::stream::iter(paths.iter().map(|path| get(client, path)));
    let (claims, mut volumes, terminating_namespaces, named_objects) = tokio::try_join!(
        list(client, "/api/v1/persistentvolumeclaims"),
        list(client, "/api/v1/persistentvolumes"),
        terminating(client),
        reads.buffered(CONCURRENT_READS).try_collect::<Vec<_>>()
    )?;
    let is_owner_terminating = named_objects
        .iter()
        .flatten()
        .any(|live| is_terminating(live) && !is_claim_or_volume(live));

    let mut doomed_claims = BTreeSet::new();
    for claim in &claims {
        let namespace = text(claim, "/metadata/namespace");
        let may_be_deleted = is_terminating(claim)
            || terminating_namespaces.contains(namespace)
            || is_owner_terminating && owners(claim).next().is_some();
        let covers_namespace =
            |pattern: &&Pattern| pattern.namespace.as_ref().is_none_or(|own| own == namespace);
        let is_asked_for = object_patterns.iter().any(covers_namespace)
            || query.may_match(&key("namespaces", "", namespace));
        if may_be_deleted && is_asked_for {
            doomed_claims.insert(text(claim, "/metadata/uid"));
        }
    }
    volumes.retain(is_deleted_with_claim);
    volumes.retain(|volume| {
        doomed_claims.contains(text(volume, "/spec/claimRef/uid"))
            || is_terminating(volume) && asks_for_volume(query, volume)
    });
    Ok(volumes)
}

/// Whether the query may mean this volume or its claim.
fn asks_for_volume(query: &Query, volume: &Value) -> bool {
    let own = key("persistentvolumes", "", text(volume, "/metadata/name"));
    query.may_match(&own) || query.may_match(&claim_of(volume))
}

fn is_claim_or_volume(object: &Value) -> bool {
    text(object, "/kind").starts_with("PersistentVolume")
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
        let is_inside =
            query.patterns.iter().any(|pattern| pattern.namespace.as_ref() == Some(name));
        is_inside || query.may_match(&key("namespaces", "", name))
    };
    let mut open = Vec::new();
    for name in terminating(client).await?.into_iter().filter(is_meant) {
        open.push(Watched { path: format!("/api/v1/namespaces/{name}"), pattern: None });
    }
    for pattern in &query.patterns {
        open.extend(path(pattern, served).map(|path| Watched { path, pattern: Some(pattern) }));
    }
    let mut follower =
        Follower::new(DELETION_TIMEOUT).printing(|_, text| errln!("Still waiting: {text}"));
    let mut existing = Vec::new();
    while !open.is_empty() && follower.next_poll().await {
        let reads = futures::stream::iter(open.iter().map(|watched| get(client, &watched.path)));
        let found: Vec<Option<Value>> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        for (watched, live) in std::mem::take(&mut open).into_iter().zip(found) {
            let Some(live) = live else { continue };
            if !is_terminating(&live) {
                existing.extend(watched.pattern.cloned());
                continue;
            }
            follower.waiting_for = format!("{} is being deleted", watched.path);
            if !is_blocked(&live) {
                open.push(watched);
            }
        }
    }
    Ok(existing)
}

/// An object whose deletion may be under way.
struct Watched<'a> {
    path: String,
    /// The pattern that names it. A namespace is also watched for the sake of its objects.
    pattern: Option<&'a Pattern>,
}

/// Whether waiting would not end a deletion. A claim and a volume stay while they are in use.
fn is_blocked(live: &Value) -> bool {
    is_claim_or_volume(live)
        || conditions(live).any(|condition| text(condition, "/type").ends_with("Failure"))
}

/// The conditions in which a namespace says what holds up its deletion.
fn conditions(live: &Value) -> impl Iterator<Item = &Value> {
    let all = items(live, "/status/conditions").iter();
    all.filter(|condition| {
        text(condition, "/type").starts_with("Namespace") && text(condition, "/status") == "True"
    })
}

/// Why an object is still being deleted, and what ends that.
pub(super) async fn obstacle(client: &Client, live: &Value) -> String {
    if text(live, "/kind") == "PersistentVolume" && text(live, "/status/phase") == "Bound" {
        let name = text(live, "/metadata/name");
        let claim = claim_of(live).arguments();
        return format!(
            "it works for as long as its claim exists, and its deletion cannot be taken back. First make \
             sure that its reclaim policy is Retain, or the data is lost. Then stop the claim's pods, run `kubectl delete {claim}`, and then \
             `kubectl etcd undelete pv/{name} {claim}`"
        );
    }
    let messages =
        Vec::from_iter(conditions(live).map(|condition| text(condition, "/message"))).join("; ");
    let causes = api_services_in(client, &messages).await;
    let finalizers = Vec::from_iter(
        items(live, "/metadata/finalizers").iter().map(|finalizer| text(finalizer, "")),
    );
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

/// The aggregated APIs that a namespace's conditions mention. One whose server is gone blocks the
/// deletion of every namespace.
async fn api_services_in(client: &Client, messages: &str) -> Vec<String> {
    if messages.is_empty() {
        return Vec::new();
    }
    let all = list(client, "/apis/apiregistration.k8s.io/v1/apiservices").await.unwrap_or_default();
    let is_mentioned = |service: &&Value| {
        let api = format!("{}/{}", text(service, "/spec/group"), text(service, "/spec/version"));
        messages.contains(&api) && !text(service, "/spec/service/name").is_empty()
    };
    all.iter()
        .filter(is_mentioned)
        .map(|service| text(service, "/metadata/name").to_owned())
        .collect()
}
