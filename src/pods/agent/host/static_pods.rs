//! The kubelet's static pod directory, and the parts that the operator's pods have in common.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use etcd_operator_node::control_plane::manifests;
pub(crate) use etcd_operator_types::names::CLUSTER_LABEL;
use etcd_operator_types::{Sha256, hex};
use k8s_openapi::api::core::v1::{
    Capabilities, Container, HostPathVolumeSource, Pod, PodSpec, SeccompProfile, SecurityContext,
    Volume, VolumeMount,
};
use kube::api::ObjectMeta;

use super::file_cache::FileCache;
use crate::problem::{Problem, ProblemReason};

/// The volume with the operator's directory.
pub(crate) const OPERATOR_VOLUME: &str = "operator";
/// The path of etcd in the upstream image.
pub(crate) const ETCD: &str = "/usr/local/bin/etcd";

/// A priority class with its value, which a kubelet cannot look up without the API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Priority {
    class: &'static str,
    value: i32,
}

impl Priority {
    /// The priority of the datastore and of its relay.
    pub(crate) const NODE_CRITICAL: Self =
        Self { class: "system-node-critical", value: 2_000_001_000 };
    /// The lower priority of other clusters. On a full node, the kubelet preempts pods only for one
    /// with a higher priority, and after a reboot any pod may be admitted first.
    pub(crate) const CLUSTER_CRITICAL: Self =
        Self { class: "system-cluster-critical", value: 2_000_000_000 };
}

/// The settings of a pod that has to start without the API, cluster DNS or a network add-on.
pub(crate) fn host_pod(priority: Priority) -> PodSpec {
    PodSpec {
        host_network: Some(true),
        dns_policy: Some("Default".into()),
        enable_service_links: Some(false),
        automount_service_account_token: Some(false),
        priority_class_name: Some(priority.class.into()),
        priority: Some(priority.value),
        ..PodSpec::default()
    }
}

/// A container that runs `program` from the node in an etcd image.
pub(crate) fn container(name: &str, image: &str, program: &Path, flags: &[&str]) -> Container {
    let mut command = vec![program.to_string_lossy().into_owned()];
    command.extend(flags.iter().map(|flag| (*flag).to_owned()));
    Container {
        name: name.into(),
        image: Some(image.into()),
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(command),
        security_context: Some(security_context()),
        ..Container::default()
    }
}

fn security_context() -> SecurityContext {
    SecurityContext {
        // Root owns the data directory and the keys. Hardening guides tell admins to give the data
        // directory to a user `etcd`. Without `DAC_OVERRIDE`, etcd would then fail at its next WAL
        // segment, on all nodes, and not start again.
        run_as_user: Some(0),
        run_as_group: Some(0),
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: Some(vec!["DAC_OVERRIDE".into()]),
        }),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        }),
        ..SecurityContext::default()
    }
}

/// How a pod uses a directory of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// It writes there, and the kubelet creates the directory if it is missing.
    Create,
}

/// Mounts a directory of the node at the same path. Unless the access is [`Access::Create`], the
/// directory must exist: a missing disk must stop the pod, not give it an empty directory.
pub(crate) fn mount(spec: &mut PodSpec, name: &str, path: &Path, access: Access) {
    let mount_path = path.to_string_lossy().into_owned();
    let type_ = if access == Access::Create { "DirectoryOrCreate" } else { "Directory" };
    let host_path = HostPathVolumeSource { path: mount_path.clone(), type_: Some(type_.into()) };
    let volume = Volume { name: name.into(), host_path: Some(host_path), ..Volume::default() };
    spec.volumes.get_or_insert_default().push(volume);
    let read_only = (access == Access::Read).then_some(true);
    let mount = VolumeMount { name: name.into(), mount_path, read_only, ..VolumeMount::default() };
    for container in &mut spec.containers {
        container.volume_mounts.get_or_insert_default().push(mount.clone());
    }
}

/// A pod's UID. The kubelet's default is a hash over Go structs, which changes with its minor
/// version and would restart every static pod (kubernetes#67537). The UID changes with `digest`,
/// because the kubelet replaces static pods by UID.
pub(crate) fn uid(digest: &str, seed: &str) -> String {
    let hash = hex(&Sha256::digest(format!("{seed}/{digest}")));
    let part = |from: usize, to: usize| hash.get(from..to).unwrap_or_default();
    // It only looks like a version 4 UUID. The kubelet and the runtimes use it as a path component.
    format!("{}-{}-4{}-a{}-{}", part(0, 8), part(8, 12), part(13, 16), part(17, 20), part(20, 32))
}

