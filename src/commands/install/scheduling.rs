//! On which nodes the operator's pods run.

use etcd_operator_api::growth::MEMBER_LABEL;
use etcd_operator_types::json::set;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::installed::{CONTROL_PLANE_LABEL, Installed};

const POD: &str = "/spec/template/spec";
const SELECTOR: &str = "/spec/template/spec/nodeSelector";
const AFFINITY: &str = "/spec/template/spec/affinity";
const NODE_AFFINITY: &str = "/spec/template/spec/affinity/nodeAffinity";
const TERMS: &str = "/spec/template/spec/affinity/nodeAffinity/\
    requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";

/// Keeps the nodes that the installed workload selects.
pub(crate) fn keep_nodes(workload: &mut Value, installed: &Value) {
    let selector =
        installed.pointer(SELECTOR).and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(affinity) = installed.pointer(NODE_AFFINITY) {
        set(workload, NODE_AFFINITY, affinity.clone());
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

/// Lets an agent on the default nodes run on labeled workers too, unless a worker without a member
/// has that label already. That one has it for another reason, and an agent's token reads all
/// EtcdMembers.
pub(crate) fn select_workers(agent: &mut Value, installed: &Installed) {
    let term = |expression: Value| json!({"matchExpressions": [expression]});
    let control_plane = term(json!({"key": CONTROL_PLANE_LABEL, "operator": "Exists"}));
    let workers = term(json!({"key": MEMBER_LABEL, "operator": "In", "values": [""]}));
    let without_workers = json!([control_plane]);
    let with_workers = json!([control_plane, workers]);
    let before = installed.agent.as_ref().and_then(|agent| agent.pointer(TERMS));
    if agent.pointer(TERMS).is_none() || before.is_some_and(|terms| *terms != without_workers) {
        return;
    }
    let has_member = |node: &Node| {
        let mut pods = installed.member_pods.iter().filter_map(|pod| pod.spec.as_ref());
        pods.any(|pod| pod.node_name == node.metadata.name)
    };
    let all_have_members = installed.labeled_workers.iter().all(has_member);
    set(agent, TERMS, if all_have_members { with_workers } else { without_workers });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests;

    #[test]
    fn the_agent_comes_to_no_worker_that_was_labeled_before() {
        let agent = manifests::workloads("kube-system").unwrap().pop().unwrap();
        let wide = agent.pointer(TERMS).unwrap().clone();
        let narrow = json!([wide[0]]);
        let any_value = json!({"matchExpressions": [{"key": MEMBER_LABEL, "operator": "Exists"}]});
        let own = json!([wide[0], any_value]);
        for (before, worker, expected) in [
            (None, None, &wide),
            (None, Some("w1"), &narrow),
            (None, Some("with-member"), &wide),
            (Some(&narrow), None, &wide),
            (Some(&narrow), Some("w1"), &narrow),
            (Some(&wide), Some("w1"), &wide),
            (Some(&own), Some("w1"), &own),
        ] {
            let mut installed = Installed::nothing(None);
            let pod = json!({"spec": {"containers": [], "nodeName": "with-member"}});
            installed.member_pods.push(serde_json::from_value(pod).unwrap());
            let node = |name| serde_json::from_value::<Node>(json!({"metadata": {"name": name}}));
            installed.labeled_workers.extend(worker.map(|name| node(name).unwrap()));
            let mut applied = agent.clone();
            if let Some(terms) = before {
                let earlier = installed.agent.insert(agent.clone());
                set(earlier, TERMS, terms.clone());
                keep_nodes(&mut applied, earlier);
            }
            select_workers(&mut applied, &installed);
            assert_eq!(applied.pointer(TERMS), Some(expected), "{before:?} {worker:?}");
        }
    }

    #[test]
    fn an_upgrade_narrows_no_selector() {
        let agent = manifests::workloads("kube-system").unwrap().pop().unwrap();
        let upgraded = |selector: Value| {
            let mut installed = json!({});
            let mut once = agent.clone();
            let mut twice = agent.clone();
            set(&mut installed, SELECTOR, selector);
            keep_nodes(&mut once, &installed);
            keep_nodes(&mut twice, &once);
            assert_eq!(once, twice);
            (once.pointer(SELECTOR).cloned().unwrap(), once.pointer(AFFINITY).is_some())
        };
        for own in [json!({"etcd": "yes"}), json!({})] {
            assert_eq!(upgraded(own.clone()), (own, false));
        }
    }
}
