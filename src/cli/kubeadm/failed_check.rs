//! Takes the operator's pods off the nodes after `adopt --check` has found a problem.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::AdoptionStatus;
use etcd_operator_types::AdoptionPhase;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::KubeadmError;
use super::goal::NodeState;
use crate::output::errln;
use crate::progress::Follower;

/// How long the kubelets may take to stop the pods.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Cleans up, and returns the error to report. The EtcdCluster stays, with its settings.
pub(super) async fn clean_up(
    api: &Api<EtcdCluster>,
    name: &str,
    error: KubeadmError,
) -> KubeadmError {
    let KubeadmError::Blocked { reason, message } = error else { return error };
    let mut follower = Follower::new(TIMEOUT).printing(|_, text| errln!("Still waiting: {text}"));
    follower.waiting_for = "removing the pods of the check".into();
    let mut is_requested = false;
    while follower.next_poll().await {
        let Ok(cluster) = api.get(name).await else { continue };
        let adoption = cluster.status.as_ref().and_then(|status| status.kubeadm.as_ref());
        is_requested = cluster.spec.kubeadm.as_ref().is_some_and(|spec| spec.release);
        if is_requested {
            if adoption.and_then(|it| it.phase()) == Some(AdoptionPhase::Released) {
                return KubeadmError::CheckFailed { reason, message };
            }
        } else if is_only_checked(&cluster) {
            // The write fails if an adoption was requested since the read. The next poll shows that.
            let metadata = json!({"resourceVersion": cluster.resource_version()});
            let patch = json!({"metadata": metadata, "spec": {"kubeadm": {"release": true}}});
            let _ = api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
        } else {
            break;
        }
    }
    if !is_requested {
        return KubeadmError::Blocked { reason, message };
    }
    errln!(
        "Warning: some pods of the check are left; `etcd-operator release` follows their removal"
    );
    KubeadmError::CheckFailed { reason, message }
}

/// `--check` also runs on an adopted cluster, which it must never release.
fn is_only_checked(cluster: &EtcdCluster) -> bool {
    let adoption = cluster.status.as_ref().and_then(|status| status.kubeadm.as_ref());
    cluster.spec.kubeadm.as_ref().is_some_and(|spec| spec.check_only)
        && adoption.is_some_and(|adoption| {
            adoption.phase() == Some(AdoptionPhase::Checking) && kubeadm_runs_all(adoption)
        })
}

pub(super) fn kubeadm_runs_all(adoption: &AdoptionStatus) -> bool {
    !adoption.nodes.is_empty()
        && adoption.nodes.iter().all(|node| NodeState::of(node) == NodeState::Kubeadm)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_may_be_adopted_is_not_released() {
        for (check_only, phase, state, expected) in [
            (true, "Checking", "Kubeadm", true),
            (false, "Checking", "Kubeadm", false),
            (true, "Adopted", "Kubeadm", false),
            (true, "Checking", "Unknown", false),
            (true, "Checking", "Adopted", false),
        ] {
            let cluster = json!({
                "metadata": {},
                "spec": {"kubeadm": {"checkOnly": check_only}},
                "status": {"kubeadm": {"phase": phase, "nodes": [{"name": "cp1", "state": state}]}},
            });
            assert_eq!(
                is_only_checked(&serde_json::from_value(cluster).unwrap()),
                expected,
                "{phase} {state}"
            );
        }
    }
}
