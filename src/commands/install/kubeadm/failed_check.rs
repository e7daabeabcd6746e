//! Takes the operator's pods off the nodes after `adopt --check` has found a problem.

use std::time::Duration;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::AdoptionStatus;
use etcd_operator_command::output::errln;
use etcd_operator_command::progress::Follower;
use etcd_operator_types::AdoptionPhase;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::error::KubeadmError;
use super::goal::NodeState;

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
            if adoption.and_then(|adoption| adoption.phase()) == Some(AdoptionPhase::Released) {
                return KubeadmError::CheckFailed { reason, message };
            }
        } else if is_only_checked(&cluster) {
            // The write fails if an adoption was requested since the read. The next poll shows that.
            let metadata = json!({"resourceVersion": cluster.resource_version()});
            let patch = json!({"metadata": metadata, "spec": {"kubeadm": {"release": true}}});
            let written = api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
            is_requested = written.is_ok();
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
    use std::future::ready;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use http::{Method, StatusCode};

    use super::*;

    /// Chooses the API's response from the request's method, and from whether the release was
    /// requested.
    type Respond = fn(&Method, bool) -> StatusCode;

    /// Cleans up after a check whose pods never go.
    async fn time_out(respond: Respond) -> KubeadmError {
        let is_released = Arc::new(AtomicBool::new(false));
        let serve = move |method: Method| {
            let code = respond(&method, is_released.load(Relaxed));
            is_released.fetch_or(method == Method::PATCH && code.is_success(), Relaxed);
            let cluster = json!({
                "metadata": {},
                "spec": {"kubeadm": {"checkOnly": true, "release": is_released.load(Relaxed)}},
                "status": {
                    "kubeadm": {"phase": "Checking", "nodes": [{"name": "cp1", "state": "Kubeadm"}]},
                },
            });
            ready((code, if code.is_success() { cluster.to_string() } else { String::new() }))
        };
        let client = kube::Client::new(axum::Router::<()>::new().fallback(serve), "kube-system");
        let finding = KubeadmError::Blocked { reason: "Finding".into(), message: "why".into() };
        clean_up(&Api::default_namespaced(client), "kube-etcd", finding).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_cleanup_that_times_out_keeps_the_finding_and_says_whether_the_check_goes_on() {
        let ok = "Run the command again";
        let failed = "The operator continues";
        let cases: [(Respond, &str); 3] = [
            (|_, _| StatusCode::OK, ok),
            (
                |_, is_released| if is_released { StatusCode::BAD_GATEWAY } else { StatusCode::OK },
                ok,
            ),
            (
                |method, _| {
                    if method == Method::GET { StatusCode::OK } else { StatusCode::CONFLICT }
                },
                failed,
            ),
        ];
        for (respond, next_step) in cases {
            let error = time_out(respond).await.to_string();
            assert!(
                error.starts_with("blocked (Finding): why") && error.contains(next_step),
                "{error}"
            );
        }
    }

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
