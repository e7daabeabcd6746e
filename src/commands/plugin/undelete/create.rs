//! Creates one object of a plan through the live API.
//!
//! A new object gets a new UID, so whatever referred to the old one is pointed at it: the owner
//! references of its dependents, and the `claimRef` of a claim's volume. The result is compared with
//! the past, because admission or a controller may have changed it.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use etcd_operator_client::retry::ApiFailure;
use etcd_operator_command::output::say;
use etcd_operator_types::json::{items, remove, set, text};
use etcd_operator_undo::object::{JOB, is_deleted_with_claim, is_terminating, owners};
use etcd_operator_undo::{Object, Resource};
use futures::{StreamExt as _, stream};
use http::StatusCode;
use kube::Client;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::CONCURRENT_WRITES;
use super::plan::{Action, Step, difference};
use crate::past::resources::{
    MANAGER, create, describe, discover, get, has_code, merge, unless_changed,
};

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{}", describe(.0))]
    Api(#[from] kube::Error),
    #[error("its owner {0} is missing")]
    NoOwner(String),
    #[error("its volume {0} is not available")]
    NoVolume(String),
}

impl Failure {
    /// Whether the failure may end by itself: a webhook does not run yet, a CRD is not served yet,
    /// or a ResourceQuota has no status yet.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Api(kube::Error::Api(status))
                if [404, 409].contains(&status.code)
                    || status.message.contains("status unknown for quota") =>
            {
                true
            }
            Self::Api(error) => ApiFailure::of(error).is_transient(),
            Self::NoOwner(_) | Self::NoVolume(_) => false,
        }
    }
}

/// The numbers of objects.
#[derive(Default)]
pub(super) struct Outcome {
    /// The objects that are back: created, adopted, or found to be created by someone else.
    pub(super) created: usize,
    pub(super) failed: usize,
    /// The objects that exist now, but differ from the past.
    pub(super) differing: usize,
    /// Whether a signal has ended the attempts.
    pub(super) is_interrupted: bool,
}

/// When an object gets its owner references.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOwners {
    Now,
    /// After all other objects, because one of its owners is not back yet.
    Later,
}

/// Brings back several objects at the same time.
pub(super) struct Creator<'a> {
    client: &'a Client,
    /// The steps by the UIDs that their objects had.
    steps: HashMap<&'a str, &'a Step>,
    /// The live resources, once an owner outside of the plan was looked up.
    resources: OnceCell<Vec<Resource>>,
    /// Repeats the flag `--from` in the commands that are printed.
    from_flag: &'a str,
    progress: RefCell<Progress<'a>>,
}

/// What the attempts have done so far.
#[derive(Default)]
struct Progress<'a> {
    /// For each owner that was found, its UID in the past and now.
    owners: HashMap<String, String>,
    /// The objects that do not refer to their new owners yet.
    without_owners: Vec<&'a Object>,
    /// The former UIDs of the objects whose creation has failed, but may have taken effect.
    uncertain: HashSet<&'a str>,
    outcome: Outcome,
}

impl<'a> Creator<'a> {
    pub(super) fn new(client: &'a Client, plan: &'a [Step], from_flag: &'a str) -> Self {
        Self {
            client,
            steps: plan.iter().map(|step| (step.object.uid(), step)).collect(),
            resources: OnceCell::new(),
            from_flag,
            progress: RefCell::default(),
        }
    }

    /// Brings one object back. After a failure it can be called again.
    pub(super) async fn restore(
        &self,
        step: &'a Step,
        set_owners: SetOwners,
    ) -> Result<(), Failure> {
        let object = &step.object;
        // This comes first, because the volume of a claim that was created may be bound already.
        if self.is_uncertain(object)
            && let Some(live) = self.get_surviving(&object.path()).await?
            && self.is_own(object, &live)
        {
            self.complete_found(object, &live).await;
            self.record(object, live);
            return Ok(());
        }
        if step.action == Action::Adopt && self.get_surviving(&object.path()).await?.is_some() {
            self.progress.borrow_mut().without_owners.push(object);
            self.progress.borrow_mut().outcome.created += 1;
            return Ok(());
        }
        let mut new = object.to_create();
        let references = match set_owners {
            SetOwners::Now => self.live_owners(object).await?,
            SetOwners::Later => Vec::new(),
        };
        set(&mut new, "/metadata/ownerReferences", references);
        self.prepare_claim(step).await?;
        let live = self.create_or_find(object, new, set_owners).await?;
        self.record(object, live);
        Ok(())
    }

