//! Finds what went with the deleted object, in the order in which it must come back.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use serde_json::Value;

use super::object::{self, Object};
use crate::kubectl::error::KubectlError;
use crate::kubectl::past::Past;
use crate::kubectl::past::resources::{Resource, Selection, discover, items, text};
use crate::kubectl::past::target::Target;

const CONCURRENT_LISTS: usize = 4;

pub(super) struct Selected {
    pub(super) objects: Vec<Object>,
    /// The resources that could not be listed, each with the cause.
    pub(super) unreadable: Vec<String>,
}

/// What is kept of each object of the past, of which there may be a million.
struct Entry<'a> {
    resource: &'a Resource,
    namespace: String,
    uid: String,
    owners: Vec<String>,
    is_selected: bool,
}

pub(super) async fn at(
    past: &Past,
    target: &Target,
    revision: i64,
) -> Result<Selected, KubectlError> {
    let failed = |error: kube::Error| KubectlError::Past(format!("cannot read the past: {error}"));
    let mut resources = discover(&past.client).await.map_err(failed)?;
    let is_namespace = target.resource.singular() == "namespace";
    // A dependent is in its owner's namespace, unless the owner has none.
    let namespace = match is_namespace {
        true => &target.name,
        false if target.is_release => "",
        false => &target.namespace,
    };
    resources.retain(|it| {
        let is_in_reach = it.is_namespaced || namespace.is_empty();
        it.singular() == target.resource.singular() || (is_in_reach && !object::is_transient(it))
    });
    let selection = Selection { revision, namespace, name: "", only_metadata: true };
    let lists = resources.iter().map(|resource| async move {
        let entry = |object: Value| {
            Some(Entry {
                resource,
                namespace: text(&object, "/metadata/namespace").to_owned(),
                uid: text(&object, "/metadata/uid").to_owned(),
                owners: object::owners(&object).map(str::to_owned).collect(),
                is_selected: belongs_to(target, resource, &object),
            })
        };
        resource
            .list(&past.client, selection, entry)
            .await
            .map_err(|it| format!("cannot list {}: {it}", resource.singular()))
    });
    let (mut entries, mut unreadable) = (Vec::new(), Vec::new());
    for listed in futures::stream::iter(lists).buffered(CONCURRENT_LISTS).collect::<Vec<_>>().await
    {
        listed.map_or_else(|why| unreadable.push(why), |listed| entries.extend(listed));
    }
    let uids = with_dependents(&entries);
    if uids.is_empty() {
        let cause = unreadable.first().map(|why| format!(", or {why}")).unwrap_or_default();
        return Err(KubectlError::Past(format!("it did not exist at revision {revision}{cause}")));
    }
    let mut places = BTreeMap::new();
    places.extend(
        entries
            .iter()
            .filter(|it| uids.contains(&*it.uid))
            .map(|it| ((it.resource.singular(), &it.namespace), it.resource)),
    );
    let mut objects: Vec<Object> = Vec::new();
    for ((_, namespace), resource) in places {
        let keep = |value: Value| {
            let object = Object { resource: resource.clone(), value };
            let is_named =
                object.name() == target.name && resource.singular() == target.resource.singular();
            (uids.contains(object.uid()) && (is_named || !object.is_recreated())).then_some(object)
        };
        let selection = Selection { namespace, only_metadata: false, ..selection };
        objects.extend(resource.list(&past.client, selection, keep).await.map_err(failed)?);
    }
    // If controllers will recreate all owners of an object, they will recreate the object too.
    loop {
        let kept = BTreeSet::from_iter(objects.iter().map(|it| it.uid().to_owned()));
        let is_skipped = |uid: &str| uids.contains(uid) && !kept.contains(uid);
        objects.retain(|it| {
            object::owners(&it.value).next().is_none() || !object::owners(&it.value).all(is_skipped)
        });
        if objects.len() == kept.len() {
            break;
        }
    }
    Ok(Selected { objects: in_order(objects), unreadable })
}

/// Whether the deletion of the target has removed an object by itself, without the garbage collector.
fn belongs_to(target: &Target, resource: &Resource, object: &Value) -> bool {
    let (namespace, name) = (text(object, "/metadata/namespace"), text(object, "/metadata/name"));
    if target.is_release {
        let label = |key: &str| text(object, &format!("/metadata/labels/{key}"));
        let annotation =
            |key: &str| text(object, &format!("/metadata/annotations/meta.helm.sh~1release-{key}"));
        let release = (&*target.namespace, &*target.name);
        let is_record = label("owner") == "helm" && (namespace, label("name")) == release;
        return is_record || (annotation("namespace"), annotation("name")) == release;
    }
    let is_inside = match target.resource.singular().as_str() {
        "namespace" => namespace == target.name,
        object::DEFINITION => format!("{}.{}", resource.plural, resource.group) == target.name,
        _ => false,
    };
    is_inside || (resource.singular() == target.resource.singular() && name == target.name)
}

fn with_dependents<'a>(entries: &'a [Entry<'_>]) -> BTreeSet<&'a str> {
    let mut uids = BTreeSet::new();
    loop {
        let is_selected =
            |it: &&Entry<'_>| it.is_selected || it.owners.iter().any(|uid| uids.contains(&**uid));
        let next = BTreeSet::from_iter(entries.iter().filter(is_selected).map(|it| &*it.uid));
        if next.len() == uids.len() {
            return uids;
        }
        uids = next;
    }
}

/// Sorts by rank, and within a rank each owner comes before its dependents. A Secret or a claim comes
/// before an owner whose controller would create an empty one.
fn in_order(mut objects: Vec<Object>) -> Vec<Object> {
    fn visit(uid: &str, rest: &mut BTreeMap<String, Object>, sorted: &mut Vec<Object>) {
        let Some(object) = rest.remove(uid) else { return };
        for owner in items(&object.value, "/metadata/ownerReferences") {
            let uid = text(owner, "/uid");
            if rest.get(uid).is_some_and(|owner| owner.rank() == object.rank()) {
                visit(uid, rest, sorted);
            }
        }
        sorted.push(object);
    }
    objects.sort_by_key(Object::rank);
    let uids = Vec::from_iter(objects.iter().map(|it| it.uid().to_owned()));
    let (mut rest, mut sorted) = (uids.iter().cloned().zip(objects).collect(), Vec::new());
    uids.iter().for_each(|uid| visit(uid, &mut rest, &mut sorted));
    sorted
}
