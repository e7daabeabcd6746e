//! An object of the past, as an API server has read it.
//!
//! The submodule `outlook` predicts whether Kubernetes recreates a deleted object by itself, and
//! how a recreated object will differ from the original. `write` builds the requests that create or
//! revert an object, and `storage` has the rules for claims, volumes and their snapshots.

mod outlook;
mod storage;
mod write;

use std::fmt;

use etcd_operator_types::json::{items, text};
use serde_json::Value;

pub use self::storage::is_deleted_with_claim;
use crate::resource::{Resource, encode};

/// The kind of a CustomResourceDefinition.
pub const DEFINITION: &str = "customresourcedefinition.apiextensions.k8s.io";
/// The kind of a claim.
pub const CLAIM: &str = "persistentvolumeclaim";
/// The kind of a volume.
pub const VOLUME: &str = "persistentvolume";
/// The kind of a Job.
pub const JOB: &str = "job.batch";
/// The kind of a StatefulSet.
pub const STATEFUL_SET: &str = "statefulset.apps";

/// How the labels, annotations and field managers of GitOps controllers start.
const GITOPS: [(&str, &str); 6] = [
    ("argocd", "Argo CD"),
    ("kustomize.toolkit.fluxcd.io/", "Flux"),
    ("helm.toolkit.fluxcd.io/", "Flux"),
    ("kustomize-controller", "Flux"),
    ("objectset.rio.cattle.io/", "Fleet"),
    ("configmanagement.gke.io/", "Config Sync"),
];

/// Whether the deletion of an object has begun.
#[must_use]
pub fn is_terminating(object: &Value) -> bool {
    !text(object, "/metadata/deletionTimestamp").is_empty()
}

/// The UIDs of an object's owners.
pub fn owners(object: &Value) -> impl Iterator<Item = &str> {
    items(object, "/metadata/ownerReferences").iter().map(|owner| text(owner, "/uid"))
}

/// The GitOps controller that keeps an object as its repository has it.
#[must_use]
pub fn gitops_controller(object: &Value) -> Option<&'static str> {
    let maps = ["/metadata/labels", "/metadata/annotations"].into_iter();
    let names =
        maps.filter_map(|pointer| object.pointer(pointer)?.as_object()).flat_map(|map| map.keys());
    let managers =
        items(object, "/metadata/managedFields").iter().map(|entry| text(entry, "/manager"));
    names.map(String::as_str).chain(managers).find_map(|name| {
        let (_, controller) = GITOPS.iter().find(|(start, _)| name.starts_with(start))?;
        Some(*controller)
    })
}

/// An object of the past.
#[derive(Clone)]
pub struct Object {
    /// Its resource.
    pub resource: Resource,
    /// Its content.
    pub value: Value,
    /// Whether the user has asked for it by its name.
    pub is_named: bool,
    /// A revision at which it was like this.
    pub revision: i64,
}

impl Object {
    /// The text at a JSON pointer.
    #[must_use]
    pub fn text(&self, pointer: &str) -> &str {
        text(&self.value, pointer)
    }

    /// The object's namespace, which is empty for a cluster-scoped object.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.text("/metadata/namespace")
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    /// The UID that it had.
    #[must_use]
    pub fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    /// Whether it is of a kind such as `deployment.apps`.
    #[must_use]
    pub fn is(&self, kind: &str) -> bool {
        self.resource.singular() == kind
    }

    /// The path at which it is created.
    #[must_use]
    pub fn collection(&self) -> String {
        self.resource.path(self.text("/apiVersion"), self.namespace())
    }

    /// The path at which it is read.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{}/{}", self.collection(), encode(self.name()))
    }

    /// Whether it is a Job or a Pod that has run to its end.
    #[must_use]
    pub fn has_finished(&self) -> bool {
        let is_end = |condition: &Value| {
            ["Complete", "Failed"].contains(&text(condition, "/type"))
                && text(condition, "/status") == "True"
        };
        (self.is(JOB) && items(&self.value, "/status/conditions").iter().any(is_end))
            || (self.is("pod") && ["Succeeded", "Failed"].contains(&self.text("/status/phase")))
    }

    /// Whether it is a custom resource, judging by its API group. Built-in groups have no dot
    /// (`apps`), or one label before `.k8s.io` (`networking.k8s.io`), with three exceptions. The
    /// CRDs of Kubernetes's own projects usually have two (`snapshot.storage.k8s.io`).
    #[must_use]
    pub fn is_custom(&self) -> bool {
        const BUILT_IN: [&str; 3] =
            ["rbac.authorization", "flowcontrol.apiserver", "internal.apiserver"];
        let group = self.resource.group.trim_end_matches(".k8s.io");
        group.contains('.') && !BUILT_IN.contains(&group)
    }

    fn is_token(&self) -> bool {
        self.is("secret") && self.text("/type") == "kubernetes.io/service-account-token"
    }

    /// The same object with other content.
    #[must_use]
    pub fn with(&self, value: Value) -> Self {
        Self { resource: self.resource.clone(), value, ..*self }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource.singular(), self.name())
    }
}