    /// Remembers the new UID for the object's dependents, and reports a difference from the past.
    fn record(&self, object: &Object, live: Value) {
        self.progress
            .borrow_mut()
            .owners
            .insert(object.uid().into(), text(&live, "/metadata/uid").into());
        if let Some(how) = difference(object, live, self.from_flag) {
            say!("{object}: it differs: {how}");
            self.progress.borrow_mut().outcome.differing += 1;
        }
    }

    /// The last step: sets the owner references that were left for later.
    pub(super) async fn set_remaining_owners(self) -> Outcome {
        let objects = std::mem::take(&mut self.progress.borrow_mut().without_owners);
        let patches = stream::iter(objects).map(|object| self.set_owners(object));
        patches.buffer_unordered(CONCURRENT_WRITES).collect::<()>().await;
        self.progress.into_inner().outcome
    }

    async fn set_owners(&self, object: &Object) {
        if let Err(error) = self.patch_owners(object).await {
            say!("{object}: created, but without its owners: {error}");
            self.progress.borrow_mut().outcome.differing += 1;
        }
    }

    async fn patch_owners(&self, object: &Object) -> Result<(), Failure> {
        let references = self.live_owners(object).await?;
        let patch = json!({"metadata": {"ownerReferences": references}});
        merge(self.client, &object.path(), &patch).await?;
        Ok(())
    }

    /// The live object, unless it is being deleted.
    async fn get_surviving(&self, path: &str) -> kube::Result<Option<Value>> {
        Ok(get(self.client, path).await?.filter(|live| !is_terminating(live)))
    }

    /// For a PersistentVolumeClaim: completes the old claim's deletion, and reserves its volume for
    /// the new claim. Other objects need neither.
    async fn prepare_claim(&self, step: &Step) -> Result<(), Failure> {
        let object = &step.object;
        let Some((name, path)) = object.volume() else { return Ok(self.end_deletion(step).await?) };
        let volume = get(self.client, &path).await?.filter(|volume| object.may_have(volume));
        let volume = volume.ok_or_else(|| Failure::NoVolume(name.into()))?;
        // The volume has no claim for a moment, so any policy but `Retain` would delete its data.
        if step.action == Action::Replace && is_deleted_with_claim(&volume) {
            return Err(Failure::NoVolume(format!("{name}, whose policy is not Retain,")));
        }
        self.end_deletion(step).await?;
        // Without a UID the volume is reserved for the claim of this name, and is bound to it.
        let claim = json!({
            "namespace": object.namespace(),
            "name": object.name(),
            "uid": null,
            "resourceVersion": null,
        });
        let patch = unless_changed(&volume, json!({"spec": {"claimRef": claim}}));
        merge(self.client, &path, &patch).await?;
        Ok(())
    }

    /// Returns the live object, which a controller may have created first.
    async fn create_or_find(
        &self,
        object: &'a Object,
        mut new: Value,
        set_owners: SetOwners,
    ) -> kube::Result<Value> {
        let result = self.create(object, &mut new).await;
        if result.as_ref().is_err_and(|error| ApiFailure::of(error).may_have_taken_effect()) {
            self.progress.borrow_mut().uncertain.insert(object.uid());
            // Look at once, because no round follows one in which nothing has come back.
            if let Ok(Some(live)) = self.get_surviving(&object.path()).await
                && self.is_own(object, &live)
            {
                self.complete_found(object, &live).await;
                return Ok(live);
            }
        }
        let exists = has_code(&result, StatusCode::CONFLICT);
        if exists && object.is("serviceaccount") && object.name() == "default" {
            // Kubernetes gives each new namespace an empty ServiceAccount `default`. Patch the old
            // content into it.
            self.progress.borrow_mut().outcome.created += 1;
            return merge(self.client, &object.path(), &new).await;
        }
        if exists {
            // If the other object is terminating or gone, return the conflict, which is retried.
            let live = self.get_surviving(&object.path()).await?.map_or(result, Ok)?;
            if self.is_own(object, &live) {
                self.complete_found(object, &live).await;
            } else {
                self.progress.borrow_mut().outcome.created += 1;
            }
            return Ok(live);
        }
        let created = result?;
        self.complete(object, &created, set_owners).await;
        Ok(created)
    }

    fn is_uncertain(&self, object: &Object) -> bool {
        self.progress.borrow().uncertain.contains(object.uid())
    }

