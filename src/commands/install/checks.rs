//! The checks before an installation. Each failure names its cause and the way out.

use std::collections::BTreeSet;
use std::path::Path;

use etcd_operator_plan::HoldReason;
use etcd_operator_plan::rollout::release;
use etcd_operator_types::json::{items, optional_text};
use etcd_operator_types::names::OVERRULE;
use kube::{Client, ResourceExt as _};
use serde_json::Value;

use super::api_servers::internal_ip;
use super::desired::{Desired, ca_secret_of};
use super::error::InstallError;
use super::installed::{CONTROL_PLANE_LABEL, Installed, has_begun_pivot};
use super::names::{CONFIG_MAP, POD_SECURITY_LABEL};
use super::objects::name;
use super::paths::NodePath;
use super::retry::retried;

/// The agents' admission policy needs ValidatingAdmissionPolicy v1, and the node's name in a pod's
/// token. Both came with this version.
const OLDEST_MINOR: u32 = 30;

/// The API server's version, if it is supported. This is the first request, so it also reports an
/// API that cannot be reached.
pub(crate) async fn kubernetes_version(client: &Client, url: &str) -> Result<String, InstallError> {
    let version = retried(|| client.apiserver_version())
        .await
        .map_err(InstallError::api(format!("cannot reach the API server at {url}")))?;
    if is_supported(&version.minor) {
        return Ok(version.git_version);
    }
    Err(InstallError::Checks(vec![format!(
        "Kubernetes {} is too old; the operator needs 1.{OLDEST_MINOR} or newer",
        version.git_version
    )]))
}

fn is_supported(minor: &str) -> bool {
    // Some distributions report "33+".
    minor.trim_end_matches('+').parse().ok().is_none_or(|minor: u32| minor >= OLDEST_MINOR)
}

pub(crate) fn failures(desired: &Desired, installed: &Installed) -> Vec<String> {
    let paths = NodePath::ALL.into_iter().filter_map(|which| path(which, desired, installed));
    let single = [
        owner(installed),
        skipped_release(installed),
        nodes(installed),
        pod_security(installed),
        names(desired, installed),
        standalone(desired, installed),
    ];
    let workloads = [("controller", &installed.controller), ("agent", &installed.agent)];
    let edits = workloads.into_iter().filter_map(|(name, workload)| {
        unsupported_edit(name, workload.as_ref()?, desired, installed)
    });
    single.into_iter().flatten().chain(paths).chain(edits).collect()
}

pub(crate) fn warnings(installed: &Installed) -> Vec<String> {
    nodes_without_ip(installed).into_iter().chain(mixed_architectures(installed)).collect()
}

fn mixed_architectures(installed: &Installed) -> Option<String> {
    let infos = installed.nodes.iter().filter_map(|node| node.status.as_ref()?.node_info.as_ref());
    let all: BTreeSet<&str> = infos.map(|info| info.architecture.as_str()).collect();
    (all.len() > 1).then(|| {
        format!(
            "the control-plane nodes are {}, and the packaged image is for one architecture; see \
             Mixed architectures in docs/upgrades.md",
            Vec::from_iter(all).join(" and ")
        )
    })
}

/// An edit of a workload that would make this command misread the installation, or report a change
/// that has no effect.
fn unsupported_edit(
    name: &str,
    workload: &Value,
    desired: &Desired,
    installed: &Installed,
) -> Option<String> {
    let container = workload.pointer("/spec/template/spec/containers/0")?;
    if optional_text(container, "/name") != Some(name) {
        return Some(format!(
            "the {name}'s pod has another container in front of its own; move that behind it, or \
             keep using kustomize"
        ));
    }
    let sources: Vec<_> = items(container, "/envFrom")
        .iter()
        .map(|source| optional_text(source, "/configMapRef/name"))
        .collect();
    if sources != [Some(CONFIG_MAP)] {
        return Some(format!(
            "the {name}'s envFrom is not just ConfigMap {CONFIG_MAP}; move the settings there, or \
             keep using kustomize"
        ));
    }
    let mut variables =
        items(container, "/env").iter().filter_map(|variable| optional_text(variable, "/name"));
    // The paths have a check of their own.
    let is_path = |key: &str| NodePath::ALL.iter().any(|path| path.setting() == Some(key));
    let shadowed = variables
        .find(|key| !is_path(key) && desired.settings.get(*key) != installed.settings.get(*key))?;
    Some(format!(
        "the {name}'s container sets {shadowed} in its env, which overrides the setting; remove it \
         there, and use --set"
    ))
}

fn owner(installed: &Installed) -> Option<String> {
    if let Some(other) = &installed.other_namespace {
        return Some(format!(
            "the operator is installed in namespace {other}, and a cluster can have only one; \
             leave out --namespace"
        ));
    }
    let release = installed.helm_release()?;
    Some(format!("Helm release {release} manages this installation; use helm upgrade"))
}

