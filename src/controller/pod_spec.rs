//! Refuses a pod that the kubelet would not run, before any member is restarted with it.
//!
//! The agents check less. They also judge pods that already run, and refusing those would stop the renewal of certificates.

use std::collections::BTreeMap;

use etcd_operator_api::member::Pod;
use etcd_operator_api::quantity;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

use super::observe::View;
use super::pods;

/// Less than an empty etcd and its keeper need.
const LEAST_MEMORY_LIMIT: &str = "32Mi";
/// Half of what Kubernetes allows for the annotations of a pod. An EtcdMember holds up to four copies.
const ANNOTATION_BYTES: usize = 128 << 10;
/// The kubelet validates its value as a number; only ReplicaSets read it.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Why the pod that the spec describes must not reach a node.
pub(crate) fn refusal(view: &View) -> Option<String> {
    let pod = pods::wanted(view);
    let has_seat =
        |node: &&Node| view.seats().iter().any(|seat| seat.spec.node_name == node.name_any());
    let seated: Vec<&Node> = view.all_nodes.iter().filter(has_seat).collect();
    let nodes = if seated.is_empty() { view.nodes.iter().collect() } else { seated };
    check(&pod).and_then(|()| nodes.into_iter().try_for_each(|node| fits(&pod, node))).err()
}

/// The checks that do not depend on a node.
///
/// # Errors
/// The field of the EtcdCluster, and the way out.
pub fn check(pod: &Pod) -> Result<(), String> {
    etcd_operator_api::validate::validate_pod(pod)
        .map_err(|invalid| with_cluster_fields(invalid.to_string()))?;
    let bytes: usize = pod.annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > ANNOTATION_BYTES {
        return Err(format!(
            "spec.pod.annotations: must have at most {ANNOTATION_BYTES} bytes in all, not {bytes}"
        ));
    }
    if pod.annotations.contains_key(DELETION_COST) {
        return Err(format!(
            "spec.pod.annotations: {DELETION_COST} does not apply to static pods; remove it"
        ));
    }
    for (field, quantities) in [("requests", &pod.requests), ("limits", &pod.limits)] {
        if let Some(number) = quantities
            .get("memory")
            .and_then(|memory| memory.strip_suffix('m').filter(|_| is_above("1Mi", memory)))
        {
            return Err(format!(
                "spec.pod.resources.{field}.memory: {number}m means thousandths of a byte; write {number}Mi"
            ));
        }
    }
    if let Some(limit) =
        pod.limits.get("memory").filter(|limit| is_above(LEAST_MEMORY_LIMIT, limit))
    {
        return Err(format!(
            "spec.pod.resources.limits.memory: etcd cannot start with {limit}; allow at least {LEAST_MEMORY_LIMIT}"
        ));
    }
    pod.requests.iter().try_for_each(|(resource, request)| match pod.limits.get(resource) {
        Some(limit) if is_above(request, limit) => Err(format!(
            "spec.pod.resources.requests.{resource}: {request} is more than the limit of {limit}; lower the request or raise the limit"
        )),
        _ => Ok(()),
    })
}

fn with_cluster_fields(message: String) -> String {
    let fields = [
        ("image", "repository"),
        ("labels", "pod.labels"),
        ("annotations", "pod.annotations"),
        ("requests", "pod.resources.requests"),
        ("limits", "pod.resources.limits"),
    ];
    fields.into_iter().fold(message, |text, (member, cluster)| {
        text.replace(&format!("spec.seat.{member}"), &format!("spec.{cluster}"))
    })
}

/// For less than this the kubelet evicts other pods. For more, it rejects ours.
fn fits(pod: &Pod, node: &Node) -> Result<(), String> {
    let Some(allocatable) = node.status.as_ref().and_then(|status| status.allocatable.as_ref())
    else {
        return Ok(());
    };
    // A limit without a request is also the request.
    let requests: BTreeMap<&String, &String> = pod.limits.iter().chain(&pod.requests).collect();
    requests.into_iter().try_for_each(|(resource, request)| match allocatable.get(resource) {
        Some(has) if is_above(request, &has.0) => Err(format!(
            "spec.pod.resources: the pod requests {request} of {resource}, but node {} has only {} allocatable; request less",
            node.name_any(),
            has.0
        )),
        _ => Ok(()),
    })
}

fn is_above(one: &str, other: &str) -> bool {
    quantity::nano(one).zip(quantity::nano(other)).is_some_and(|(one, other)| one > other)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::structure::tests::{node, view};

    fn refused(pod: Value) -> Option<String> {
        let mut node = node("cp1", &["10.0.0.1"]);
        node.status.as_mut().unwrap().allocatable =
            serde_json::from_value(json!({"cpu": "1900m", "memory": "3900000Ki"})).unwrap();
        let mut view = view(vec![node]);
        view.repository = "registry.example/etcd".into();
        view.cluster.spec.pod = Some(serde_json::from_value(pod).unwrap());
        refusal(&view)
    }

    #[test]
    fn resources_that_would_take_a_member_down_are_refused_with_the_field() {
        for (resources, words) in [
            (
                json!({"limits": {"memory": "512m"}}),
                "limits.memory: 512m means thousandths of a byte; write 512Mi",
            ),
            (json!({"limits": {"memory": 512}}), "limits.memory: etcd cannot start with 512"),
            (
                json!({"limits": {"memory": "1GB"}}),
                "spec.pod.resources.limits: \"1GB\" of memory is not a quantity",
            ),
            (
                json!({"requests": {"memory": "1Gi"}, "limits": {"memory": "1G"}}),
                "requests.memory: 1Gi is more than the limit",
            ),
            (json!({"requests": {"cpu": 2}}), "requests 2 of cpu, but node cp1 has only 1900m"),
            (json!({"limits": {"memory": "4Gi"}}), "requests 4Gi of memory, but node cp1"),
        ] {
            let why = refused(json!({"resources": resources})).unwrap_or_default();
            assert!(why.contains(words), "{resources}: {why}");
        }
    }

    #[test]
    fn what_any_pod_may_have_is_accepted() {
        let resources = json!({"requests": {"memory": "1288490188800m", "cpu": ".5"}, "limits": {"memory": "64Gi", "cpu": "500m"}});
        let labels = json!({"app.kubernetes.io/part-of": "platform", "backup": "yes"});
        let annotations = json!({"example.com/checks": "{\n\t\"etcd\": {}\n}\n"});
        assert_eq!(
            refused(json!({"resources": resources, "labels": labels, "annotations": annotations})),
            None
        );
        assert!(
            refused(json!({"labels": {"app.kubernetes.io/name": "mine"}}))
                .unwrap()
                .contains("set by the operator")
        );
    }
}
