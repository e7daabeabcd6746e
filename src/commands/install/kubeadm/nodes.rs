//! What the control-plane nodes have left for the operator: resources, and disk space.

use std::time::Duration;

use etcd_operator_api::quantity;
use etcd_operator_backup::DiskReserve;
use etcd_operator_types::json::optional_text;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;

use crate::error::InstallError;
use crate::retry::retried;

/// The most that the member's pod, the relay, the agent and two controllers request together.
const REQUESTS: [(&str, &str); 2] = [("cpu", "250m"), ("memory", "228Mi")];
/// The kubelet's signals for disk space. Any of them may be about the disk of the backups.
const SIGNALS: [&str; 3] = ["nodefs.available", "imagefs.available", "containerfs.available"];
const KUBELET_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the operator's pods do not fit, for each such node. Its kubelet would evict other pods for
/// them, or never start them.
pub(super) async fn without_room(
    client: &Client,
    nodes: impl Iterator<Item = &Node>,
) -> Result<Vec<String>, InstallError> {
    let mut findings = Vec::new();
    for node in nodes {
        let name = node.name_any();
        let active = format!("spec.nodeName={name},status.phase!=Succeeded,status.phase!=Failed");
        let api = Api::<Pod>::all(client.clone());
        let params = ListParams::default().fields(&active);
        let pods = retried(|| api.list(&params)).await;
        findings
            .extend(shortage(node, &pods.map_err(InstallError::api("cannot list Pods"))?.items));
    }
    Ok(findings)
}

fn shortage(node: &Node, pods: &[Pod]) -> Option<String> {
    let allocatable = node.status.as_ref()?.allocatable.as_ref()?;
    let others = || pods.iter().filter(|pod| !is_operators(pod));
    let short = REQUESTS.into_iter().filter(|(resource, needed)| {
        let requested: u128 = others().map(|pod| requested(pod, resource)).sum();
        let has = allocatable.get(*resource).and_then(|amount| quantity::nano(&amount.0));
        has.is_some_and(|has| Some(has.saturating_sub(requested)) < quantity::nano(needed))
    });
    let short = Vec::from_iter(short.map(|(resource, needed)| format!("{needed} of {resource}")));
    (!short.is_empty()).then(|| {
        format!(
            "node {} lacks room for the operator's pods, which request {}; move other pods off it, \
             or lower their requests (see `kubectl describe node`)",
            node.name_any(),
            short.join(" and ")
        )
    })
}

fn is_operators(pod: &Pod) -> bool {
    pod.labels().iter().any(|(key, value)| {
        key.starts_with("etcd.database.coreos.com/")
            || key == "app.kubernetes.io/name" && value == "etcd-operator"
    })
}

fn requested(pod: &Pod, resource: &str) -> u128 {
    let Some(spec) = &pod.spec else { return 0 };
    let sidecars = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|container| container.restart_policy.is_some());
    let containers = spec.containers.iter().chain(sidecars);
    let requests =
        containers.filter_map(|container| container.resources.as_ref()?.requests.as_ref());
    requests
        .chain(&spec.overhead)
        .filter_map(|amounts| quantity::nano(&amounts.get(resource)?.0))
        .sum()
}

/// The backup reserve that matches the kubelets' eviction thresholds. Returns `None` if the default
/// does, or if a kubelet does not report its configuration.
pub(super) async fn backup_reserve(client: &Client, nodes: &[Node]) -> Option<u64> {
    let of_node = async |node: &Node| {
        let path = format!("/api/v1/nodes/{}/proxy/configz", node.name_any());
        let request = client.request::<Value>(http::Request::get(path).body(Vec::new()).ok()?);
        threshold(node, &tokio::time::timeout(KUBELET_TIMEOUT, request).await.ok()?.ok()?)
    };
    let all: Option<Vec<u64>> = join_all(nodes.iter().map(of_node)).await.into_iter().collect();
    reserve_for(all?.into_iter().max()?)
}

