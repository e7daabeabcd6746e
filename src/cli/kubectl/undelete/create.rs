//! Creates the objects of a plan.

use std::collections::HashMap;
use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};

use super::object::{CLAIM, DEFINITION, JOB, Object, is_terminating, owners, remove, set};
use super::plan::{Action, Step, is_free_for, volume_of};
use crate::kubectl::past::resources::{Resource, create, discover, get, items, merge, text};
use crate::output::say;
use crate::progress::Follower;

/// How long all API servers may take to serve a new definition.
const DEFINITION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}", describe(.0))]
    Api(#[from] kube::Error),
    #[error("{0}")]
    Other(String),
}

fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

fn has_code(result: &kube::Result<Value>, code: u16) -> bool {
    matches!(result, Err(kube::Error::Api(status)) if status.code == code)
}

struct Creator<'a> {
    client: &'a Client,
    steps: &'a [Step],
    /// For each owner that was looked up, its UID in the past and now.
    owners: HashMap<String, Option<String>>,
    /// The live resources, once an owner outside of the plan was looked up.
    resources: Option<Vec<Resource>>,
}

/// Prints what goes wrong, and returns how many objects were not created.
pub(super) async fn all(client: &Client, steps: &[Step]) -> usize {
    let mut creator = Creator { client, steps, owners: HashMap::new(), resources: None };
    let (mut failed, mut without_owners) = (0, Vec::new());
    let planned =
        Vec::from_iter(steps.iter().filter(|it| it.action == Action::Create).map(|it| &it.object));
    for (index, object) in planned.iter().enumerate() {
        let is_later = |uid: &str| planned.iter().skip(index).any(|it| it.uid() == uid);
        let is_early = owners(&object.value).any(is_later);
        match creator.restore(object, is_early).await {
            Ok(is_created) => without_owners.extend((is_created && is_early).then_some(object)),
            Err(error) => {
                say!("{object}: not created: {error}");
                failed += 1;
            }
        }
    }
    for object in without_owners {
        let patched = async {
            let metadata = json!({"ownerReferences": creator.live_owners(object).await?});
            Ok::<_, Failure>(merge(client, &object.path(), &json!({"metadata": metadata})).await?)
        };
        if let Err(error) = patched.await {
            say!("{object}: created, but without its owners: {error}");
        }
    }
    failed
}

impl Creator<'_> {
    /// Returns whether this program has created it. One that `is_early` gets its owners later.
    async fn restore(&mut self, object: &Object, is_early: bool) -> Result<bool, Failure> {
        let mut new = object.to_create();
        let references = if is_early { Vec::new() } else { self.live_owners(object).await? };
        set(&mut new, "/metadata", "ownerReferences", references);
        if let Some((name, path)) = volume_of(object) {
            let volume = get(self.client, &path).await?.filter(|it| is_free_for(it, object));
            let volume = volume
                .ok_or_else(|| Failure::Other(format!("its volume {name} is not available")))?;
            // Without a UID the volume is reserved for the claim of this name, and is bound to it.
            let claim = json!({"namespace": object.namespace(), "name": object.name(), "uid": null, "resourceVersion": null});
            let metadata = json!({"resourceVersion": text(&volume, "/metadata/resourceVersion")});
            merge(self.client, &path, &json!({"metadata": metadata, "spec": {"claimRef": claim}}))
                .await?;
        }
        let created = self.create(object, &mut new).await;
        if has_code(&created, 409) {
            let meanwhile = "something else has created it meanwhile, and it is not overwritten";
            if object.is("serviceaccount") && object.name() == "default" {
                // Its controller has created only the name.
                merge(self.client, &object.path(), &new).await?;
            } else if ["secret", "configmap", CLAIM].iter().any(|kind| object.is(kind)) {
                return Err(Failure::Other(format!("{meanwhile}; its data may differ")));
            } else {
                say!("{object}: {meanwhile}");
            }
            return Ok(false);
        }
        if let Err(error) = self.finish(object, &created?).await {
            say!(
                "{object}: created, but not with its earlier status and field managers: {}",
                describe(&error)
            );
        }
        Ok(true)
    }

    async fn create(&self, object: &Object, new: &mut Value) -> kube::Result<Value> {
        let definition = format!("{}.{}", object.resource.plural, object.resource.group);
        let is_new =
            self.steps.iter().any(|it| it.object.is(DEFINITION) && it.object.name() == definition);
        let mut follower = Follower::new(if is_new { DEFINITION_TIMEOUT } else { Duration::ZERO });
        let mut created = create(self.client, &object.collection(), new).await;
        while has_code(&created, 404) && !follower.has_timed_out() {
            follower.pause().await;
            created = create(self.client, &object.collection(), new).await;
        }
        // A Service may have lost its address, its node ports, or both.
        while let Some(error) =
            created.as_ref().err().filter(|_| object.is("service")).map(describe)
        {
            let before = new.clone();
            if error.contains("spec.clusterIP") && error.contains("allocate") {
                remove(new, "/spec", &["clusterIP", "clusterIPs"]);
            } else if error.contains("already allocated") {
                (0..items(new, "/spec/ports").len())
                    .for_each(|it| remove(new, &format!("/spec/ports/{it}"), &["nodePort"]));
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

    /// Restores what a creation ignores.
    async fn finish(&self, object: &Object, created: &Value) -> kube::Result<()> {
        let path = object.path();
        if object.is(JOB) && object.has_finished() {
            let (status, suspend) =
                (object.value.get("status"), object.value.pointer("/spec/suspend"));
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
    async fn live_owners(&mut self, object: &Object) -> Result<Vec<Value>, Failure> {
        let mut references = Vec::new();
        for reference in items(&object.value, "/metadata/ownerReferences") {
            let owner =
                format!("{}/{}", text(reference, "/kind").to_lowercase(), text(reference, "/name"));
            let is_planned = self.steps.iter().any(|it| {
                it.object.uid() == text(reference, "/uid") && it.action == Action::Create
            });
            match self.live_uid(object, reference).await? {
                Some(uid) => {
                    let mut reference = reference.clone();
                    set(&mut reference, "", "uid", uid);
                    references.push(reference);
                }
                None if is_planned => {
                    return Err(Failure::Other(format!("its owner {owner} is missing")));
                }
                None => say!("{object}: its owner {owner} is gone, so it no longer refers to that"),
            }
        }
        Ok(references)
    }

    async fn live_uid(
        &mut self,
        object: &Object,
        reference: &Value,
    ) -> kube::Result<Option<String>> {
        let past = text(reference, "/uid");
        if let Some(known) = self.owners.get(past) {
            return Ok(known.clone());
        }
        let path = match self.steps.iter().find(|step| step.object.uid() == past) {
            Some(step) => Some(step.object.path()),
            None => {
                let resources = match &self.resources {
                    Some(resources) => resources,
                    None => self.resources.insert(discover(self.client).await?),
                };
                let group =
                    text(reference, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
                let resource = resources
                    .iter()
                    .find(|it| it.group == group && it.kind == text(reference, "/kind"));
                resource.map(|it| it.path_of(object.namespace(), text(reference, "/name")))
            }
        };
        let live = match path {
            Some(path) => get(self.client, &path).await?.filter(|it| !is_terminating(it)),
            None => None,
        };
        let uid = live.map(|it| text(&it, "/metadata/uid").to_owned());
        self.owners.insert(past.to_owned(), uid.clone());
        Ok(uid)
    }
}
