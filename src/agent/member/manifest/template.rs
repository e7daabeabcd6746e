//! Renders the member's pod from its inputs, and reads the inputs back from a manifest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_operator_api::member::{Pod, is_zero};
use etcd_operator_node::contract::{KEEPER_POD, Paths};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, HTTPGetAction, Pod as RenderedPod, PodSpec, Probe, ResourceRequirements,
    VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::kubeadm_pod::KubeadmPod;
use crate::args::AgentArgs;
use crate::host::files;
use crate::host::static_pods::{
    self, CLUSTER_LABEL, ETCD, Priority, host_directory, security_context, uid,
};
use crate::problem::{Problem, ProblemReason};

/// Holds the digest of the inputs that a manifest was rendered from.
const INPUTS_ANNOTATION: &str = "etcd.database.coreos.com/inputs";
/// Holds the version of the template, unless it is the first.
const TEMPLATE_ANNOTATION: &str = "etcd.database.coreos.com/template";
/// Marks an adopted member's pod whose digest covers all of today's inputs.
pub(super) const KUBEADM_ANNOTATION: &str = "etcd.database.coreos.com/kubeadm-template";
const NAME_LABEL: &str = "app.kubernetes.io/name";
/// The volume with the keeper's files.
const OPERATOR_VOLUME: &str = "operator";
/// etcd drains its clients for up to 7 s before it stops raft, and the keeper stops after it.
const GRACE_SECONDS: i64 = 30;

/// Everything that the manifest depends on. The digest covers the names, order and values of these
/// fields, and a different digest restarts every etcd. A new field needs a default that is not
/// serialized.
#[derive(Debug, Serialize)]
pub(super) struct Inputs<'a> {
    namespace: &'a str,
    cluster: &'a str,
    image: &'a str,
    labels: &'a BTreeMap<String, String>,
    annotations: &'a BTreeMap<String, String>,
    requests: &'a BTreeMap<String, String>,
    limits: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_zero")]
    template: u32,
    probe_port: u16,
    dir: &'a Path,
    data: &'a Path,
    #[serde(skip_serializing_if = "Option::is_none")]
    kubeadm: Option<&'a KubeadmPod>,
    #[serde(skip)]
    args: &'a AgentArgs,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(
        args: &'a AgentArgs,
        cluster: &'a str,
        pod: &'a Pod,
        probe_port: u16,
        node: &'a Paths,
    ) -> Self {
        let Pod { image, labels, annotations, requests, limits, template } = pod;
        let (dir, data) = (&node.dir, &node.data);
        let (namespace, template) = (&args.namespace, *template);
        Self {
            namespace,
            cluster,
            image,
            labels,
            annotations,
            requests,
            limits,
            template,
            probe_port,
            dir,
            data,
            kubeadm: None,
            args,
        }
    }

    pub(super) fn with(self, kubeadm: &'a KubeadmPod) -> Self {
        Self { kubeadm: Some(kubeadm), ..self }
    }
}

pub(super) fn digest(inputs: &Inputs<'_>) -> Result<String, Problem> {
    let json = serde_json::to_vec(inputs).map_err(|error| {
        Problem::new(
            ProblemReason::NodeFiles,
            format!("cannot encode the manifest's inputs: {error}"),
        )
    })?;
    Ok(files::hex(&Sha256::digest(json)))
}

pub(super) fn render(
    inputs: &Inputs<'_>,
    digest: &str,
    seed: &str,
    priority: Priority,
) -> Result<String, Problem> {
    let mut labels = inputs.labels.clone();
    labels.insert(NAME_LABEL.into(), "etcd".into());
    labels.insert(CLUSTER_LABEL.into(), inputs.cluster.into());
    let mut annotations = inputs.annotations.clone();
    annotations.insert(INPUTS_ANNOTATION.into(), digest.into());
    if !is_zero(&inputs.template) {
        annotations.insert(TEMPLATE_ANNOTATION.into(), inputs.template.to_string());
    }
    if inputs.kubeadm.is_some() {
        annotations.insert(KUBEADM_ANNOTATION.into(), "1".into());
    }

    let dir = inputs.dir.to_string_lossy().into_owned();
    let data = inputs.data.to_string_lossy().into_owned();
    let command = [
        format!("{dir}/bin/keeper").as_str(),
        "keeper",
        "--dir",
        &dir,
        "--data",
        &data,
        "--etcd",
        ETCD,
        "--probe-port",
        &inputs.probe_port.to_string(),
    ]
    .map(ToOwned::to_owned);

    let mut pod = RenderedPod {
        metadata: ObjectMeta {
            name: Some(format!("etcd-{}", inputs.cluster)),
            namespace: Some(inputs.namespace.into()),
            uid: Some(uid(digest, seed)),
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            restart_policy: Some("Always".into()),
            termination_grace_period_seconds: Some(GRACE_SECONDS),
            containers: vec![container(inputs, digest, command.to_vec(), &dir, &data)],
            volumes: Some(vec![
                host_directory(OPERATOR_VOLUME, &dir),
                host_directory("data", &data),
            ]),
            ..static_pods::host_pod(priority)
        }),
        status: None,
    };
    if let (Some(kubeadm), Some(spec)) = (inputs.kubeadm, &mut pod.spec) {
        kubeadm.extend(inputs.args, spec);
    }
    static_pods::encode(&pod)
}

