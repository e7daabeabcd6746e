//! An object of the past, and what its kind requires of it to be created again.

use std::fmt;

use serde_json::Value;

use crate::kubectl::past::resources::{Resource, encode, items, text};

pub(super) const DEFINITION: &str = "customresourcedefinition.apiextensions.k8s.io";
pub(super) const CLAIM: &str = "persistentvolumeclaim";
pub(super) const JOB: &str = "job.batch";

/// What describes the present, or would act again.
const TRANSIENT: [&str; 11] = [
    "event",
    "event.events.k8s.io",
    "node",
    "csinode.storage.k8s.io",
    "lease.coordination.k8s.io",
    "volumeattachment.storage.k8s.io",
    "csistoragecapacity.storage.k8s.io",
    "ipaddress.networking.k8s.io",
    "certificatesigningrequest.certificates.k8s.io",
    "etcdmember.etcd.database.coreos.com",
    "etcdrestore.etcd.database.coreos.com",
];

/// The kinds that others need, in order. A service account comes before its controller creates it.
const FIRST: [&str; 16] = [
    DEFINITION,
    "namespace",
    "serviceaccount",
    "priorityclass.scheduling.k8s.io",
    "storageclass.storage.k8s.io",
    "persistentvolume",
    CLAIM,
    "clusterrole.rbac.authorization.k8s.io",
    "role.rbac.authorization.k8s.io",
    "clusterrolebinding.rbac.authorization.k8s.io",
    "rolebinding.rbac.authorization.k8s.io",
    "secret",
    "configmap",
    "networkpolicy.networking.k8s.io",
    "limitrange",
    "service",
];

/// The kinds that could reject the others, or need them to run.
const LAST: [&str; 5] = [
    "resourcequota",
    "apiservice.apiregistration.k8s.io",
    "validatingadmissionpolicybinding.admissionregistration.k8s.io",
    "mutatingwebhookconfiguration.admissionregistration.k8s.io",
    "validatingwebhookconfiguration.admissionregistration.k8s.io",
];

pub(super) fn is_transient(resource: &Resource) -> bool {
    TRANSIENT.contains(&resource.singular().as_str())
}

pub(super) fn is_terminating(object: &Value) -> bool {
    !text(object, "/metadata/deletionTimestamp").is_empty()
}

pub(super) fn owners(object: &Value) -> impl Iterator<Item = &str> {
    items(object, "/metadata/ownerReferences").iter().map(|owner| text(owner, "/uid"))
}

/// Removes fields from the object at a JSON pointer.
pub(super) fn remove(object: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(parent) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        parent.retain(|name, _| !fields.contains(&name.as_str()));
    }
}

pub(super) fn set(object: &mut Value, pointer: &str, field: &str, value: impl Into<Value>) {
    if let Some(parent) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        parent.insert(field.to_owned(), value.into());
    }
}

pub(super) struct Object {
    pub(super) resource: Resource,
    pub(super) value: Value,
}

impl Object {
    pub(super) fn text(&self, pointer: &str) -> &str {
        text(&self.value, pointer)
    }

    pub(super) fn namespace(&self) -> &str {
        self.text("/metadata/namespace")
    }

    pub(super) fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    pub(super) fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    pub(super) fn is(&self, kind: &str) -> bool {
        self.resource.singular() == kind
    }