/// The controller makes the same check, because Helm and kustomize bypass this one.
fn skipped_release(installed: &Installed) -> Option<String> {
    let is_allowed = |cluster: &Value| {
        let annotations = cluster.pointer("/metadata/annotations");
        let overruled = annotations.and_then(|all| all.get(OVERRULE)?.as_str()?.parse().ok());
        overruled == Some(HoldReason::ReleaseSkipped)
    };
    let checked = installed.own_clusters().filter(|cluster| !is_allowed(cluster));
    let checked: Vec<&str> = checked.map(name).collect();
    installed.members.iter().find_map(|member| {
        let cluster =
            optional_text(member, "/spec/clusterName").filter(|own| checked.contains(own))?;
        let running = release::too_old(optional_text(member, "/status/keeper/version")?)?;
        let why = release::explain(optional_text(member, "/spec/nodeName")?, running);
        Some(format!("in EtcdCluster {cluster}, {why}"))
    })
}

fn nodes(installed: &Installed) -> Option<String> {
    if installed.nodes.is_empty() {
        return Some(format!(
            "no node has the label {CONTROL_PLANE_LABEL}; add it: kubectl label node NODE \
             {CONTROL_PLANE_LABEL}="
        ));
    }
    // One broken node must not block the upgrade of a running cluster. It is a warning then.
    nodes_without_ip(installed).filter(|_| !installed.has_members())
}

fn nodes_without_ip(installed: &Installed) -> Option<String> {
    let nodes = installed.nodes.iter().filter(|node| internal_ip(node).is_none());
    let names: Vec<String> = nodes.map(|node| node.name_any()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "no InternalIP on control-plane node {}; start the kubelet with --node-ip",
            names.join(", ")
        )
    })
}

fn pod_security(installed: &Installed) -> Option<String> {
    let level =
        installed.namespace_label(POD_SECURITY_LABEL).filter(|level| *level != "privileged")?;
    let namespace = &installed.namespace;
    Some(format!(
        "namespace {namespace} enforces the Pod Security level {level}, which rejects the \
         operator's pods; change it: kubectl label --overwrite namespace {namespace} \
         {POD_SECURITY_LABEL}=privileged"
    ))
}

fn names(desired: &Desired, installed: &Installed) -> Option<String> {
    let datastore = installed.datastore().filter(|cluster| has_begun_pivot(cluster))?;
    let name = optional_text(datastore, "/metadata/name")?;
    let secret = ca_secret_of(datastore);
    if name != desired.cluster {
        return Some(format!(
            "the datastore is EtcdCluster {name}, which cannot be renamed; leave out --cluster"
        ));
    }
    (secret != desired.ca_secret).then(|| {
        format!("EtcdCluster {name} uses the CA in Secret {secret}; leave out --ca-secret")
    })
}

fn standalone(desired: &Desired, installed: &Installed) -> Option<String> {
    let names = installed.standalone_clusters();
    (desired.ends_standalone(installed) && !names.is_empty()).then(|| {
        format!("--standalone=false would orphan EtcdCluster {}; omit that flag", names.join(", "))
    })
}

/// An agent that looks in another directory no longer finds the members of its node.
fn path(which: NodePath, desired: &Desired, installed: &Installed) -> Option<String> {
    let flag = which.flag();
    let wanted = desired.paths.get(&which)?;
    let differs = |other: &str| Path::new(other) != Path::new(wanted);
    let agent = installed.agent.as_ref();
    if let Some(fixed) =
        agent.and_then(|agent| which.in_container(agent)).filter(|fixed| differs(fixed))
    {
        return Some(format!(
            "the agent's container sets {flag} to {fixed} in its args or env; remove that from the \
             DaemonSet first"
        ));
    }
    if which == NodePath::BootData || !installed.has_members() {
        return None;
    }
    let refusal = |used: &str| {
        format!(
            "etcd members use {used}, and their files are not moved to {wanted}; pass {flag} {used}"
        )
    };
    // The members' own pods are the best evidence, and allow a wrong setting to be corrected.
    let of_members: Vec<String> =
        installed.member_pods.iter().filter_map(|pod| which.of_member(pod)).collect();
    if !of_members.is_empty() {
        return of_members.iter().find(|used| differs(used)).map(|used| refusal(used));
    }
    match agent.and_then(|agent| which.mount(agent)).filter(|mount| mount.host != mount.container) {
        Some(mount) => {
            (desired.mounts.get(&which)?.host != mount.host).then(|| refusal(&mount.host))
        }
        None => which
            .installed(agent, &installed.settings)
            .filter(|used| differs(used))
            .map(|used| refusal(&used)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn kubernetes_before_1_30_is_refused() {
        assert_eq!(
            ["29", "29+", "30", "30+", "100"].map(super::is_supported),
            [false, false, true, true, true]
        );
    }
}