    /// Whether a request of this run has created the live object, although it seemed to fail. The
    /// API server names the creator in `managedFields`. An entry that the past has too proves
    /// nothing, because another tool may have restored it.
    fn is_own(&self, object: &Object, live: &Value) -> bool {
        let past = items(&object.value, "/metadata/managedFields");
        self.is_uncertain(object)
            && items(live, "/metadata/managedFields")
                .iter()
                .any(|entry| text(entry, "/manager") == MANAGER && !past.contains(entry))
    }

    /// Completes a creation whose response was lost. The live object tells whether it needs owners,
    /// because they may have come back since that attempt.
    async fn complete_found(&self, object: &'a Object, live: &Value) {
        let lacks_owners = owners(live).next().is_none() && owners(&object.value).next().is_some();
        let set_owners = if lacks_owners { SetOwners::Later } else { SetOwners::Now };
        self.complete(object, live, set_owners).await;
    }

    /// The steps that follow a creation by this run.
    async fn complete(&self, object: &'a Object, created: &Value, set_owners: SetOwners) {
        self.progress.borrow_mut().outcome.created += 1;
        if set_owners == SetOwners::Later {
            self.progress.borrow_mut().without_owners.push(object);
        }
        if let Err(error) = self.finish(object, created).await {
            let why = describe(&error);
            say!("{object}: created, but not with its earlier status and field managers: {why}");
            self.progress.borrow_mut().outcome.differing += 1;
        }
    }

    /// Removes the finalizer of a terminating claim that only its pods still hold. The pods keep
    /// the volume that they have mounted.
    async fn end_deletion(&self, Step { object, action }: &Step) -> kube::Result<()> {
        let is_old =
            |live: &Value| text(live, "/metadata/uid") == object.uid() && is_terminating(live);
        if *action == Action::Replace
            && let Some(live) = get(self.client, &object.path()).await?.filter(is_old)
        {
            let patch = unless_changed(&live, json!({"metadata": {"finalizers": null}}));
            merge(self.client, &object.path(), &patch).await?;
        }
        Ok(())
    }

    async fn create(&self, object: &Object, new: &mut Value) -> kube::Result<Value> {
        let mut created = create(self.client, &object.collection(), new).await;
        // Another Service may have taken this one's cluster IP or node ports. Retry without them.
        while let Some(error) =
            created.as_ref().err().filter(|_| object.is("service")).map(describe)
        {
            let before = new.clone();
            if error.contains("spec.clusterIP") && error.contains("allocate") {
                remove(new, "/spec", &["clusterIP", "clusterIPs"]);
            } else if error.contains("already allocated") {
                for index in 0..items(new, "/spec/ports").len() {
                    remove(new, &format!("/spec/ports/{index}"), &["nodePort"]);
                }
                remove(new, "/spec", &["healthCheckNodePort"]);
            }
            if *new == before {
                break;
            }
            say!("{object}: it gets another address or port: {error}");
            created = create(self.client, &object.collection(), new).await;
        }
        created
    }

    /// Restores what a creation does not keep: a finished Job's status, and the `managedFields`.
    async fn finish(&self, object: &Object, created: &Value) -> kube::Result<()> {
        let path = object.path();
        if object.is(JOB) && object.has_finished() {
            let status = object.value.get("status");
            // The Job was created suspended, so that it would not run before it has its status.
            let suspend = object.value.pointer("/spec/suspend");
            merge(self.client, &format!("{path}/status"), &json!({"status": status})).await?;
            merge(self.client, &path, &json!({"spec": {"suspend": suspend}})).await?;
        }
        // Otherwise this program would own every field, and the next server-side apply would conflict.
        let managers = items(&object.value, "/metadata/managedFields");
        if !managers.is_empty() && managers != items(created, "/metadata/managedFields") {
            merge(self.client, &path, &json!({"metadata": {"managedFields": managers}})).await?;
        }
        Ok(())
    }

    /// Its owner references, with the UIDs of the live owners. The garbage collector would delete an
    /// object whose owners are all gone.
    async fn live_owners(&self, object: &Object) -> Result<Vec<Value>, Failure> {
        let mut references = Vec::new();
        for reference in items(&object.value, "/metadata/ownerReferences") {
            let owner =
                format!("{}/{}", text(reference, "/kind").to_lowercase(), text(reference, "/name"));
            let is_planned =
                self.steps.get(text(reference, "/uid")).is_some_and(|step| step.action.creates());
            match self.live_uid(object, reference).await? {
                Some(uid) => {
                    let mut reference = reference.clone();
                    set(&mut reference, "/uid", uid);
                    references.push(reference);
                }
                None if is_planned => return Err(Failure::NoOwner(owner)),
                None => say!("{object}: its owner {owner} is gone, so it no longer refers to that"),
            }
        }
        Ok(references)
    }

