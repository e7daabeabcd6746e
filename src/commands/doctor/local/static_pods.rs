//! Finds static pods by what they run. Each installer has its own names for their files.
//!
//! The usual name, such as `etcd.yaml`, is tried first, also among the pods that a repair has stopped.
//! Any other manifest counts if its command is the program, and its pod uses the machine's network.

use std::path::Path;

use etcd_operator_node::control_plane::{STATIC_PODS, manifests};
use etcd_operator_node::kubeadm::{Arguments, Manifest, ManifestError};
use serde_json::Value;

use super::machine::{Machine, STOPPED_PODS};
use super::program::Program;

const RKE2_PODS: &str = "/var/lib/rancher/rke2/agent/pod-manifests";

/// A static pod manifest that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub(crate) struct BadManifest(String, #[source] ManifestError);

impl Machine {
    /// The pod in the file of this name, also if a repair has stopped it.
    pub(crate) fn static_pod(&self, name: &str) -> Result<Option<Program>, BadManifest> {
        let files = [STATIC_PODS, STOPPED_PODS, RKE2_PODS].map(|dir| format!("{dir}/{name}"));
        let found = files.iter().find(|file| self.path(file).exists());
        found.map_or(Ok(None), |file| self.pod_in(file))
    }

    /// Where the static pod has its data on the machine, which may differ from the path in the pod.
    pub(crate) fn data_dir_of_manifest(&self) -> Option<String> {
        Some(self.static_pod("etcd.yaml").ok()??.data_dir().shown)
    }

    /// The pod in the file with this path on the machine.
    pub(crate) fn pod_in(&self, file: &str) -> Result<Option<Program>, BadManifest> {
        let pod = Manifest::read(&self.path(file)).map_err(|why| BadManifest(file.into(), why))?;
        let program = |pod| Program {
            user: user_of(&pod),
            pod: Some(pod),
            ..self.program(file.into(), Arguments::default())
        };
        Ok(pod.map(|pod| program(pod).with_config()))
    }

    /// The pods of a control-plane program, with that of `PROGRAM.yaml` first. Further files that
    /// define the same pod are left out.
    pub(crate) fn pods_of(&self, program: &str) -> Vec<Program> {
        let mut pods = Vec::from_iter(self.static_pod(&format!("{program}.yaml")).ok().flatten());
        for found in self.manifests().iter().filter_map(|file| self.pod_in(file).ok()?) {
            let is_known = pods.iter().any(|known| known.pod_name() == found.pod_name());
            if !is_known && found.pod.as_ref().is_some_and(|pod| runs_on_host(pod, program)) {
                pods.push(found);
            }
        }
        pods
    }

    /// A manifest that cannot be read, and that has etcd's usual file name or its flags.
    pub(super) fn unreadable_etcd_manifest(&self) -> Option<BadManifest> {
        let has_flags = |file: &String| {
            let text = std::fs::read_to_string(self.path(file));
            text.is_ok_and(|text| text.contains("--listen-client-urls"))
        };
        let mut others = self.manifests().into_iter().filter(has_flags);
        self.static_pod("etcd.yaml")
            .err()
            .or_else(|| others.find_map(|file| self.pod_in(&file).err()))
    }

    /// The paths of the files that the kubelet reads. It ignores hidden ones.
    fn manifests(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for dir in [STATIC_PODS, RKE2_PODS] {
            let files = manifests::files_of_any_size(&self.path(dir));
            let names = files.iter().filter_map(|file| file.file_name()?.to_str());
            paths.extend(names.map(|name| format!("{dir}/{name}")));
        }
        paths
    }
}

impl Program {
    /// The name in its manifest.
    pub(crate) fn pod_name(&self) -> Option<&str> {
        self.pod.as_ref()?.field("/metadata/name")?.as_str()
    }

    /// The name of its container in that manifest.
    pub(crate) fn container_name(&self) -> Option<&str> {
        self.pod.as_ref()?.of_container("name")?.as_str()
    }
}

/// Whether the pod runs this program in the machine's network, without a subcommand such as `gateway`.
fn runs_on_host(pod: &Manifest, program: &str) -> bool {
    let lists =
        ["command", "args"].into_iter().filter_map(|list| pod.of_container(list)?.as_array());
    let mut words = lists.flatten().filter_map(Value::as_str);
    pod.field("/spec/hostNetwork") == Some(&Value::Bool(true))
        && words.next().is_some_and(|word| Path::new(word).ends_with(program))
        && words.next().is_none_or(|word| word.starts_with('-'))
}

/// The ID of the user that a pod runs as. RKE2's hardened profile sets one.
fn user_of(pod: &Manifest) -> Option<String> {
    let of_pod = pod.field("/spec/securityContext/runAsUser");
    pod.of_container("securityContext/runAsUser").or(of_pod).map(Value::to_string)
}