fn container(
    inputs: &Inputs<'_>,
    digest: &str,
    command: Vec<String>,
    dir: &str,
    data: &str,
) -> Container {
    let quantities = |map: &BTreeMap<String, String>| {
        (!map.is_empty()).then(|| {
            map.iter().map(|(key, value)| (key.clone(), Quantity(value.clone()))).collect()
        })
    };
    let probe = |path: &str, failures: i32| Probe {
        http_get: Some(HTTPGetAction {
            host: Some("127.0.0.1".into()),
            path: Some(path.into()),
            port: IntOrString::Int(i32::from(inputs.probe_port)),
            scheme: Some("HTTP".into()),
            ..HTTPGetAction::default()
        }),
        timeout_seconds: Some(10),
        period_seconds: Some(10),
        failure_threshold: Some(failures),
        ..Probe::default()
    };
    let mount = |name: &str, path: &str| VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        ..VolumeMount::default()
    };
    Container {
        name: "etcd".into(),
        image: Some(inputs.image.into()),
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(command),
        // A keeper that does not know a flag would not start, so this is an environment variable.
        env: Some(vec![EnvVar {
            name: KEEPER_POD.into(),
            value: Some(digest.into()),
            value_from: None,
        }]),
        // There are no `ports`: with hostNetwork, admission would permanently reject the pod if a
        // port looks taken.
        //
        // The kubelet notices an exit of PID 1 without a probe. 18 failures give a slow node three
        // minutes.
        liveness_probe: Some(probe("/livez", 18)),
        readiness_probe: Some(Probe { period_seconds: Some(5), ..probe("/readyz", 3) }),
        resources: Some(ResourceRequirements {
            requests: quantities(inputs.requests),
            limits: quantities(inputs.limits),
            ..ResourceRequirements::default()
        }),
        security_context: Some(security_context()),
        volume_mounts: Some(vec![mount(OPERATOR_VOLUME, dir), mount("data", data)]),
        ..Container::default()
    }
}

/// A manifest that an agent wrote.
#[derive(Clone)]
pub(crate) struct Manifest {
    pub(crate) text: String,
    /// The digest of its inputs.
    pub(crate) digest: String,
    pub(crate) pod: Pod,
    /// Whether it passes the digest to the keeper ([`KEEPER_POD`]), which then reports it.
    pub(crate) passes_digest: bool,
    /// The directory of the keeper's files on the node.
    pub(crate) dir: Option<PathBuf>,
}

/// Parses a manifest. Returns `None` unless an agent wrote it.
pub(super) fn parse(text: String) -> Option<Manifest> {
    let rendered = static_pods::decode(&text)?;
    let (mut labels, mut annotations) = (
        rendered.metadata.labels.unwrap_or_default(),
        rendered.metadata.annotations.unwrap_or_default(),
    );
    let digest = annotations.remove(INPUTS_ANNOTATION)?;
    let template = annotations
        .remove(TEMPLATE_ANNOTATION)
        .and_then(|version| version.parse().ok())
        .unwrap_or_default();
    annotations.remove(KUBEADM_ANNOTATION);
    labels.remove(NAME_LABEL);
    labels.remove(CLUSTER_LABEL);
    let spec = rendered.spec?;
    let keeper_volume =
        spec.volumes.into_iter().flatten().find(|volume| volume.name == OPERATOR_VOLUME);
    let dir =
        keeper_volume.and_then(|volume| volume.host_path).map(|host| PathBuf::from(host.path));
    let container = spec.containers.into_iter().next()?;
    let resources = container.resources.unwrap_or_default();
    let plain = |quantities: Option<BTreeMap<String, Quantity>>| {
        quantities
            .unwrap_or_default()
            .into_iter()
            .map(|(name, quantity)| (name, quantity.0))
            .collect()
    };
    let pod = Pod {
        image: container.image?,
        labels,
        annotations,
        requests: plain(resources.requests),
        limits: plain(resources.limits),
        template,
    };
    let passes_digest =
        container.env.is_some_and(|env| env.iter().any(|variable| variable.name == KEEPER_POD));
    Some(Manifest { text, digest, pod, passes_digest, dir })
}
