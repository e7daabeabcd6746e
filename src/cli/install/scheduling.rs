//! On which nodes the operator's pods run, and why one runs on none.

use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::Value;

use super::installed::CONTROL_PLANE_LABEL;
use super::objects::set;

/// Selects the controllers and the agents.
pub(crate) const OPERATOR_PODS: &str =
    "app.kubernetes.io/name=etcd-operator,app.kubernetes.io/component in (controller,agent)";
/// Also selects the quorum guards.
pub(crate) const ALL_PODS: &str = "app.kubernetes.io/name=etcd-operator";

const POD: &str = "/spec/template/spec";
const SELECTOR: &str = "/spec/template/spec/nodeSelector";
const AFFINITY: &str = "/spec/template/spec/affinity";
const NODE_AFFINITY: &str = "/spec/template/spec/affinity/nodeAffinity";

/// Keeps the nodes that the installed workload selects. Up to 0.3.0 the default was the empty value
/// of the control-plane label, which becomes any value.
pub(super) fn keep_nodes(workload: &mut Value, installed: &Value) {
    let mut selector =
        installed.pointer(SELECTOR).and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(affinity) = installed.pointer(NODE_AFFINITY) {
        set(workload, NODE_AFFINITY, affinity.clone());
    } else if selector.get(CONTROL_PLANE_LABEL).is_some_and(|value| value == "") {
        selector.remove(CONTROL_PLANE_LABEL);
    } else if let Some(Value::Object(affinity)) = workload.pointer_mut(AFFINITY) {
        // The affinity would take the agents off the other nodes that the user has selected.
        affinity.remove("nodeAffinity");
        if affinity.is_empty()
            && let Some(Value::Object(pod)) = workload.pointer_mut(POD)
        {
            pod.remove("affinity");
        }
    }
    set(workload, SELECTOR, selector);
}

/// The scheduler's reason, if it has found no node for the pod.
pub(super) fn failure(pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let failed = conditions.find(|it| it.type_ == "PodScheduled" && it.status == "False")?;
    let why = failed.message.as_ref().or(failed.reason.as_ref())?;
    Some(format!("pod {} cannot be scheduled: {why}", pod.name_any()))
}

/// The same for all pods with these labels. It is empty if they cannot be listed, because the
/// commands that ask also work without that permission.
pub(crate) async fn failures(pods: &Api<Pod>, labels: &str) -> Vec<String> {
    let pods = pods.list(&ListParams::default().labels(labels).fields("spec.nodeName=")).await;
    pods.iter().flatten().filter_map(failure).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::install::manifests;

    #[test]
    fn an_upgrade_widens_the_former_default_and_narrows_no_selector() {
        let agent = manifests::workloads("kube-system").unwrap().pop().unwrap();
        let upgraded = |selector: Value| {
            let (mut installed, mut once, mut twice) = (json!({}), agent.clone(), agent.clone());
            set(&mut installed, SELECTOR, selector);
            keep_nodes(&mut once, &installed);
            keep_nodes(&mut twice, &once);
            assert_eq!(once, twice);
            (once.pointer(SELECTOR).cloned().unwrap(), once.pointer(AFFINITY).is_some())
        };
        assert_eq!(
            upgraded(json!({CONTROL_PLANE_LABEL: "", "disk": "ssd"})),
            (json!({"disk": "ssd"}), true)
        );
        for own in [json!({"etcd": "yes"}), json!({})] {
            assert_eq!(upgraded(own.clone()), (own, false));
        }
    }
}
