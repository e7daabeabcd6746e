//! Whether the operator that runs understands a request of this plugin. An older operator ignores the
//! fields that it does not know, and would do something else than the user has asked for.

use std::collections::BTreeSet;

use etcd_operator_api::EtcdMember;
use etcd_operator_client::installation::pods::{OPERATOR_PODS, is_ready, node_of};
use etcd_operator_types::EtcdVersion;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;

use super::error::KubectlError;
use super::session::{Session, cluster_selector};

/// The first release that knows an EtcdBackup's own encryption, and an EtcdRestore's history.
const LEAST_RELEASE: EtcdVersion = EtcdVersion::new(0, 8, 0);

/// Refuses if a running agent of the cluster is too old, or if a rollout is unfinished. A controller reports
/// no version, but has the agents' image.
pub(crate) async fn check_finished(session: &Session, cluster: &str) -> Result<(), KubectlError> {
    let pods = session.list::<Pod>(&ListParams::default().labels(OPERATOR_PODS)).await?;
    // What a node that is off has left behind takes no request, and is replaced when it returns.
    let pods = Vec::from_iter(pods.iter().filter(|pod| is_ready(pod)));
    let members = session.list::<EtcdMember>(&cluster_selector(cluster)).await?;
    for member in &members {
        let node = member.spec.node_name.as_str();
        let Some(version) = member.status.as_ref().map(|status| &status.agent_version) else {
            continue;
        };
        let is_old = EtcdVersion::parse(version).is_some_and(|own| own < LEAST_RELEASE);
        if is_old && pods.iter().any(|pod| node_of(pod) == Some(node)) {
            let why = format!("the agent on {node} has release {version}");
            return Err(KubectlError::OldOperator(why));
        }
    }
    let images =
        pods.iter().filter_map(|pod| pod.spec.as_ref()?.containers.first()?.image.as_deref());
    let images = Vec::from_iter(BTreeSet::from_iter(images));
    if images.len() > 1 {
        return Err(KubectlError::OldOperator(format!("its pods run {}", images.join(" and "))));
    }
    Ok(())
}
