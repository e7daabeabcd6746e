//! The API's objects, and the changes that requests make to them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::request::{ApiRequest, Key};

/// The objects.
#[derive(Clone)]
pub(crate) struct Store(pub(super) Arc<Shared>);

pub(super) struct Shared {
    objects: Mutex<Objects>,
    pub(super) version: watch::Sender<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Objects {
    version: u64,
    all: BTreeMap<Key, Value>,
    /// What each manager applied last, by object and manager.
    applied: BTreeMap<(Key, String), Value>,
    /// The kind that cannot be created, and the message of the refusal.
    forbidden: Option<(&'static str, &'static str)>,
    /// Version, type and object of each change.
    pub(super) history: Vec<(u64, &'static str, Key, Value)>,
}

/// Why a request is refused.
#[derive(Debug)]
pub(super) struct Refused(pub(super) StatusCode, pub(super) &'static str, pub(super) String);

impl Store {
    pub(crate) fn new() -> Self {
        let (version, _) = watch::channel(0);
        Self(Arc::new(Shared { objects: Mutex::default(), version }))
    }

    /// An independent copy.
    pub(crate) fn copy(&self) -> Self {
        let objects = self.objects().clone();
        let (version, _) = watch::channel(objects.version);
        Self(Arc::new(Shared { objects: Mutex::new(objects), version }))
    }

    pub(super) fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes an object, as another client would.
    pub(crate) fn put(&self, plural: &str, namespace: &str, name: &str, object: Value) {
        let mut objects = self.objects();
        let key = (plural.to_owned(), namespace.to_owned(), name.to_owned());
        let before = objects.all.get(&key).cloned();
        objects.store(key, object, before.as_ref());
        drop(objects);
        self.notify_watchers();
    }

    /// Deletes all objects of a kind, as another client would.
    pub(crate) fn delete_all(&self, plural: &str) {
        let mut objects = self.objects();
        let of_kind = objects.all.iter().filter(|(key, _)| key.0 == plural);
        let all: Vec<(Key, Value)> =
            of_kind.map(|(key, object)| (key.clone(), object.clone())).collect();
        for (key, object) in all {
            objects.remove(&key, &object);
        }
        drop(objects);
        self.notify_watchers();
    }

    /// Refuses to create objects of a kind with this message, or ends that.
    pub(crate) fn forbid(&self, plural: &'static str, message: Option<&'static str>) {
        self.objects().forbidden = message.map(|message| (plural, message));
    }

    /// An object, if it is there.
    pub(crate) fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        self.objects().all.get(&(plural.to_owned(), namespace.to_owned(), name.to_owned())).cloned()
    }

    /// All objects of a kind as text, without their long fields.
    pub(crate) fn show(&self, plural: &str) -> String {
        let objects = self.objects();
        let of_kind = objects.all.iter().filter(|(key, _)| key.0 == plural);
        let lines: Vec<String> = of_kind
            .map(|(key, object)| {
                let mut object = object.clone();
                object["metadata"] =
                    json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                object["spec"]["certificates"] = Value::Null;
                object["status"]["csr"] = Value::Null;
                format!("{}: {object}", key.2)
            })
            .collect();
        lines.join("\n")
    }

    /// The Events' reasons and notes, in the order in which they were written.
    pub(crate) fn notes(&self) -> Vec<String> {
        let objects = self.objects();
        let events = objects.history.iter().filter(|(_, _, key, _)| key.0 == "events");
        events
            .map(|(_, _, _, e)| {
                format!(
                    "{} {}",
                    e["reason"].as_str().unwrap_or_default(),
                    e["note"].as_str().unwrap_or_default()
                )
            })
            .collect()
    }

    /// Each status that an EtcdCluster has had.
    pub(crate) fn statuses(&self) -> Vec<Value> {
        let objects = self.objects();
        let clusters = objects.history.iter().filter(|(_, _, key, _)| key.0 == "etcdclusters");
        clusters.map(|(_, _, _, cluster)| cluster["status"].clone()).collect()
    }

    /// How many changes there were to objects other than Leases.
    pub(crate) fn changes(&self) -> usize {
        self.objects().history.iter().filter(|(_, _, key, _)| key.0 != "leases").count()
    }

    pub(super) fn notify_watchers(&self) {
        let version = self.objects().version;
        self.0.version.send_replace(version);
    }
}

impl Objects {
    /// Stores a changed object; one that does not differ is not written.
    pub(super) fn store(&mut self, key: Key, mut object: Value, before: Option<&Value>) -> Value {
        let spec_changed = before.is_none_or(|b| b.get("spec") != object.get("spec"));
        let metadata = &mut object["metadata"];
        metadata["name"] = json!(key.2);
        if !key.1.is_empty() {
            metadata["namespace"] = json!(key.1);
        }
        match before {
            Some(before) => {
                for field in ["uid", "resourceVersion", "generation", "creationTimestamp"] {
                    metadata[field] = before["metadata"][field].clone();
                }
                if object == *before {
                    return object;
                }
                let generation = before["metadata"]["generation"].as_u64().unwrap_or(1);
                object["metadata"]["generation"] = json!(generation + u64::from(spec_changed));
            }
            None => {
                metadata["uid"] = json!(format!("uid-{}", self.version + 1));
                metadata["generation"] = json!(1);
                metadata["creationTimestamp"] = json!(crate::START);
            }
        }
        let is_over = object["metadata"]["deletionTimestamp"].is_string()
            && object["metadata"]["finalizers"].as_array().is_none_or(Vec::is_empty);
        if is_over && before.is_some() {
            self.remove(&key, &object);
            return object;
        }
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        let kind = if before.is_some() { "MODIFIED" } else { "ADDED" };
        self.history.push((self.version, kind, key.clone(), object.clone()));
        self.all.insert(key.clone(), object.clone());
        // An object whose owner is gone is garbage-collected.
        let owners = object["metadata"]["ownerReferences"].as_array().cloned().unwrap_or_default();
        let is_there =
            |owner: &Value| self.all.values().any(|o| o["metadata"]["uid"] == owner["uid"]);
        if !owners.is_empty() && !owners.iter().any(is_there) {
            self.remove(&key, &object);
        }
        object
    }

    /// Deletes an object and those that it owns.
    pub(super) fn remove(&mut self, key: &Key, object: &Value) {
        let uid = object["metadata"]["uid"].clone();
        let owns = |o: &Value| {
            o["metadata"]["ownerReferences"]
                .as_array()
                .is_some_and(|all| all.iter().any(|r| r["uid"] == uid))
        };
        let gone: Vec<Key> =
            self.all.iter().filter(|(k, o)| *k == key || owns(o)).map(|(k, _)| k.clone()).collect();
        for key in gone {
            if let Some(object) = self.all.remove(&key) {
                self.version += 1;
                self.history.push((self.version, "DELETED", key, object));
            }
        }
    }
}

impl Objects {
    pub(super) fn handle(&mut self, request: &ApiRequest) -> Result<Value, Refused> {
        let not_found = || not_found(request);
        match request.method {
            Method::GET if request.name.is_empty() => {
                let items: Vec<&Value> = self
                    .all
                    .iter()
                    .filter(|(k, o)| request.selects(k, o))
                    .map(|(_, o)| o)
                    .collect();
                let kind = items.first().and_then(|i| i["kind"].as_str()).unwrap_or("");
                Ok(json!({"kind": format!("{kind}List"), "apiVersion": "v1",
                    "metadata": {"resourceVersion": self.version.to_string()}, "items": items}))
            }
            Method::GET => self.all.get(&request.key()).cloned().ok_or_else(not_found),
            Method::POST => {
                if let Some((_, message)) = self.forbidden.filter(|it| it.0 == request.plural) {
                    return Err(Refused(StatusCode::FORBIDDEN, "Forbidden", message.to_owned()));
                }
                let name = request.body["metadata"]["name"].as_str().unwrap_or_default().to_owned();
                let name =
                    if name.is_empty() { format!("generated-{}", self.version) } else { name };
                let key = (request.plural.clone(), request.namespace.clone(), name);
                if self.all.contains_key(&key) {
                    return Err(Refused(
                        StatusCode::CONFLICT,
                        "AlreadyExists",
                        format!("{} exists", key.2),
                    ));
                }
                let mut object = request.body.clone();
                if has_status(&request.plural)
                    && let Some(fields) = object.as_object_mut()
                {
                    fields.remove("status");
                }
                // A recorder does not use `Dial`, and would connect to the real network.
                if request.plural == "etcdbackups" {
                    object["spec"]["suspend"] = json!(true);
                }
                Ok(self.store(key, object, None))
            }
            Method::PUT => {
                let before = self.all.get(&request.key()).cloned().ok_or_else(not_found)?;
                let version =
                    request.body["metadata"]["resourceVersion"].as_str().unwrap_or_default();
                if !version.is_empty() && before["metadata"]["resourceVersion"] != version {
                    return Err(conflict("the object has been modified"));
                }
                Ok(self.store(
                    request.key(),
                    merged(&before, &request.body, request),
                    Some(&before),
                ))
            }
            Method::PATCH if request.is_apply => self.apply(request),
            // This is a merge patch. Removing fields with it is not simulated.
            Method::PATCH => {
                let before = self.all.get(&request.key()).cloned().ok_or_else(not_found)?;
                let mut object = before.clone();
                overlay(&mut object, &request.body);
                Ok(self.store(request.key(), merged(&before, &object, request), Some(&before)))
            }
            _ => Err(Refused(
                StatusCode::METHOD_NOT_ALLOWED,
                "MethodNotAllowed",
                format!("{} is not simulated", request.method),
            )),
        }
    }

    /// Server-side apply.
    fn apply(&mut self, request: &ApiRequest) -> Result<Value, Refused> {
        let before = self.all.get(&request.key()).cloned();
        if before.is_none() && request.is_status {
            return Err(not_found(request));
        }
        let uid = request.body["metadata"]["uid"].as_str();
        if let (Some(uid), Some(before)) = (uid, &before)
            && before["metadata"]["uid"] != uid
        {
            return Err(conflict("the UID differs"));
        }
        let manager = request.query.get("fieldManager").cloned().unwrap_or_default();
        let mut object = before.clone().unwrap_or_else(|| json!({}));
        if let Some(last) = self.applied.get(&(request.key(), manager.clone())) {
            remove_dropped_fields(&mut object, last, &request.body);
        }
        overlay(&mut object, &request.body);
        self.applied.insert((request.key(), manager), request.body.clone());
        let object = match &before {
            Some(before) => merged(before, &object, request),
            None => object,
        };
        Ok(self.store(request.key(), object, before.as_ref()))
    }
}

fn not_found(request: &ApiRequest) -> Refused {
    Refused(
        StatusCode::NOT_FOUND,
        "NotFound",
        format!("{} {:?} not found", request.plural, request.name),
    )
}

fn conflict(why: &str) -> Refused {
    Refused(StatusCode::CONFLICT, "Conflict", why.to_owned())
}

fn has_status(plural: &str) -> bool {
    ["etcdclusters", "etcdmembers", "etcdbackups", "etcdrestores"].contains(&plural)
}

/// A write to the object keeps its status, and a write to the status keeps everything else.
fn merged(before: &Value, new: &Value, request: &ApiRequest) -> Value {
    let (mut object, kept) =
        if request.is_status { (before.clone(), new) } else { (new.clone(), before) };
    if has_status(&request.plural)
        && let Some(fields) = object.as_object_mut()
    {
        match kept.get("status") {
            Some(status) => fields.insert("status".into(), status.clone()),
            None => fields.remove("status"),
        };
    }
    object
}

/// Removes the fields that the manager no longer sets.
fn remove_dropped_fields(object: &mut Value, last: &Value, new: &Value) {
    let (Some(object), Some(last)) = (object.as_object_mut(), last.as_object()) else { return };
    for (key, value) in last {
        match (value.is_object(), new.get(key)) {
            (true, Some(new)) => {
                if let Some(inner) = object.get_mut(key) {
                    remove_dropped_fields(inner, value, new);
                }
            }
            (_, None) => drop(object.remove(key)),
            (false, Some(_)) => {}
        }
    }
}

fn overlay(object: &mut Value, new: &Value) {
    match (object.as_object_mut(), new.as_object()) {
        (Some(fields), Some(new)) => {
            for (key, value) in new {
                overlay(fields.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
        _ => *object = new.clone(),
    }
}
