//! The member's pod on a kubeadm node. It has the image, the arguments, the environment, the
//! resources and the volumes of kubeadm's pod, and none of its labels.

use std::path::PathBuf;

use etcd_operator_api::member::Pod;
use etcd_operator_node::kubeadm::{MANIFEST, Manifest, RUN_DIR};
use k8s_openapi::api::core::v1::{EnvVar, PodSpec, Volume, VolumeMount};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::args::AgentArgs;
use crate::host::files;
use crate::host::static_pods::{self, Access};

/// What the member's pod takes from kubeadm's.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct KubeadmPod {
    pub(super) pod: Pod,
    arguments: Vec<String>,
    environment: Vec<EnvVar>,
    volumes: Vec<Volume>,
    mounts: Vec<VolumeMount>,
}

impl KubeadmPod {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let amounts = |kind| {
            let amounts = manifest.of_container(kind).and_then(Value::as_object).into_iter();
            let text = |amount: &Value| amount.as_str().map_or(amount.to_string(), str::to_owned);
            amounts.flatten().map(|(name, amount)| (name.clone(), text(amount))).collect()
        };
        let (mut volumes, mut mounts): (Vec<Volume>, Vec<VolumeMount>) =
            (typed(manifest.field("/spec/volumes")), typed(manifest.of_container("volumeMounts")));
        // The member's pod has the data directory already, and does not create it if it is missing.
        let is_data =
            |mount: &VolumeMount| Some(PathBuf::from(&mount.mount_path)) == manifest.data_dir();
        mounts.retain(|mount| !is_data(mount));
        volumes.retain(|volume| mounts.iter().any(|mount| mount.name == volume.name));
        Self {
            pod: Pod {
                image: manifest.image().to_owned(),
                requests: amounts("resources/requests"),
                limits: amounts("resources/limits"),
                ..Pod::default()
            },
            arguments: manifest.arguments().without_initial_cluster(),
            environment: typed(manifest.of_container("env")),
            volumes,
            mounts,
        }
    }

    pub(crate) fn digest(&self) -> String {
        files::hex(&Sha256::digest(serde_json::to_vec(self).unwrap_or_default()))
    }

    /// Adds what the keeper needs on a kubeadm node to its pod.
    pub(super) fn extend(&self, args: &AgentArgs, spec: &mut PodSpec) {
        spec.volumes.get_or_insert_default().extend(self.volumes.clone());
        for container in &mut spec.containers {
            let manifest = args.static_pod_path.join(MANIFEST);
            let command = container.command.get_or_insert_default();
            command.push(format!("--kubeadm-manifest={}", manifest.display()));
            command.push(format!("--image={}", self.pod.image));
            command.extend(self.arguments.iter().map(|argument| format!("--etcd-arg={argument}")));
            container.env.get_or_insert_default().extend(self.environment.clone());
            container.volume_mounts.get_or_insert_default().extend(self.mounts.clone());
        }
        static_pods::mount(spec, "manifests", &args.static_pod_path, Access::Read);
        static_pods::mount(spec, "run", RUN_DIR.as_ref(), Access::Create);
    }
}

fn typed<T: DeserializeOwned + Default>(value: Option<&Value>) -> T {
    value.and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
}
