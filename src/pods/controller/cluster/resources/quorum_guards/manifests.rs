//! The Deployments and the PodDisruptionBudget of the quorum guards.

use std::collections::{BTreeMap, BTreeSet};

use etcd_operator_plan::quorum_of;
use etcd_operator_types::names::CLUSTER_LABEL;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::state::Guards;

/// The annotation with the nodes that a Deployment covers.
const NODES: &str = "etcd.database.coreos.com/nodes";
/// The label of the second Deployment. The selector of the first cannot be changed.
const LATE: &str = "etcd.database.coreos.com/guards";

/// Nodes, with the port of their keeper's probes.
pub(super) type Placement = BTreeMap<String, i32>;

/// One of a cluster's two Deployments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Main,
    /// The guards of the voters that joined while a node was cordoned.
    Late,
}

impl Group {
    /// No other cluster's name leads to the same. The budget has the name of the main group.
    pub(super) fn name(self, cluster: &str) -> String {
        match self {
            Self::Main => format!("etcd-guard-{cluster}"),
            Self::Late => format!("etcd-late-guard-{cluster}"),
        }
    }
}

/// A single member has no guard, because its node can only be drained as a whole.
pub(super) fn replicas(guards: &Guards) -> usize {
    if guards.nodes.len() < 2 { 0 } else { guards.nodes.len() }
}

pub(super) fn min_available(guards: &Guards) -> usize {
    match replicas(guards) {
        all if all == 0 || guards.is_held => all,
        // Two members tolerate no failure, so a guarded quorum would refuse every drain for ever.
        // A cluster that is meant to be larger can wait for its third member.
        2 if guards.size <= 2 => 1,
        all => quorum_of(all),
    }
}

pub(super) fn covered_nodes(deployment: &Deployment) -> Option<BTreeSet<String>> {
    let nodes =
        deployment.spec.as_ref()?.template.metadata.as_ref()?.annotations.as_ref()?.get(NODES)?;
    Some(nodes.split(',').map(str::to_owned).collect())
}

fn labels(guards: &Guards) -> BTreeMap<&'static str, &str> {
    BTreeMap::from([
        ("app.kubernetes.io/name", "etcd-operator"),
        ("app.kubernetes.io/component", "guard"),
        (CLUSTER_LABEL, guards.cluster.as_str()),
    ])
}

fn metadata(guards: &Guards, group: Group) -> Value {
    let name = group.name(&guards.cluster);
    match &guards.owners {
        None => json!({"name": name, "labels": labels(guards)}),
        Some(owners) => json!({"name": name, "labels": labels(guards), "ownerReferences": owners}),
    }
}

pub(super) fn budget(guards: &Guards) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": metadata(guards, Group::Main),
        "spec": {
            "minAvailable": min_available(guards),
            "selector": {"matchLabels": labels(guards)},
            // The guard of a member that is down may be evicted while the others are a quorum.
            "unhealthyPodEvictionPolicy": "IfHealthyBudget",
        },
    })
}

pub(super) fn deployment(guards: &Guards, group: Group, nodes: &Placement) -> Value {
    let mut selector = labels(guards);
    selector.extend((group == Group::Late).then_some((LATE, "late")));
    let names = nodes.keys().cloned().collect::<Vec<_>>().join(",");
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": metadata(guards, group),
        "spec": {
            "replicas": replicas(guards).min(nodes.len()),
            "selector": {"matchLabels": selector},
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1},
            },
            "template": {
                "metadata": {"labels": selector, "annotations": {NODES: names}},
                "spec": pod_spec(guards, nodes),
            },
        },
    })
}

fn pod_spec(guards: &Guards, nodes: &Placement) -> Value {
    // All members of a cluster have the same ports.
    let port = nodes.values().next().copied().unwrap_or_default();
    let secrets: Vec<Value> =
        guards.image.pull_secrets.iter().map(|name| json!({"name": name})).collect();
    json!({
        "hostNetwork": true,
        "dnsPolicy": "Default",
        "priorityClassName": "system-cluster-critical",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 5,
        "imagePullSecrets": secrets,
        "tolerations": tolerations(guards),
        "affinity": affinity(guards, nodes),
        "securityContext": {
            "runAsUser": 65534, "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [{
            "name": "guard",
            "image": guards.image.image,
            "imagePullPolicy": "IfNotPresent",
            "args": ["guard"],
            // The kubelet probes the keeper, which answers for its etcd.
            "readinessProbe": {
                "httpGet": {"host": "127.0.0.1", "port": port, "path": "/readyz"},
                "periodSeconds": 2, "timeoutSeconds": 2, "failureThreshold": 2,
            },
            "resources": {"requests": {"cpu": "1m", "memory": "8Mi"}, "limits": {"memory": "64Mi"}},
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
        }],
    })
}

fn affinity(guards: &Guards, nodes: &Placement) -> Value {
    let named = |node: &String| json!({"key": "metadata.name", "operator": "In", "values": [node]});
    let mut terms: Vec<Value> =
        nodes.keys().map(|node| json!({"matchFields": [named(node)]})).collect();
    if terms.is_empty() {
        let any = json!({"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"});
        terms.push(json!({"matchExpressions": [any]}));
    }
    let apart = json!({
        "topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels(guards)},
    });
    json!({
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms},
        },
        "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]},
    })
}

