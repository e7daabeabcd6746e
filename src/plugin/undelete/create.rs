//! Creates the objects of a plan.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use etcd_operator_command::output::{errln, say};
use etcd_operator_command::progress::Follower;
use etcd_operator_undo::json::{items, remove, set, text};
use etcd_operator_undo::object::{
    CLAIM, JOB, STATEFUL_SET, is_deleted_with_claim, is_terminating, owners,
};
use etcd_operator_undo::{Object, Resource};
use kube::Client;
use serde_json::{Value, json};

use super::plan::{Action, Step, difference};
use crate::past::resources::{create, describe, discover, get, has_code, merge, unless_changed};

/// How long a webhook or a definition that is coming back may take to work.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const NEEDS_ANOTHER: &str = "a claim or a volume that it needs is missing";

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}", describe(.0))]
    Api(#[from] kube::Error),
    #[error("its owner {0} is missing")]
    NoOwner(String),
    #[error("its volume {0} is not available")]
    NoVolume(String),
}

impl Failure {
    /// Whether it may end by itself: a webhook does not run yet, a definition is not served yet, or a
    /// quota has no status yet.
    fn may_pass(&self) -> bool {
        match self {
            Self::Api(kube::Error::Api(status)) => {
                [404, 409, 429].contains(&status.code)
                    || status.code >= 500
                    || status.message.contains("status unknown for quota")
            }
            Self::Api(_) => true,
            Self::NoOwner(_) | Self::NoVolume(_) => false,
        }
    }
}

/// The numbers of objects.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) created: usize,
    pub(super) failed: usize,
    /// They exist now, and not as they were.
    pub(super) differing: usize,
}

struct Creator<'a> {
    client: &'a Client,
    /// The steps by the UIDs that their objects had.
    steps: HashMap<&'a str, &'a Step>,
    /// For each owner that was found, its UID in the past and now.
    owners: HashMap<String, String>,
    /// The live resources, once an owner outside of the plan was looked up.
    resources: Option<Vec<Resource>>,
    /// The objects that do not refer to their new owners yet.
    early: Vec<&'a Object>,
    from: &'a str,
    outcome: Outcome,
}

/// Prints what goes wrong. `from` is as for the plan.
pub(super) async fn all(client: &Client, plan: &[Step], from: &str) -> Outcome {
    let mut creator = Creator {
        client,
        steps: plan.iter().map(|it| (it.object.uid(), it)).collect(),
        owners: HashMap::new(),
        resources: None,
        early: Vec::new(),
        from,
        outcome: Outcome::default(),
    };
    let mut open = Vec::from_iter(plan.iter().filter(|it| it.action.creates()));
    let mut absent: HashSet<&str> = open.iter().map(|it| it.object.uid()).collect();
    let (total, mut failures) = (open.len(), Vec::new());
    let patience = || Follower::new(RETRY_TIMEOUT).printing(|_, it| errln!("Still waiting: {it}"));
    let (mut follower, mut errors) = (patience(), HashMap::new());
    while !open.is_empty() && follower.next_poll().await {
        // Each failed call of a webhook takes its whole timeout.
        let (mut waiting, mut blocked) = (Vec::new(), HashSet::new());
        for step in std::mem::take(&mut open) {
            let (object, kind) = (&step.object, step.object.resource.singular());
            if object.must_follow(failures.iter().map(|it: &(&Object, String)| it.0)) {
                failures.push((object, NEEDS_ANOTHER.into()));
                continue;
            }
            let earlier = waiting.iter().chain(&open).map(|it: &&Step| &it.object);
            if blocked.contains(&kind) || object.must_follow(earlier) {
                open.push(step);
                continue;
            }
            let is_early = owners(&object.value).any(|uid| absent.contains(uid));
            match creator.restore(step, is_early).await {
                Ok(()) => {
                    absent.remove(object.uid());
                    follower = patience();
                    if (total - absent.len()).is_multiple_of(500) {
                        errln!("{} of {total} are done.", total - absent.len());
                    }
                }
                Err(error) if error.may_pass() => {
                    follower.waiting_for = format!("{object}: {error}");
                    errors.insert(kind.clone(), error.to_string());
                    blocked.insert(kind);
                    waiting.push(step);
                }
                Err(error) => failures.push((object, error.to_string())),
            }
        }
        // The next attempt for a kind is made with another object.
        open.extend(waiting);
        open.sort_by_key(|it| (it.object.is(STATEFUL_SET), it.object.is(CLAIM)));
        // Only what has come back can end such an error.
        if absent.len() == total && !plan.iter().any(|it| it.action == Action::Replace) {
            break;
        }
    }
    let error = |it: &Object| {
        let own = errors.get(&it.resource.singular()).cloned();
        own.unwrap_or_else(|| NEEDS_ANOTHER.into())
    };
    open.sort_by_key(|it| plan.iter().position(|step| std::ptr::eq(step, *it)));
    failures.extend(open.into_iter().map(|it| (&it.object, error(&it.object))));
    failures.iter().for_each(|(object, why)| say!("{object}: not created: {why}"));
    for object in std::mem::take(&mut creator.early) {
        let patched = async {
            let metadata = json!({"ownerReferences": creator.live_owners(object).await?});
            Ok::<_, Failure>(merge(client, &object.path(), &json!({"metadata": metadata})).await?)
        };
        if let Err(error) = patched.await {
            say!("{object}: created, but without its owners: {error}");
            creator.outcome.differing += 1;
        }
    }
    Outcome { failed: failures.len(), ..creator.outcome }
}

