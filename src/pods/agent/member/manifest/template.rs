//! Renders the member's pod from its inputs, and reads the inputs back from a manifest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_operator_api::member::{Pod, is_zero};
use etcd_operator_node::contract::{KEEPER_POD, Paths, StaticPod};
use etcd_operator_types::{Sha256, hex};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, HTTPGetAction, Pod as RenderedPod, PodSpec, Probe, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Serialize;

use crate::args::AgentArgs;
use crate::host::static_pods::{self, Access, CLUSTER_LABEL, ETCD, OPERATOR_VOLUME, Priority, uid};
use crate::problem::Problem;

/// Holds the digest of the inputs that a manifest was rendered from.
const INPUTS_ANNOTATION: &str = "etcd.database.coreos.com/inputs";
/// Holds the version of the template, unless it is the first.
const TEMPLATE_ANNOTATION: &str = "etcd.database.coreos.com/template";
/// Marks the pod of an adopted member, unless the first release with `adopt` rendered it.
pub(super) const KUBEADM_ANNOTATION: &str = "etcd.database.coreos.com/kubeadm-template";
const NAME_LABEL: &str = "app.kubernetes.io/name";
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
        let dir = &node.dir;
        let data = &node.data;
        let namespace = &args.namespace;
        let template = *template;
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
        }
    }
}

pub(super) fn digest(inputs: &impl Serialize) -> Result<String, Problem> {
    let json = serde_json::to_vec(inputs).map_err(|error| {
        Problem::node_files(format!("cannot encode the manifest's inputs: {error}"))
    })?;
    Ok(hex(&Sha256::digest(json)))
}

pub(super) fn render(
    inputs: &Inputs<'_>,
    digest: &str,
    seed: &str,
    priority: Priority,
) -> RenderedPod {
    let mut labels = inputs.labels.clone();
    labels.insert(NAME_LABEL.into(), "etcd".into());
    labels.insert(CLUSTER_LABEL.into(), inputs.cluster.into());
    let mut annotations = inputs.annotations.clone();
    annotations.insert(INPUTS_ANNOTATION.into(), digest.into());
    if !is_zero(&inputs.template) {
        annotations.insert(TEMPLATE_ANNOTATION.into(), inputs.template.to_string());
    }
    let metadata = ObjectMeta {
        name: Some(StaticPod::Member.name(inputs.cluster)),
        namespace: Some(inputs.namespace.into()),
        uid: Some(uid(digest, seed)),
        labels: Some(labels),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };
    let mut spec = PodSpec {
        restart_policy: Some("Always".into()),
        termination_grace_period_seconds: Some(GRACE_SECONDS),
        containers: vec![container(inputs, digest)],
        ..static_pods::host_pod(priority)
    };
    static_pods::mount(&mut spec, OPERATOR_VOLUME, inputs.dir, Access::Write);
    static_pods::mount(&mut spec, "data", inputs.data, Access::Write);
    RenderedPod { metadata, spec: Some(spec), status: None }
}

fn container(inputs: &Inputs<'_>, digest: &str) -> Container {
    let dir = inputs.dir.to_string_lossy();
    let data = inputs.data.to_string_lossy();
    let port = inputs.probe_port.to_string();
    let flags = ["keeper", "--dir", &dir, "--data", &data, "--etcd", ETCD, "--probe-port", &port];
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
    Container {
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
        ..static_pods::container("etcd", inputs.image, &inputs.dir.join("bin/keeper"), &flags)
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
    let mut labels = rendered.metadata.labels.unwrap_or_default();
    let mut annotations = rendered.metadata.annotations.unwrap_or_default();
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
        quantities.into_iter().flatten().map(|(name, quantity)| (name, quantity.0)).collect()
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
