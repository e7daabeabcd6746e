//! What the operator's static pods on a kubeadm node take over from kubeadm's pod, so that they can
//! run wherever that does.

use etcd_operator_node::contract::Layout;
use etcd_operator_node::kubeadm::{MANIFEST, Manifest};
use k8s_openapi::api::core::v1::{HostAlias, PodSpec, SELinuxOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::args::AgentArgs;

/// Confining seccomp and AppArmor profiles are not among these. They were written for etcd alone.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Inherited {
    se_linux: Option<SELinuxOptions>,
    /// The policy `Always` is not kept, because a cold start must not need a registry.
    never_pulls: bool,
    runtime_class: Option<String>,
    host_aliases: Option<Vec<HostAlias>>,
}

impl Inherited {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let of_container = |name| manifest.of_container(name);
        let se_linux = of_container("securityContext/seLinuxOptions")
            .or(manifest.field("/spec/securityContext/seLinuxOptions"));
        // The runtime gives a privileged container this type, whatever its options say.
        let unconfined = typed::<bool>(of_container("securityContext/privileged"))
            .then(|| SELinuxOptions { type_: Some("spc_t".into()), ..SELinuxOptions::default() });
        Self {
            se_linux: unconfined.or(typed(se_linux)),
            never_pulls: of_container("imagePullPolicy").is_some_and(|policy| policy == "Never"),
            runtime_class: typed(manifest.field("/spec/runtimeClassName")),
            host_aliases: typed(manifest.field("/spec/hostAliases")),
        }
    }

    pub(crate) fn apply(&self, spec: &mut PodSpec) {
        let Self { se_linux, never_pulls, runtime_class, host_aliases } = self.clone();
        (spec.runtime_class_name, spec.host_aliases) = (runtime_class, host_aliases);
        for container in &mut spec.containers {
            container.security_context.get_or_insert_default().se_linux_options = se_linux.clone();
            if never_pulls {
                container.image_pull_policy = Some("Never".into());
            }
        }
    }
}

/// Applies the settings in the node's `etcd.yaml`, if the cluster was adopted.
pub(crate) fn apply_of_node(spec: &mut PodSpec, args: &AgentArgs, cluster: &str) {
    if args.paths(cluster).layout == Layout::Kubeadm
        && let Ok(Some(manifest)) = Manifest::read(&args.static_pods().join(MANIFEST))
    {
        Inherited::of(&manifest).apply(spec);
    }
}

/// A field of a manifest, or its default.
pub(crate) fn typed<T: DeserializeOwned + Default>(value: Option<&Value>) -> T {
    value.and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
}
