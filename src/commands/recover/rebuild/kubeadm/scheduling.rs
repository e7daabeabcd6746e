//! Lets the workloads that ran on the old control plane run on the new node.
//!
//! kubeadm taints the node and excludes it from load balancers. Small clusters have undone both, and
//! their pods may select labels that only the old Nodes had.

use etcd_operator_types::json::set;
use serde_json::json;

use super::config::Config;
use crate::rebuild::stored::{self, Stored};

const TAINTS: &str = "/nodeRegistration/taints";
const NO_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Leaves the node untainted if an old one was, unless `--config` lists taints. Returns the line for
/// the plan.
pub(super) fn keep_untainted(config: &mut Config, old_nodes: &[Stored]) -> Option<String> {
    // Kubernetes sets these taints itself, as on a node that is failing.
    let is_condition = |taint: &String| taint.starts_with("node.kubernetes.io/");
    let is_untainted = |node: &&Stored| node.texts(stored::NODE_TAINTS).iter().all(is_condition);
    if config.init.pointer(TAINTS).is_some_and(|taints| !taints.is_null()) {
        return None;
    }
    let name = old_nodes.iter().find(is_untainted)?.text(stored::NAME);
    set(&mut config.init, TAINTS, json!([]));
    Some(format!("Leave the Node without a taint, as {name} was, so that it runs workloads"))
}

/// The step that restores the labels which all old Nodes had. It is left to the administrator,
/// because a label may describe the old hardware.
pub(super) fn label_step(name: &str, old_nodes: &[Stored]) -> Option<String> {
    let all = Vec::from_iter(old_nodes.iter().map(|node| node.map(stored::LABELS)));
    let mut changes = Vec::new();
    for (key, value) in all.first()? {
        if !is_automatic(key) && all.iter().all(|labels| labels.get(key) == Some(value)) {
            changes.push(format!("{key}={value}"));
        }
    }
    if all.iter().all(|labels| !labels.contains_key(NO_LOAD_BALANCERS)) {
        changes.push(format!("{NO_LOAD_BALANCERS}-"));
    }
    (!changes.is_empty()).then(|| {
        format!(
            "If pods or load balancers rely on the old Nodes' labels: kubectl label node {name} {}",
            changes.join(" ")
        )
    })
}

/// Whether the kubelet, kubeadm or a controller sets this label.
fn is_automatic(label: &str) -> bool {
    match label.strip_prefix("node-role.kubernetes.io/") {
        Some(role) => role == "control-plane",
        None => label.contains("kubernetes.io/"),
    }
}