    /// The UID that the owner in a reference has today, if it exists.
    async fn live_uid(&self, object: &Object, reference: &Value) -> kube::Result<Option<String>> {
        let past = text(reference, "/uid");
        let known = self.progress.borrow().owners.get(past).cloned();
        if known.is_some() {
            return Ok(known);
        }
        let path = match self.steps.get(past) {
            Some(step) => Some(step.object.path()),
            None => {
                let resources = self.resources.get_or_try_init(|| discover(self.client)).await?;
                let group =
                    text(reference, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
                let resource = resources.iter().find(|resource| {
                    resource.group == group && resource.kind == text(reference, "/kind")
                });
                resource
                    .map(|resource| resource.path_of(object.namespace(), text(reference, "/name")))
            }
        };
        let live = match path {
            Some(path) => self.get_surviving(&path).await?,
            None => None,
        };
        let uid = live.map(|owner| text(&owner, "/metadata/uid").to_owned());
        self.progress.borrow_mut().owners.extend(uid.clone().map(|uid| (past.to_owned(), uid)));
        Ok(uid)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::Method;

    use super::*;

    /// Restores a finished Job that has an owner, and returns the patches. The first requests fail
    /// with `codes`. After them, the API has a Job that `manager` has created.
    async fn patches_after(codes: &'static [u16], manager: &'static str) -> Vec<Value> {
        let codes = Arc::new(Mutex::new(codes.iter().copied()));
        let (sender, patches) = std::sync::mpsc::channel::<Value>();
        let api = move |method: Method, body: String| {
            if method == Method::PATCH {
                sender.send(serde_json::from_str(&body).unwrap()).unwrap();
            }
            let usual = if method == Method::POST { 409 } else { 200 };
            let code = codes.lock().unwrap().next().unwrap_or(usual);
            let response = match code {
                200 => json!({"metadata": {"uid": "new", "managedFields": [{"manager": manager}]}}),
                _ => json!({"kind": "Status", "status": "Failure", "code": code}),
            };
            std::future::ready((StatusCode::from_u16(code).unwrap(), response.to_string()))
        };
        etcd_operator_tls::install_provider();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(api)).into_future());
        let client = crate::session::tests::session(&url).await.client();

        let step = Step { object: finished_job(), action: Action::Create };
        let creator = Creator::new(&client, &[], "");
        let first = creator.restore(&step, SetOwners::Later).await;
        creator.progress.borrow_mut().owners.insert("old-owner".into(), "new-owner".into());
        if first.is_err() {
            creator.restore(&step, SetOwners::Now).await.unwrap();
        }
        assert_eq!(creator.set_remaining_owners().await.created, 1);
        patches.try_iter().collect()
    }

    fn finished_job() -> Object {
        let resource = Resource {
            group: "batch".into(),
            plural: "jobs".into(),
            kind: "Job".into(),
            is_namespaced: true,
            ..Resource::default()
        };
        let value = json!({
            "apiVersion": "batch/v1",
            "metadata": {
                "namespace": "shop",
                "name": "migrate",
                "uid": "old",
                "ownerReferences": [{"uid": "old-owner"}],
            },
            "spec": {"suspend": false},
            "status": {"conditions": [{"type": "Complete", "status": "True"}]},
        });
        Object { resource, value, is_named: true, revision: 1 }
    }

    #[tokio::test]
    async fn a_creation_whose_response_is_lost_is_completed_and_that_of_another_is_not() {
        let expected = [
            json!({"status": finished_job().value["status"]}),
            json!({"spec": {"suspend": false}}),
            json!({"metadata": {"ownerReferences": [{"uid": "new-owner"}]}}),
        ];
        // The Job is found at once, before the second attempt, or by that attempt's conflict.
        let cases: [&[u16]; 3] = [&[500], &[500, 500], &[500, 404, 404]];
        for codes in cases {
            assert_eq!(patches_after(codes, MANAGER).await, expected, "{codes:?}");
            assert!(patches_after(codes, "helm").await.is_empty(), "{codes:?}");
        }
        assert!(patches_after(&[], MANAGER).await.is_empty(), "another undelete was first");
    }
}
