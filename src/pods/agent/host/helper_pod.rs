//! The static pods of image checks, restore drills and rehearsals.

use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::key_dirs::KeyDirs;
use super::static_pods::{self, Access, OPERATOR_VOLUME};
use super::{files, kubeadm};
use crate::args::AgentArgs;
use crate::problem::Problem;

/// The label of helper pods, whose value is the cluster's name. Members have another label, so
/// that a helper pod is not counted as a member.
const CLUSTER_LABEL: &str = "etcd.database.coreos.com/proof-of";

/// A pod that runs one of the operator's programs in an etcd image. It mounts the operator's
/// directory, to which `program` is relative.
pub(crate) fn pod(
    args: &AgentArgs,
    cluster: &str,
    name: &str,
    image: &str,
    program: &str,
    flags: &[&str],
) -> Pod {
    let dir = args.node_paths(cluster).dir;
    let container_name = name.split('-').next().unwrap_or(name);
    let mut spec = PodSpec {
        // The pod needs no IP of its own, so it starts without a network add-on.
        host_network: Some(true),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(1),
        containers: vec![static_pods::container(container_name, image, &dir.join(program), flags)],
        ..PodSpec::default()
    };
    static_pods::mount(&mut spec, OPERATOR_VOLUME, &dir, Access::Write);
    KeyDirs::new(args, cluster).extend_pod(&mut spec);
    kubeadm::extend_pod(&mut spec, args, cluster);
    let metadata = ObjectMeta {
        labels: Some([(CLUSTER_LABEL.to_owned(), cluster.to_owned())].into()),
        name: Some(name.to_owned()),
        namespace: Some(args.namespace.clone()),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(spec), status: None }
}

/// Writes the pod's manifest, or removes it if there is no pod. Returns whether a new pod starts.
///
/// The file `result` is valid only for the pod that wrote it, so it is removed with that pod.
pub(crate) fn apply(manifest: &Path, result: &Path, pod: Option<&Pod>) -> Result<bool, Problem> {
    let Some(pod) = pod else {
        files::remove(manifest)?;
        return files::remove(result).map(|_| false);
    };
    let text = static_pods::encode(pod)?;
    if files::read(manifest)?.is_some_and(|current| current == text.as_bytes()) {
        return Ok(false);
    }
    files::remove(result)?;
    files::write(manifest, text.as_bytes(), files::SECRET).map(|()| true)
}