/// A guard must not return to a cordoned node. On a node that is down an existing guard stays, and
/// no new one is scheduled, because it would fail again and again.
fn tolerations(guards: &Guards) -> Vec<Value> {
    let always = [
        "node-role.kubernetes.io/control-plane",
        "node-role.kubernetes.io/master",
        "node.kubernetes.io/network-unavailable",
        "node.kubernetes.io/disk-pressure",
        "node.kubernetes.io/memory-pressure",
        "node.kubernetes.io/pid-pressure",
    ];
    let once_running = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
    let mut all: Vec<Value> = always.map(|key| json!({"key": key, "operator": "Exists"})).into();
    all.extend(
        once_running.map(|key| json!({"key": key, "operator": "Exists", "effect": "NoExecute"})),
    );
    let custom = guards.taints.iter().filter(|key| !always.contains(&key.as_str()));
    all.extend(custom.map(|key| json!({"key": key, "operator": "Exists"})));
    all
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::policy::v1::PodDisruptionBudget;

    use super::*;
    use crate::state::GuardImage;

    fn guarded(nodes: &[&str]) -> Guards {
        let image = GuardImage { image: "op:v1".into(), pull_secrets: vec!["pull".into()] };
        let taints = BTreeSet::from(["dedicated".to_owned()]);
        Guards {
            cluster: "kube-etcd".into(),
            taints,
            nodes: nodes.iter().map(|n| ((*n).to_owned(), 2383)).collect(),
            image,
            owners: None,
            is_frozen: false,
            is_held: false,
            size: 3,
        }
    }

    #[test]
    fn no_guard_may_be_evicted_while_one_stands_for_a_removed_member() {
        let held = Guards { is_held: true, ..guarded(&["a", "b", "c"]) };
        assert_eq!(budget(&held)["spec"]["minAvailable"], 3);
    }

    #[test]
    fn one_node_of_a_cluster_of_two_may_be_drained() {
        let pair = Guards { size: 2, ..guarded(&["a", "b"]) };
        assert_eq!(budget(&pair)["spec"]["minAvailable"], 1);
    }

    #[test]
    fn the_budget_keeps_the_quorum_and_a_single_member_has_no_guard() {
        let names = ["a", "b", "c", "d", "e"];
        for (members, guards, available) in
            [(0, 0, 0), (1, 0, 0), (2, 2, 2), (3, 3, 2), (4, 4, 3), (5, 5, 3)]
        {
            let guarded = guarded(&names[..members]);
            let typed: PodDisruptionBudget = serde_json::from_value(budget(&guarded)).unwrap();
            let spec = typed.spec.unwrap();
            assert_eq!(
                serde_json::to_value(spec.min_available).unwrap(),
                json!(available),
                "{members}"
            );
            let typed: Deployment =
                serde_json::from_value(deployment(&guarded, Group::Main, &guarded.nodes)).unwrap();
            assert_eq!(typed.spec.unwrap().replicas, Some(guards), "{members}");
        }
    }

    #[test]
    fn no_cluster_has_the_guards_of_another() {
        assert_ne!(Group::Late.name("db"), Group::Main.name("db-late"));
    }

    #[test]
    fn a_guard_runs_beside_its_member_and_not_on_a_cordoned_node() {
        let both = guarded(&["cp1", "cp2"]);
        let typed: Deployment =
            serde_json::from_value(deployment(&both, Group::Main, &both.nodes)).unwrap();
        assert_eq!(covered_nodes(&typed), Some(["cp1", "cp2"].map(str::to_owned).into()));
        let spec = typed.spec.unwrap();
        let pod = spec.template.spec.unwrap();
        let tolerations = pod.tolerations.unwrap();
        assert!(
            tolerations
                .iter()
                .all(|t| t.key.as_deref().is_some_and(|k| k != "node.kubernetes.io/unschedulable"))
        );
        assert!(tolerations.iter().any(|t| t.key.as_deref() == Some("dedicated")));
        let stays = |t: &&k8s_openapi::api::core::v1::Toleration| {
            t.key.as_deref() == Some("node.kubernetes.io/not-ready")
        };
        assert_eq!(tolerations.iter().find(stays).unwrap().effect.as_deref(), Some("NoExecute"));
        let text = serde_json::to_string(&pod.affinity).unwrap();
        assert!(
            text.contains("cp1") && text.contains("cp2") && text.contains("podAntiAffinity"),
            "{text}"
        );
        assert_eq!(spec.selector.match_labels, spec.template.metadata.unwrap().labels);
        assert_eq!(pod.image_pull_secrets.unwrap()[0].name, "pull");
        let probe = pod.containers[0].readiness_probe.clone().unwrap().http_get.unwrap();
        assert_eq!(
            (probe.host.as_deref(), probe.path.as_deref()),
            (Some("127.0.0.1"), Some("/readyz"))
        );
    }
}
