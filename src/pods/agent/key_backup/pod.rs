//! The static pod in which the reader runs, and its directory. Both exist only while `spec.keys` does.

use std::path::{Path, PathBuf};

use etcd_operator_api::keys::KeysRequest;
use etcd_operator_node::contract::StaticPod;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, Pod, Volume, VolumeMount};

use crate::context::MemberContext;
use crate::host::{binary, files, helper_pod, static_pods};
use crate::problem::Problem;

/// The reader's directory, within the cluster's.
const DIR: &str = "keys";
/// Where the pod sees the node's root directory.
const HOST_ROOT: &str = "/host";
const HOST_VOLUME: &str = "host";

/// The reader's directory in the agent's container.
pub(super) fn dir(context: &MemberContext) -> PathBuf {
    context.paths().dir.join(DIR)
}

pub(super) fn name(context: &MemberContext) -> String {
    StaticPod::Keys.name(context.cluster())
}

pub(super) fn manifest(context: &MemberContext) -> PathBuf {
    context.args().static_pods().join(format!("{}.yaml", name(context)))
}

/// Starts the pod, or replaces it if its recipients, its image or the agent's binary have changed.
pub(super) fn apply(
    context: &MemberContext,
    request: &KeysRequest,
    image: &str,
) -> Result<(), Problem> {
    files::make_dir(&dir(context), 0o700)?;
    let program = install_program(context)?;
    let text = static_pods::encode(&pod(context, request, image, &program))?;
    if files::write_if_changed(&manifest(context), text.as_bytes(), files::SECRET)? {
        tracing::info!(pod = name(context), "starting the pod that encrypts the keys");
    }
    Ok(())
}

/// Removes the pod and then its directory, whose presence marks a removal as unfinished.
pub(super) fn remove(context: &MemberContext) -> Result<(), Problem> {
    files::remove(&manifest(context))?;
    files::remove_dir(&dir(context))
}

/// Copies the agent's binary, because the keeper's may be of a release without the reader. Returns
/// the copy's path within the cluster's directory. The path contains the binary's hash, so an
/// upgrade replaces the pod.
fn install_program(context: &MemberContext) -> Result<String, Problem> {
    let hash = context.agent.hashes.own().and_then(|hash| hash.get(..12)).unwrap_or_default();
    let program = format!("{DIR}/bin/reader-{hash}");
    let path = context.paths().dir.join(&program);
    if !path.exists() {
        let bin = dir(context).join("bin");
        files::remove_dir(&bin)?;
        files::make_dir(&bin, 0o700)?;
        binary::copy_own(context.args(), &path)?;
    }
    Ok(program)
}

fn pod(context: &MemberContext, request: &KeysRequest, image: &str, program: &str) -> Pod {
    let args = context.args();
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let mut flags = vec![
        "read-keys".to_owned(),
        flag("dir", &context.node_paths().dir.join(DIR)),
        flag("root", Path::new(HOST_ROOT)),
        flag("static-pod-path", &args.static_pod_path),
        format!("--node-name={}", context.member.spec.node_name),
        format!("--cluster-uid={}", request.cluster_uid),
    ];
    flags.extend(request.recipients.iter().map(|key| format!("--recipient={key}")));
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut pod = helper_pod::pod(args, context.cluster(), &name(context), image, program, &flags);
    mount_host_root(&mut pod);
    pod
}

/// Mounts the node's whole file system read-only, because a flag of the control plane may name any
/// file, also through a symbolic link that the agent cannot see.
fn mount_host_root(pod: &mut Pod) {
    let spec = pod.spec.get_or_insert_default();
    spec.volumes.get_or_insert_default().push(Volume {
        name: HOST_VOLUME.into(),
        host_path: Some(HostPathVolumeSource { path: "/".into(), type_: Some("Directory".into()) }),
        ..Volume::default()
    });
    for container in &mut spec.containers {
        container.volume_mounts.get_or_insert_default().push(VolumeMount {
            name: HOST_VOLUME.into(),
            mount_path: HOST_ROOT.into(),
            read_only: Some(true),
            // Otherwise the pod would keep each file system busy that the node unmounts.
            mount_propagation: Some("HostToContainer".into()),
            ..VolumeMount::default()
        });
    }
}
