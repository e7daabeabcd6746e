//! Reads, applies and deletes objects of any kind. They are plain JSON, so fields that this version
//! does not know survive.

use std::fmt;

use etcd_operator_command::api_error::{describe, is_database_full};
use etcd_operator_types::json::{optional_text, text};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams};
use kube::{Api, Client};
use serde_json::Value;

use super::error::InstallError;
use super::retry::{self, retried};

const FIELD_MANAGER: &str = "etcd-operator-install";

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Id {
    api_version: String,
    pub(crate) kind: String,
    namespace: Option<String>,
    pub(crate) name: String,
}

impl Id {
    pub(crate) fn new(api_version: &str, kind: &str, namespace: Option<&str>, name: &str) -> Self {
        Self {
            api_version: api_version.into(),
            kind: kind.into(),
            namespace: namespace.map(str::to_owned),
            name: name.into(),
        }
    }

    pub(crate) fn of(object: &Value) -> Self {
        let field = |pointer| text(object, pointer);
        let namespace = optional_text(object, "/metadata/namespace");
        Self::new(field("/apiVersion"), field("/kind"), namespace, name(object))
    }

    fn api(&self, client: &Client) -> Api<DynamicObject> {
        let (group, version) = self.api_version.split_once('/').unwrap_or(("", &self.api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, &self.kind));
        match &self.namespace {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
            None => Api::all_with(client.clone(), &resource),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} {namespace}/{}", self.kind, self.name),
            None => write!(f, "{} {}", self.kind, self.name),
        }
    }
}

/// What an installation changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    pub(crate) created: usize,
    pub(crate) updated: usize,
    pub(crate) unchanged: usize,
    pub(crate) removed: usize,
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.created + self.updated + self.removed == 0 {
            return f.write_str("no changes");
        }
        let all = [
            (self.created, "created"),
            (self.updated, "updated"),
            (self.removed, "removed"),
            (self.unchanged, "unchanged"),
        ];
        let parts: Vec<String> = all
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        f.write_str(&parts.join(", "))
    }
}

/// A removal that server-side apply does not make, because another field manager may own the field
/// too.
#[derive(Debug)]
pub(crate) enum Cleanup {
    /// A strategic merge patch.
    Patch(Id, Value),
    Delete(Id),
}

pub(crate) async fn get(client: &Client, id: &Id) -> Result<Option<Value>, InstallError> {
    let api = id.api(client);
    let object = retried(|| api.get_opt(&id.name))
        .await
        .map_err(InstallError::api(format!("cannot read {id}")))?;
    Ok(object.and_then(|object| serde_json::to_value(object).ok()))
}

pub(crate) async fn list<K>(api: Api<K>, labels: &str) -> Result<Vec<K>, kube::Error>
where
    K: Clone + fmt::Debug + serde::de::DeserializeOwned,
{
    let params = ListParams::default().labels(labels);
    Ok(retried(|| api.list(&params)).await?.items)
}

/// Lets the API server judge every object: rights, admission and immutable fields.
pub(crate) async fn dry_run(client: &Client, objects: &[Value]) -> Result<Changes, InstallError> {
    let mut changes = Changes::default();
    let mut failures = Vec::new();
    for object in objects {
        let id = Id::of(object);
        let live = get(client, &id).await?;
        let params = PatchParams::apply(FIELD_MANAGER).force().dry_run();
        match (retry::patch(&id.api(client), &id.name, &params, &Patch::Apply(object)).await, live)
        {
            (Ok(_), None) => changes.created += 1,
            (Ok(result), Some(live))
                if content(serde_json::to_value(&result).unwrap_or_default())
                    == content(live.clone()) =>
            {
                changes.unchanged += 1;
            }
            (Ok(_), Some(_)) => changes.updated += 1,
            // Its namespace, or the role that it binds, is an earlier object of this dry run.
            (Err(kube::Error::Api(status)), None) if status.code == 404 => changes.created += 1,
            (Err(error @ kube::Error::Api(_)), _) => {
                failures.push(format!("{id} would be rejected: {}", describe(&error)))
            }
            (Err(error), _) => return Err(InstallError::api(format!("cannot check {id}"))(error)),
        }
    }
    if failures.is_empty() { Ok(changes) } else { Err(InstallError::Checks(failures)) }
}

/// An object without the fields that change on their own.
fn content(mut object: Value) -> Value {
    for pointer in
        ["/status", "/metadata/managedFields", "/metadata/resourceVersion", "/metadata/generation"]
    {
        object.pointer_mut(pointer).map(Value::take);
    }
    object
}

/// Server-side apply, in order. It takes fields over from `kubectl apply`.
pub(crate) async fn apply(client: &Client, objects: &[Value]) -> Result<(), InstallError> {
    for object in objects {
        let id = Id::of(object);
        let params = PatchParams::apply(FIELD_MANAGER).force();
        if let Err(error) =
            retry::patch(&id.api(client), &id.name, &params, &Patch::Apply(object)).await
        {
            let advice = if is_database_full(&error) { "" } else { ", so run the command again" };
            let action = format!("the installation is incomplete{advice}; cannot apply {id}");
            return Err(InstallError::api(action)(error));
        }
    }
    Ok(())
}

pub(crate) async fn clean_up(client: &Client, cleanups: &[Cleanup]) -> Result<(), InstallError> {
    for cleanup in cleanups {
        match cleanup {
            Cleanup::Patch(id, changes) => patch(client, id, changes).await?,
            Cleanup::Delete(id) => delete(client, id).await?,
        }
    }
    Ok(())
}

/// Sends a strategic merge patch.
pub(crate) async fn patch(client: &Client, id: &Id, changes: &Value) -> Result<(), InstallError> {
    let patch = Patch::Strategic(changes);
    let result = retry::patch(&id.api(client), &id.name, &PatchParams::default(), &patch).await;
    result.map(drop).map_err(InstallError::api(format!("cannot update {id}")))
}

/// Deletes an object if it exists.
pub(crate) async fn delete(client: &Client, id: &Id) -> Result<(), InstallError> {
    let result = retry::delete_by_name(&id.api(client), &id.name).await;
    result.map_err(InstallError::api(format!("cannot delete {id}")))
}

pub(crate) fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}