/// The reserve is one percentage point above the threshold, so that a growing log does not cause an
/// eviction right after a backup. It is at least 5%, because etcd needs space to defragment.
fn reserve_for(threshold: u64) -> Option<u64> {
    let reserve = threshold.saturating_add(1).clamp(5, 90);
    // Skip the default value, because with it small backups may use a part of the reserve.
    let reserve = reserve + u64::from(reserve == DiskReserve::PERCENT);
    (threshold != DiskReserve::EVICTION_PERCENT).then_some(reserve)
}

/// The percentage of free disk space below which a kubelet evicts pods, rounded up.
fn threshold(node: &Node, configz: &Value) -> Option<u64> {
    let capacity = node.status.as_ref()?.capacity.as_ref()?.get("ephemeral-storage");
    let percent = |amount: &str| match amount.strip_suffix('%') {
        // For the kubelet, a threshold of 100% turns the eviction signal off.
        Some("100") => Some(0),
        Some(percent) => u64::try_from(quantity::whole(percent)?).ok(),
        None => {
            let capacity = quantity::nano(&capacity?.0).filter(|bytes| *bytes > 0)?;
            u64::try_from(quantity::nano(amount)?.checked_mul(100)?.div_ceil(capacity)).ok()
        }
    };
    let config = configz.get("kubeletconfig")?;
    let amounts = ["evictionHard", "evictionSoft"].into_iter().flat_map(|kind| {
        SIGNALS
            .into_iter()
            .filter_map(move |signal| optional_text(config, &format!("/{kind}/{signal}")))
    });
    amounts.map(percent).try_fold(0, |highest, percent| Some(highest.max(percent?)))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn node() -> Node {
        let status = json!({
            "capacity": {"ephemeral-storage": "50Gi"},
            "allocatable": {"cpu": "6", "memory": "9Gi"},
        });
        from_value(json!({"metadata": {"name": "cp1"}, "status": status})).unwrap()
    }

    fn pod(labels: Value, cpu: &str, memory: &str) -> Pod {
        let container =
            json!({"name": "a", "resources": {"requests": {"cpu": cpu, "memory": memory}}});
        from_value(json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}}))
            .unwrap()
    }

    #[test]
    fn a_node_needs_room_for_the_operators_pods_and_not_for_a_second_etcd() {
        let with = |other| shortage(&node(), &[pod(json!({}), "4", "8Gi"), other]);
        assert_eq!(with(pod(json!({}), "1750m", "796Mi")), None);
        let why = with(pod(json!({}), "1751m", "1Mi")).unwrap();
        assert!(why.contains("cp1") && why.contains("cpu") && !why.contains("memory"), "{why}");
        assert_eq!(with(pod(json!({"etcd.database.coreos.com/cluster": "a"}), "2", "1Gi")), None);
    }

    #[test]
    fn the_reserve_stays_clear_of_the_threshold() {
        let expected = [Some(5), Some(11), None, Some(21), Some(26)];
        assert_eq!([0, 10, 15, 19, 25].map(reserve_for), expected);
    }

    #[test]
    fn the_highest_threshold_for_disk_space_counts() {
        for (hard, soft, expected) in [
            (json!({"nodefs.available": "10%", "imagefs.available": "15%"}), json!(null), Some(15)),
            (json!({"nodefs.available": "5%"}), json!({"imagefs.available": "24.5%"}), Some(25)),
            (json!({"nodefs.available": "2Gi", "imagefs.available": "100%"}), json!({}), Some(4)),
            (json!({"memory.available": "30%"}), json!({}), Some(0)),
            (json!({"nodefs.available": "much"}), json!({}), None),
        ] {
            let configz = json!({"kubeletconfig": {"evictionHard": hard, "evictionSoft": soft}});
            assert_eq!(threshold(&node(), &configz), expected, "{configz}");
        }
    }
}
