//! What becomes of an object of each kind: whether it returns by itself, and how it will differ.
//!
//! `undelete` leaves out an object that returns by itself, unless the user names it. It prints the
//! note on how an object will differ, and reports one that must not be created as *lost*.

use etcd_operator_types::json::{items, text};

use super::{CLAIM, JOB, Object};
use crate::meta::AUTOMANAGED;

impl Object {
    /// Whether a controller of Kubernetes creates it again.
    pub(crate) fn is_recreated(&self) -> bool {
        let has_controller = items(&self.value, "/metadata/ownerReferences")
            .iter()
            .any(|owner| owner.get("controller") == Some(&true.into()));
        match self.resource.singular().as_str() {
            "pod" => {
                has_controller
                    || !self.text("/metadata/annotations/kubernetes.io~1config.mirror").is_empty()
            }
            "endpointslice.discovery.k8s.io" | "resourceclaim.resource.k8s.io" => has_controller,
            // A controller recreates an unfinished Job, and a CronJob does not miss a finished one.
            // Any other owner would run a finished Job again, so that Job must be brought back.
            JOB => {
                has_controller
                    && (!self.has_finished()
                        || self.text("/metadata/ownerReferences/0/kind") == "CronJob")
            }
            // A Deployment recreates only its current ReplicaSet. The old ones, which have no
            // replicas, must be brought back for `kubectl rollout undo`.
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
                        .any(|entry| text(entry, "/manager") == "kube-controller-manager")
            }
            "apiservice.apiregistration.k8s.io" => self
                .value
                .pointer("/metadata/labels")
                .is_some_and(|labels| labels.get(AUTOMANAGED).is_some()),
            "configmap" => self.name() == "kube-root-ca.crt",
            _ => false,
        }
    }

    /// How it will differ from what it was.
    #[must_use]
    pub fn note(&self) -> String {
        let addresses = items(&self.value, "/status/loadBalancer/ingress").iter();
        let addresses =
            addresses.flat_map(|ingress| [text(ingress, "/ip"), text(ingress, "/hostname")]);
        let addresses = Vec::from_iter(addresses.filter(|address| !address.is_empty())).join(", ");
        if !addresses.is_empty() {
            return format!("it had the address {addresses}, and may get another; check DNS");
        }
        let note = match self.resource.singular().as_str() {
            JOB if self.has_finished() => "it had finished, and does not run again",
            JOB => "it had not finished, and starts again",
            "pod" => return self.note_on_pod(),
            CLAIM if !self.text("/spec/volumeName").is_empty() => "it is bound to its volume again",
            "serviceaccount" => "its earlier tokens stay invalid; restart the pods that use it",
            _ if self.is_token() => "it gets a new token",
            _ if self.is_custom() && self.value.get("status").is_some() => {
                "its status may be lost, so its operator may act again"
            }
            _ => "",
        };
        note.into()
    }

    fn note_on_pod(&self) -> String {
        match self.text("/spec/nodeName") {
            "" => "it had not started, and is scheduled again".into(),
            node => format!(
                "it runs again from the start, on its old node {node}, with a new address and without its local files"
            ),
        }
    }

    /// Why it must not be created: that would repeat an action, and not bring back its result.
    #[must_use]
    pub fn why_lost(&self) -> Option<String> {
        if self.is("pod") && self.has_finished() {
            return Some("it had finished, and would run again".into());
        }
        self.why_volume_snapshot_is_lost()
    }
}
