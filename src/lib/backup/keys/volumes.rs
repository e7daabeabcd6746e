//! Finds the files of a program that runs in an ordinary pod, with its keys in Secrets.
//!
//! Reading `/proc/PID/root` would need the right to trace that process. But its table of mounts is
//! public, and the node has mounted the same file systems, so the two tables lead to each volume.

use std::fs;
use std::path::{Path, PathBuf};

use procfs_core::FromRead as _;
use procfs_core::process::{MountInfo, MountInfos};

use super::host::Host;

/// The kubelet keeps a Secret in `pods/UID/volumes/PLUGIN/NAME`, with one of these plugins.
const SECRET_PLUGINS: [&str; 2] = ["kubernetes.io~secret", "kubernetes.io~projected"];
/// Has a directory `NAMESPACE_NAME_UID` for each pod.
const POD_LOGS: &str = "/var/log/pods";

/// A mount of a running container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) in_container: PathBuf,
    pub(super) on_node: PathBuf,
}

/// The volumes of the container with this `mountinfo`, if its pod is in `kube-system` and mounts a
/// Secret. A pod elsewhere may serve another cluster. A static pod mounts no Secret, so one that has
/// just lost its manifest does not count either.
pub(super) fn of_system_pod(host: Host<'_>, mountinfo: &str) -> Option<Vec<Volume>> {
    let node_mounts = MountInfos::from_file(host.root.join("proc/1/mountinfo")).ok()?;
    let volumes: Vec<_> = MountInfos::from_read(mountinfo.as_bytes())
        .ok()?
        .iter()
        .filter(|mount| mount.mount_point != Path::new("/"))
        .filter_map(|mount| find_on_node(mount, &node_mounts))
        .collect();
    let uid = volumes.iter().find_map(pod_of_secret)?;
    let is_system_pod = fs::read_dir(host.locate(Path::new(POD_LOGS))?)
        .ok()?
        .flatten()
        .flat_map(|entry| entry.file_name().into_string())
        .any(|name| name.starts_with("kube-system_") && name.ends_with(uid));
    is_system_pod.then_some(volumes)
}

fn find_on_node(mount: &MountInfo, node_mounts: &MountInfos) -> Option<Volume> {
    let is_same_device = |other: &&MountInfo| other.majmin == mount.majmin;
    node_mounts.iter().filter(is_same_device).find_map(|other| {
        let mut on_node = other.mount_point.clone();
        on_node.extend(Path::new(&mount.root).strip_prefix(&other.root).ok()?);
        Some(Volume { in_container: mount.mount_point.clone(), on_node })
    })
}

/// The UID of the pod for which the kubelet has made this volume, if it is a Secret's.
fn pod_of_secret(volume: &Volume) -> Option<&str> {
    let is_plugin = |path: &&Path| SECRET_PLUGINS.iter().any(|plugin| path.ends_with(plugin));
    volume.on_node.ancestors().find(is_plugin)?.parent()?.parent()?.file_name()?.to_str()
}