/// A manifest is JSON, whatever its file is called. The kubelet reads YAML 1.1, in which a label
/// such as `yes` or `1_000` is not a string, and it stops the pod of a file that it cannot decode.
pub(crate) fn encode(pod: &Pod) -> Result<String, Problem> {
    let json = serde_json::to_string_pretty(pod)
        .map_err(|error| Problem::node_files(format!("cannot encode a manifest: {error}")))?;
    Ok(json + "\n")
}

/// The pod in a manifest, which may be JSON or YAML.
pub(crate) fn decode(text: &str) -> Option<Pod> {
    manifests::decode(text)
}

/// The pods in `dir`, sorted by file name. Like the kubelet, this reads every file whose name does
/// not start with a dot.
pub(crate) fn list(dir: &Path) -> Result<Vec<(PathBuf, Pod)>, Problem> {
    let read = |path: PathBuf| Some((path.clone(), decode(&std::fs::read_to_string(path).ok()?)?));
    let files = manifests::files(dir).map_err(|error| Problem::file("read", dir, &error))?;
    Ok(files.into_iter().filter_map(read).collect())
}

/// The other files beside `manifest` that define the pod `name` in `namespace`.
fn copies(manifest: &Path, namespace: Option<&str>, name: &str) -> Result<Vec<PathBuf>, Problem> {
    let defines_pod = |path: &Path, text: &str| {
        pod_metadata(path, text).is_some_and(|pod| {
            pod.name.as_deref() == Some(name) && pod.namespace.as_deref() == namespace
        })
    };
    manifests::copies(manifest, name, defines_pod)
        .map_err(|error| Problem::file("read", manifest.parent().unwrap_or(manifest), &error))
}

/// The metadata of the pod in a manifest. It is cached, because every reconcile looks for copies.
fn pod_metadata(path: &Path, text: &str) -> Option<ObjectMeta> {
    static CACHE: LazyLock<FileCache<ObjectMeta>> = LazyLock::new(FileCache::default);
    let parse = || decode(text).map(|pod| pod.metadata).ok_or(());
    CACHE.get_or_parse(path, text.as_bytes(), parse).ok()
}

/// Fails if another file beside `manifest` defines the pod `name` in `namespace`. The kubelet would
/// run either of them.
pub(crate) fn check_no_copy(
    manifest: &Path,
    namespace: Option<&str>,
    name: &str,
) -> Result<(), Problem> {
    let copies = copies(manifest, namespace, name)?;
    if copies.is_empty() {
        return Ok(());
    }
    let file_name =
        |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let names: Vec<String> = copies.iter().map(|path| file_name(path)).collect();
    Err(Problem::new(
        ProblemReason::DuplicateManifest,
        format!(
            "the static pod directory has more than one manifest of pod {name}: {} and {}. The \
             kubelet runs every file whose name does not start with a dot; move the copy out of \
             the directory, on one node at a time, because the kubelet may restart etcd",
            file_name(manifest),
            names.join(", ")
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_is_reported_unless_the_kubelet_skips_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let put = |file: &str, name: &str| {
            let text = format!(
                "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: kube-system}}\n"
            );
            std::fs::write(dir.path().join(file), text).unwrap();
        };
        let check = || check_no_copy(&dir.path().join("etcd.yaml"), Some("kube-system"), "etcd");
        std::fs::create_dir(dir.path().join("old")).unwrap();
        for file in ["etcd.yaml", ".etcd.yaml.swp", "old/etcd.yaml"] {
            put(file, "etcd");
        }
        put("proof.yaml", "proof-etcd");
        assert_eq!(check(), Ok(()));
        put("proof.yaml", "etcd");
        assert!(check().is_err(), "an edited file is parsed again");
        put("proof.yaml", "proof-etcd");
        put("etcd.yaml.backup", "etcd");
        put("before", "etcd");
        let problem = check().unwrap_err();
        assert_eq!(problem.reason, ProblemReason::DuplicateManifest);
        assert!(problem.message.contains("etcd.yaml and before, etcd.yaml.backup."), "{problem}");
    }

    #[test]
    fn the_uid_follows_the_inputs_and_the_node() {
        assert_eq!(uid("a", "s"), uid("a", "s"));
        assert_ne!(uid("a", "s"), uid("b", "s"));
        assert_ne!(uid("a", "s"), uid("a", "t"));
        assert_eq!(uid("a", "s").len(), 36);
    }
}
