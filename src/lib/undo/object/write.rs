//! Builds what is written to the live cluster, by separating what an object's author has decided
//! from what the API server and the controllers assign.
//!
//! `undelete` sends [`Object::to_create`], and `revert` sends [`Object::to_replace`]. Both show the
//! user where the [`Object::essence`] of the live object differs from the past.

use etcd_operator_types::json::{remove, set};
use serde_json::{Map, Value, json};

use super::{CLAIM, JOB, Object, VOLUME};
use crate::meta::is_bookkeeping;

/// The fields of a spec that belong to the live object. A volume whose claim has an earlier UID would
/// be released, and may be deleted.
const ASSIGNED: [(&str, &str); 3] = [(JOB, "suspend"), (VOLUME, "claimRef"), ("pod", "nodeName")];

impl Object {
    /// The object without what the API server and the controllers assign.
    #[must_use]
    pub fn to_create(&self) -> Value {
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
                // Create a finished Job suspended, so that it does not run again. It is resumed
                // once its status is restored.
                if self.has_finished() {
                    set(&mut new, "/spec/suspend", true);
                }
            }
            // With these annotations, Kubernetes would take the claim for bound, and then mark it
            // `Lost` because its UID has changed.
            CLAIM => remove(
                &mut new,
                "/metadata/annotations",
                &["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"],
            ),
            // The claim gets a new UID. With the old one in `claimRef`, the volume would become
            // `Released`, and might be deleted.
            VOLUME => remove(&mut new, "/spec/claimRef", &["uid", "resourceVersion"]),
            "pod" => remove(&mut new, "/spec", &["ephemeralContainers", "priority"]),
            _ if self.is_token() => {
                remove(&mut new, "/data", &["token"]);
                remove(&mut new, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            }
            _ => {}
        }
        new
    }

    /// What its author has decided, and so what two objects must share to count as the same.
    #[must_use]
    pub fn essence(&self) -> Value {
        let mut all = self.to_create();
        let labels = metadata_map(&all, "labels");
        let mut annotations = metadata_map(&all, "annotations");
        annotations.retain(|name, _| !is_bookkeeping(name));
        let metadata = json!({"labels": labels, "annotations": annotations});
        set(&mut all, "/metadata", metadata);
        self.assigned().for_each(|(parent, field)| remove(&mut all, parent, &[field]));
        all
    }

    /// The fields that a revert leaves alone, each as the pointer to its parent and its name.
    fn assigned(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let own = ASSIGNED.into_iter().filter(|(kind, _)| self.is(kind));
        let token = self.is_token().then_some(("/data", "token"));
        own.map(|(_, field)| ("/spec", field)).chain(token).chain([("", "status")])
    }

    /// The update that gives a live object the [`Self::essence`] of this one, and changes nothing
    /// else. It carries the live `resourceVersion`, so it fails if the live object changes
    /// meanwhile.
    #[must_use]
    pub fn to_replace(&self, live: &Value) -> Value {
        let mut new = self.value.clone();
        set(&mut new, "/metadata", live.get("metadata").cloned());
        remove(&mut new, "/metadata", &["managedFields"]);
        set(&mut new, "/metadata/labels", self.value.pointer("/metadata/labels").cloned());
        set(&mut new, "/metadata/annotations", reverted_annotations(&self.value, live));
        for (parent, field) in self.assigned() {
            let pointer = format!("{parent}/{field}");
            match live.pointer(&pointer) {
                Some(value) => set(&mut new, &pointer, value.clone()),
                None => remove(&mut new, parent, &[field]),
            }
        }
        new
    }
}

/// The labels or the annotations of an object.
fn metadata_map(object: &Value, name: &str) -> Map<String, Value> {
    let map = object.pointer(&format!("/metadata/{name}")).and_then(Value::as_object);
    map.cloned().unwrap_or_default()
}

/// The old annotations, with the live ones of controllers. kubectl's own annotation goes back too,
/// because `kubectl apply` must find the configuration that belongs to the content.
fn reverted_annotations(old: &Value, live: &Value) -> Value {
    let stays = |name: &str| is_bookkeeping(name) && !name.starts_with("kubectl.");
    let old = metadata_map(old, "annotations").into_iter().filter(|(name, _)| !stays(name));
    let live = metadata_map(live, "annotations").into_iter().filter(|(name, _)| stays(name));
    old.chain(live).collect()
}
