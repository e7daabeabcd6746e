//! Finds copies of the control plane's manifests in the static pod directory.
//!
//! The kubelet reads `etcd.yaml.backup` as well as `etcd.yaml`, and may run either. An edit of the
//! original then has no effect, and moving the original away does not stop the pod.

use std::path::{Path, PathBuf};

use etcd_operator_node::contract::StaticPod;
use etcd_operator_node::control_plane::manifests;
use etcd_operator_plan::diagnosis::ManifestCopy;
use k8s_openapi::api::core::v1::Pod;

use crate::local::{Machine, STATIC_PODS};

/// The copies of the manifests of etcd, of the API server, and of the operator's members.
pub(crate) fn on_machine(machine: &Machine) -> Vec<ManifestCopy> {
    let mut copies = of_pod(machine, "kube-system", "etcd");
    copies.extend(of_pod(machine, "kube-system", "kube-apiserver"));
    for cluster in machine.clusters() {
        let namespace = cluster.dir.parent().map(file_name).unwrap_or_default();
        let pod = StaticPod::Member.name(&file_name(&cluster.dir));
        copies.extend(of_pod(machine, &namespace, &pod));
    }
    copies
}

fn of_pod(machine: &Machine, namespace: &str, pod: &str) -> Vec<ManifestCopy> {
    let manifest = machine.path(format!("{STATIC_PODS}/{pod}.yaml"));
    let mut copies = of_manifest(&manifest, namespace, pod);
    // Other installers name the file differently. The first file then counts as the original.
    let original = if manifest.exists() || copies.is_empty() { manifest } else { copies.remove(0) };
    copies
        .iter()
        .map(|copy| ManifestCopy {
            path: format!("{STATIC_PODS}/{}", file_name(copy)),
            original: file_name(&original),
        })
        .collect()
}

/// The other files beside `manifest` that define this pod. An unreadable directory has none.
pub(crate) fn of_manifest(manifest: &Path, namespace: &str, name: &str) -> Vec<PathBuf> {
    let defines_pod = |_: &Path, text: &str| {
        manifests::decode::<Pod>(text).is_some_and(|pod| {
            pod.metadata.name.as_deref() == Some(name)
                && pod.metadata.namespace.as_deref() == Some(namespace)
        })
    };
    manifests::copies(manifest, name, defines_pod).unwrap_or_default()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().display().to_string()
}