    pub(super) fn collection(&self) -> String {
        self.resource.path(self.text("/apiVersion"), self.namespace())
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection(), encode(self.name()))
    }

    pub(super) fn rank(&self) -> usize {
        let position = |kinds: &[&str]| kinds.iter().position(|kind| self.is(kind));
        position(&FIRST).unwrap_or_else(|| FIRST.len() + position(&LAST).map_or(0, |last| last + 1))
    }

    /// Whether a controller of Kubernetes creates it again, or it was on its way out anyway.
    pub(super) fn is_recreated(&self) -> bool {
        let has_controller = items(&self.value, "/metadata/ownerReferences")
            .iter()
            .any(|it| it.get("controller") == Some(&true.into()));
        is_terminating(&self.value)
            || match self.resource.singular().as_str() {
                "pod" => {
                    has_controller
                        || !self
                            .text("/metadata/annotations/kubernetes.io~1config.mirror")
                            .is_empty()
                }
                "endpointslice.discovery.k8s.io" | "resourceclaim.resource.k8s.io" => {
                    has_controller
                }
                // Another owner would take a missing Job for one that has yet to run.
                JOB => {
                    has_controller
                        && (!self.has_finished()
                            || self.text("/metadata/ownerReferences/0/kind") == "CronJob")
                }
                // Those without replicas are what `kubectl rollout undo` needs.
                "replicaset.apps" => {
                    has_controller && self.value.pointer("/spec/replicas") != Some(&0.into())
                }
                "endpoints" => {
                    let changed =
                        "/metadata/annotations/endpoints.kubernetes.io~1last-change-trigger-time";
                    let managers = items(&self.value, "/metadata/managedFields");
                    !self.text(changed).is_empty()
                        || managers
                            .iter()
                            .any(|it| text(it, "/manager") == "kube-controller-manager")
                }
                "configmap" => self.name() == "kube-root-ca.crt",
                _ => false,
            }
    }

    /// Whether it is a Job or a Pod that has run to its end.
    pub(super) fn has_finished(&self) -> bool {
        let is_end = |it: &Value| {
            ["Complete", "Failed"].contains(&text(it, "/type")) && text(it, "/status") == "True"
        };
        (self.is(JOB) && items(&self.value, "/status/conditions").iter().any(is_end))
            || (self.is("pod") && ["Succeeded", "Failed"].contains(&self.text("/status/phase")))
    }

    fn is_token(&self) -> bool {
        self.is("secret") && self.text("/type") == "kubernetes.io/service-account-token"
    }

    /// How it will differ from what it was.
    pub(super) fn note(&self) -> &'static str {
        let is_custom =
            self.resource.group.contains('.') && !self.resource.group.ends_with(".k8s.io");
        match self.resource.singular().as_str() {
            JOB if self.has_finished() => "it had finished, and does not run again",
            JOB => "it had not finished, and starts again",
            CLAIM if !self.text("/spec/volumeName").is_empty() => "it is bound to its volume again",
            "serviceaccount" => "its earlier tokens stay invalid",
            _ if self.is_token() => "it gets a new token",
            _ if is_custom && self.value.get("status").is_some() => {
                "its status may be lost, so its operator may act again"
            }
            _ => "",
        }
    }

    /// The object without what the API server and the controllers assign.
    pub(super) fn to_create(&self) -> Value {
        let mut new = self.value.clone();
        let assigned = [
            "uid",
            "resourceVersion",
            "generation",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
        ];
        remove(&mut new, "/metadata", &assigned);
        match self.resource.singular().as_str() {
            JOB => {
                if new.pointer("/spec/manualSelector") != Some(&true.into()) {
                    remove(&mut new, "/spec", &["selector"]);
                    for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                        remove(
                            &mut new,
                            labels,
                            &["controller-uid", "batch.kubernetes.io/controller-uid"],
                        );
                    }
                }
                // It is resumed once it has its status again.
                if self.has_finished() {
                    set(&mut new, "/spec", "suspend", true);
                }
            }
            // With these, the claim would count as bound, and as lost because its UID has changed.
            CLAIM => remove(
                &mut new,
                "/metadata/annotations",
                &["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"],
            ),
            // A volume whose claim has an unknown UID is released, and may be deleted.
            "persistentvolume" => remove(&mut new, "/spec/claimRef", &["uid", "resourceVersion"]),
            "pod" => remove(&mut new, "/spec", &["ephemeralContainers", "priority"]),
            _ if self.is_token() => {
                remove(&mut new, "/data", &["token"]);
                remove(&mut new, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            }
            _ => {}
        }
        new
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource.singular(), self.name())
    }
}
