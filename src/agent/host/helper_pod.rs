//! The static pods of image checks and restore drills.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, VolumeMount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::args::AgentArgs;
use crate::host::inherited;
use crate::host::static_pods::{self, host_directory, security_context};
use crate::problem::Problem;

/// Its value is the cluster's name. It differs from the members' label, by which they are counted.
const CLUSTER_LABEL: &str = "etcd.database.coreos.com/proof-of";

/// Renders [`pod`].
pub(crate) fn render(
    args: &AgentArgs,
    cluster: &str,
    name: &str,
    image: &str,
    program: &str,
    flags: &[&str],
) -> Result<String, Problem> {
    static_pods::encode(&pod(args, cluster, name, image, program, flags))
}

/// A pod that runs one of the operator's programs in an etcd image. It mounts only the
/// operator's directory, to which `program` is relative.
pub(crate) fn pod(
    args: &AgentArgs,
    cluster: &str,
    name: &str,
    image: &str,
    program: &str,
    flags: &[&str],
) -> Pod {
    let dir = args.node_paths(cluster).dir.to_string_lossy().into_owned();
    let program = format!("{dir}/{program}");
    let container = Container {
        name: name.split('-').next().unwrap_or(name).into(),
        image: Some(image.into()),
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(
            [program.as_str()].iter().chain(flags).map(|part| (*part).to_owned()).collect(),
        ),
        security_context: Some(security_context()),
        volume_mounts: Some(vec![VolumeMount {
            name: "operator".into(),
            mount_path: dir.clone(),
            ..VolumeMount::default()
        }]),
        ..Container::default()
    };
    let mut pod = Pod {
        metadata: ObjectMeta {
            labels: Some([(CLUSTER_LABEL.to_owned(), cluster.to_owned())].into()),
            name: Some(name.to_owned()),
            namespace: Some(args.namespace.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            // The pod needs no IP of its own, so it starts without a network add-on.
            host_network: Some(true),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            termination_grace_period_seconds: Some(1),
            containers: vec![container],
            volumes: Some(vec![host_directory("operator", &dir)]),
            ..PodSpec::default()
        }),
        status: None,
    };
    if let Some(spec) = &mut pod.spec {
        static_pods::mount_linked_certificates(spec, &args.paths(cluster));
        inherited::apply_of_node(spec, args, cluster);
    }
    pod
}