impl<'a> Creator<'a> {
    /// One that `is_early` gets its owners later.
    async fn restore(&mut self, step: &'a Step, is_early: bool) -> Result<(), Failure> {
        let (object, path) = (&step.object, step.object.path());
        if step.action == Action::Adopt
            && get(self.client, &path).await?.is_some_and(|it| !is_terminating(&it))
        {
            self.early.push(object);
            self.outcome.created += 1;
            return Ok(());
        }
        let mut new = object.to_create();
        let references = if is_early { Vec::new() } else { self.live_owners(object).await? };
        set(&mut new, "/metadata", "ownerReferences", references);
        if let Some((name, path)) = object.volume() {
            let volume = get(self.client, &path).await?.filter(|it| object.may_have(it));
            let volume = volume.ok_or_else(|| Failure::NoVolume(name.into()))?;
            // Its claim is about to go, and a new one is not bound at once.
            if step.action == Action::Replace && is_deleted_with_claim(&volume) {
                return Err(Failure::NoVolume(format!("{name}, whose policy is not Retain,")));
            }
            self.end_deletion(step).await?;
            // Without a UID the volume is reserved for the claim of this name, and is bound to it.
            let claim = json!({"namespace": object.namespace(), "name": object.name(), "uid": null, "resourceVersion": null});
            let patch = unless_changed(&volume, json!({"spec": {"claimRef": claim}}));
            merge(self.client, &path, &patch).await?;
        } else {
            self.end_deletion(step).await?;
        }
        let created = self.create(object, &mut new).await;
        let live = match has_code(&created, 409) {
            // Its controller has created only the name.
            true if object.is("serviceaccount") && object.name() == "default" => {
                self.outcome.created += 1;
                merge(self.client, &path, &new).await?
            }
            // A controller was quicker.
            true => {
                let live = get(self.client, &path).await?.filter(|it| !is_terminating(it));
                let live = live.map_or(created, Ok)?;
                self.outcome.created += 1;
                live
            }
            false => {
                let created = created?;
                self.outcome.created += 1;
                self.early.extend(is_early.then_some(object));
                if let Err(error) = self.finish(object, &created).await {
                    let why = describe(&error);
                    say!(
                        "{object}: created, but not with its earlier status and field managers: {why}"
                    );
                    self.outcome.differing += 1;
                }
                created
            }
        };
        self.owners.insert(object.uid().into(), text(&live, "/metadata/uid").into());
        if let Some(how) = difference(object, live, self.from) {
            say!("{object}: it differs: {how}");
            self.outcome.differing += 1;
        }
        Ok(())
    }

    /// Lets a claim go that only its pods hold. They keep the volume that they have mounted.
    async fn end_deletion(&self, Step { object, action }: &Step) -> kube::Result<()> {
        let is_old = |it: &Value| text(it, "/metadata/uid") == object.uid() && is_terminating(it);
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
            let is_planned =
                self.steps.get(text(reference, "/uid")).is_some_and(|it| it.action.creates());
            match self.live_uid(object, reference).await? {
                Some(uid) => {
                    let mut reference = reference.clone();
                    set(&mut reference, "", "uid", uid);
                    references.push(reference);
                }
                None if is_planned => return Err(Failure::NoOwner(owner)),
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
            return Ok(Some(known.clone()));
        }
        let path = match self.steps.get(past) {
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
        self.owners.extend(uid.clone().map(|uid| (past.to_owned(), uid)));
        Ok(uid)
    }
}
