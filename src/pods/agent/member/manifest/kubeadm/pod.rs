//! The member's pod on a kubeadm node. It has the image, the arguments, the environment, the limits
//! and the volumes of kubeadm's pod, and none of its labels.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_operator_api::member::Pod;
use etcd_operator_api::quantity;
use etcd_operator_node::kubeadm::{Arguments, MANIFEST, Manifest, RUN_DIR};
use etcd_operator_types::{Sha256, hex};
use k8s_openapi::api::core::v1::{EnvVar, PodSpec, ResourceRequirements, Volume, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::Serialize;
use serde_json::Value;

use crate::args::AgentArgs;
use crate::host::kubeadm::{Inherited, mount_certificates, parse_or_default};
use crate::host::static_pods::{self, Access};

/// The highest requests of the member's pod, which are kubeadm's defaults. kubeadm's pod or the
/// stand-in already reserves etcd's full requests, and the node may not have room for them twice.
const MAX_REQUESTS: [(&str, &str); 3] =
    [("cpu", "100m"), ("memory", "100Mi"), ("ephemeral-storage", "0")];

/// What the member's pod takes from kubeadm's. The pod's digest covers the names, order and values
/// of these fields.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct KubeadmPod {
    pub(super) pod: Pod,
    arguments: Vec<String>,
    environment: Vec<EnvVar>,
    volumes: Vec<Volume>,
    mounts: Vec<VolumeMount>,
    #[serde(skip_serializing_if = "Extras::is_empty")]
    extras: Extras,
    /// The arguments and the environment exactly as the manifest has them, which is how the first
    /// release with `adopt` used them.
    #[serde(skip)]
    verbatim: (Vec<String>, Vec<EnvVar>),
}

/// Settings that only a customized manifest has. The first release with `adopt` ignored them, so
/// they are left out of the digest while they are empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Extras {
    inherited: Inherited,
    capabilities: Vec<String>,
    /// The directories of certificates that kubeadm's pod has at another path than the node.
    pki_dirs: Vec<PathBuf>,
}

impl Extras {
    fn of(manifest: &Manifest) -> Self {
        let member = manifest.member().ok();
        let dirs = member.iter().flat_map(|member| member.certificates.dirs());
        let is_elsewhere = |dir: &&Path| manifest.on_node(dir).as_deref() != Some(dir);
        Self {
            inherited: Inherited::of(manifest),
            capabilities: parse_or_default(
                manifest.of_container("securityContext/capabilities/add"),
            ),
            pki_dirs: dirs.filter(is_elsewhere).map(Path::to_owned).collect(),
        }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl KubeadmPod {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let amounts = |kind| {
            let amounts = manifest.of_container(kind).and_then(Value::as_object).into_iter();
            let text = |amount: &Value| amount.as_str().map_or(amount.to_string(), str::to_owned);
            amounts.flatten().map(|(name, amount)| (name.clone(), text(amount))).collect()
        };
        let mut volumes: Vec<Volume> = parse_or_default(manifest.field("/spec/volumes"));
        let mut mounts: Vec<VolumeMount> = parse_or_default(manifest.of_container("volumeMounts"));
        // The member's pod has the data directory already, at its path on the node, and does not
        // create it if it is missing.
        let data = manifest.data_dir();
        mounts.retain(|mount| {
            let path = Path::new(&mount.mount_path);
            data.as_deref() != Some(path) && data != manifest.on_node(path)
        });
        volumes.retain(|volume| mounts.iter().any(|mount| mount.name == volume.name));
        let words: [Vec<String>; 2] =
            ["command", "args"].map(|field| parse_or_default(manifest.of_container(field)));
        let verbatim = Arguments::new(words.iter().flatten().skip(1).map(String::as_str));
        Self {
            pod: Pod {
                image: manifest.image().to_owned(),
                requests: amounts("resources/requests"),
                limits: amounts("resources/limits"),
                ..Pod::default()
            },
            arguments: manifest.arguments().without_initial_cluster(),
            environment: manifest
                .environment()
                .map(|variable| parse_or_default(Some(variable)))
                .collect(),
            volumes,
            mounts,
            extras: Extras::of(manifest),
            verbatim: (
                verbatim.without_initial_cluster(),
                parse_or_default(manifest.of_container("env")),
            ),
        }
    }

    /// What the first release with `adopt` took from the same manifest.
    pub(super) fn as_first_released(&self) -> Self {
        let (arguments, environment) = self.verbatim.clone();
        Self { arguments, environment, extras: Extras::default(), ..self.clone() }
    }

    pub(crate) fn digest(&self) -> String {
        hex(&Sha256::digest(serde_json::to_vec(self).unwrap_or_default()))
    }

    /// Adds what the keeper needs on a kubeadm node to its pod.
    pub(super) fn extend(&self, args: &AgentArgs, spec: &mut PodSpec) {
        // The prefix keeps the names apart from those of the operator's volumes.
        let renamed = |name: &str| format!("kubeadm-{name}");
        let volumes = self
            .volumes
            .iter()
            .map(|volume| Volume { name: renamed(&volume.name), ..volume.clone() });
        spec.volumes.get_or_insert_default().extend(volumes);
        for container in &mut spec.containers {
            let manifest = args.static_pod_path.join(MANIFEST);
            let command = container.command.get_or_insert_default();
            command.push(format!("--kubeadm-manifest={}", manifest.display()));
            command.push(format!("--image={}", self.pod.image));
            command.extend(self.arguments.iter().map(|argument| format!("--etcd-arg={argument}")));
            container.env.get_or_insert_default().extend(self.environment.clone());
            let mounts = self
                .mounts
                .iter()
                .map(|mount| VolumeMount { name: renamed(&mount.name), ..mount.clone() });
            container.volume_mounts.get_or_insert_default().extend(mounts);
            container.resources = Some(self.resources());
            let context = container.security_context.get_or_insert_default();
            let added = context.capabilities.get_or_insert_default().add.get_or_insert_default();
            added.extend(self.extras.capabilities.clone());
        }
        self.extras.inherited.apply(spec);
        mount_certificates(spec, &self.extras.pki_dirs);
        static_pods::mount(spec, "manifests", &args.static_pod_path, Access::Read);
        static_pods::mount(spec, "run", RUN_DIR.as_ref(), Access::Create);
    }

    /// Huge pages and devices are left out, because their requests cannot be below their limits.
    fn resources(&self) -> ResourceRequirements {
        let mut requests = BTreeMap::new();
        let mut limits = BTreeMap::new();
        for (name, most) in MAX_REQUESTS {
            let limit = self.pod.limits.get(name);
            limits.extend(limit.map(|limit| (name.to_owned(), Quantity(limit.clone()))));
            // A limit without a request is also the request.
            if let Some(own) = self.pod.requests.get(name).or(limit) {
                let lower = if quantity::nano(own) < quantity::nano(most) { own } else { most };
                requests.insert(name.to_owned(), Quantity(lower.to_owned()));
            }
        }
        let [requests, limits] =
            [requests, limits].map(|amounts| Some(amounts).filter(|map| !map.is_empty()));
        ResourceRequirements { requests, limits, claims: None }
    }
}
