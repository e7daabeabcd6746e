//! The manifests of `crds/` and `deploy/`, embedded and customized. `deploy/chart` makes the same
//! changes to the same files, and an integration test compares the results.

use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_etcd::yaml;
use etcd_operator_types::json::{items, items_mut, set, strings, text};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::desired::Desired;
use super::error::InstallError;
use super::installed::Installed;
use super::names::{
    AGENT, ARGS, CONFIG_MAP, CONTROLLER, DEFAULT_CLUSTER, DEFAULT_NAMESPACE, GROUP, MOUNTS,
    POD_SECURITY_LABEL, PROTECTION, RBAC, SECRET_NAME_IN_POLICY, STANDALONE, VOLUMES,
};
use super::objects::{Cleanup, Id};
use super::{scheduling, settings};

const CRDS: [&str; 4] = [
    include_str!("../../../crds/etcdbackups.yaml"),
    include_str!("../../../crds/etcdclusters.yaml"),
    include_str!("../../../crds/etcdmembers.yaml"),
    include_str!("../../../crds/etcdrestores.yaml"),
];
const ACCESS: [&str; 3] = [
    include_str!("../../../deploy/rbac-controller.yaml"),
    include_str!("../../../deploy/rbac-agent.yaml"),
    include_str!("../../../deploy/admission.yaml"),
];
const STANDALONE_ACCESS: [&str; 1] = [include_str!("../../../deploy/standalone.yaml")];
const WORKLOADS: [&str; 2] =
    [include_str!("../../../deploy/controller.yaml"), include_str!("../../../deploy/agent.yaml")];

/// Fields of a workload that keep their installed value. Server-side apply also keeps what others
/// have added to maps and keyed lists, and resets every other field that the manifests set.
const KEPT_FIELDS: [&str; 5] = [
    "/spec/template/spec/tolerations",
    "/spec/template/spec/imagePullSecrets",
    ARGS,
    "/spec/template/spec/containers/0/resources",
    "/spec/template/spec/containers/0/securityContext/seLinuxOptions",
];

/// The objects to apply. Each comes after those that it needs.
pub(crate) fn render(desired: &Desired, installed: &Installed) -> Result<Vec<Value>, InstallError> {
    let mut objects: Vec<Value> = namespace(desired, installed).into_iter().collect();
    objects.extend(crds()?);
    objects.extend(access(&desired.namespace)?);
    if desired.allows_standalone() {
        objects.extend(standalone_access(&desired.namespace)?);
    }
    let metadata = |name: &str| json!({"name": name, "namespace": desired.namespace});
    objects.extend(desired.ca.iter().map(|ca| {
        let data = json!({
            "tls.crt": ByteString(ca.cert.clone().into()),
            "tls.key": ByteString(ca.key.clone().into()),
        });
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": metadata(&desired.ca_secret),
            "type": ca.secret_type,
            "data": data,
        })
    }));
    objects.push(json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": metadata(CONFIG_MAP),
        "data": desired.settings,
    }));
    objects.extend(workloads(&desired.namespace)?);

    for object in &mut objects {
        let id = Id::of(object);
        match (id.kind.as_str(), id.name.as_str()) {
            ("Role", CONTROLLER) => customize_role(object, desired, installed.role.as_ref()),
            ("ValidatingAdmissionPolicy", PROTECTION) => customize_protection(object, desired),
            ("Deployment", CONTROLLER) => {
                customize_workload(object, desired, installed.controller.as_ref())
            }
            ("DaemonSet", AGENT) => {
                customize_workload(object, desired, installed.agent.as_ref());
                scheduling::select_workers(object, installed);
                customize_agent(object, desired);
            }
            _ => {}
        }
    }
    Ok(objects)
}

/// What has to be removed after the objects are applied.
pub(crate) fn cleanups(desired: &Desired, installed: &Installed) -> Vec<Cleanup> {
    let id = |api_version, kind, name| Id::new(api_version, kind, Some(&desired.namespace), name);
    let mut cleanups = Vec::new();
    for key in installed.settings.keys().filter(|key| !desired.settings.contains_key(*key)) {
        cleanups
            .push(Cleanup::Patch(id("v1", "ConfigMap", CONFIG_MAP), json!({"data": {key: null}})));
    }
    // Mounts are keyed by their path, so applying a new path adds a mount.
    let earlier = desired.mounts.keys().filter_map(|which| which.mount(installed.agent.as_ref()?));
    for stale in earlier
        .filter(|earlier| desired.mounts.values().all(|mount| mount.container != earlier.container))
    {
        let container = json!({
            "name": "agent",
            "volumeMounts": [{"mountPath": stale.container, "$patch": "delete"}],
        });
        let patch = json!({"spec": {"template": {"spec": {"containers": [container]}}}});
        cleanups.push(Cleanup::Patch(id("apps/v1", "DaemonSet", AGENT), patch));
    }
    if desired.ends_standalone(installed) && installed.standalone_role.is_some() {
        cleanups.extend(
            ["RoleBinding", "Role"].map(|kind| Cleanup::Delete(id(RBAC, kind, STANDALONE))),
        );
    }
    cleanups
}

pub(crate) fn crds() -> Result<Vec<Value>, InstallError> {
    load(&CRDS, "")
}

/// Service accounts, RBAC and admission policies.
pub(crate) fn access(namespace: &str) -> Result<Vec<Value>, InstallError> {
    load(&ACCESS, namespace)
}

pub(crate) fn standalone_access(namespace: &str) -> Result<Vec<Value>, InstallError> {
    load(&STANDALONE_ACCESS, namespace)
}

pub(crate) fn workloads(namespace: &str) -> Result<Vec<Value>, InstallError> {
    load(&WORKLOADS, namespace)
}

fn load(files: &[&str], namespace: &str) -> Result<Vec<Value>, InstallError> {
    let mut objects = Vec::new();
    for file in files {
        let documents = yaml::decode_all(file.as_bytes());
        objects.extend(documents.map_err(|error| InstallError::Manifest(error.to_string()))?);
    }
    for object in &mut objects {
        if matches!(
            text(object, "/kind"),
            "ServiceAccount" | "Role" | "RoleBinding" | "Deployment" | "DaemonSet"
        ) {
            set(object, "/metadata/namespace", namespace);
        }
        for subject in items_mut(object, "/subjects") {
            set(subject, "/namespace", namespace);
        }
    }
    Ok(objects)
}

/// Deleting the namespace would delete the EtcdCluster and the CA, so it gets the label that the
/// protection policy looks for. Kubernetes itself protects kube-system.
fn namespace(desired: &Desired, installed: &Installed) -> Option<Value> {
    if desired.namespace == DEFAULT_NAMESPACE {
        return None;
    }
    let labels = json!({format!("{GROUP}/protected"): "", POD_SECURITY_LABEL: "privileged"});
    let mut object = json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": desired.namespace, "labels": labels},
    });
    // The Pod Security level of an existing namespace is its owner's decision.
    if installed.namespace_object.is_some()
        && installed.namespace_label(POD_SECURITY_LABEL).is_none()
    {
        object.pointer_mut("/metadata/labels")?.as_object_mut()?.remove(POD_SECURITY_LABEL);
    }
    Some(object)
}

/// Puts the cluster's and the Secrets' names into the rules. Names that the installed Role grants
/// stay, after the current ones, and so do rules that were added to it.
fn customize_role(role: &mut Value, desired: &Desired, installed: Option<&Value>) {
    const NAMES: &str = "/resourceNames";
    let installed = installed.map_or(&[][..], |role| items(role, "/rules"));
    let is_alike = |one: &Value, other: &Value| {
        ["apiGroups", "resources", "verbs"].iter().all(|key| one.get(key) == other.get(key))
            && one.get("resourceNames").is_some() == other.get("resourceNames").is_some()
    };
    for rule in
        items_mut(role, "/rules").iter_mut().filter(|rule| rule.get("resourceNames").is_some())
    {
        let mut all: Vec<String> = strings(rule, NAMES)
            .map(|name| match name {
                DEFAULT_CA_SECRET => desired.ca_secret.clone(),
                other => other.replace(DEFAULT_CLUSTER, &desired.cluster),
            })
            .collect();
        let alike = installed.iter().filter(|other| is_alike(other, rule));
        let earlier = alike.flat_map(|other| strings(other, NAMES)).map(str::to_owned);
        let added = if text(rule, "/resources/0") == "secrets" {
            desired.backup_secrets.as_slice()
        } else {
            &[]
        };
        for name in earlier.chain(added.iter().cloned()) {
            if !all.contains(&name) {
                all.push(name);
            }
        }
        set(rule, NAMES, all);
    }
    let own = items(role, "/rules");
    let added = installed.iter().filter(|rule| !own.iter().any(|own| is_alike(own, rule)));
    let rules: Vec<Value> = own.iter().chain(added).cloned().collect();
    set(role, "/rules", rules);
}

fn customize_protection(policy: &mut Value, desired: &Desired) {
    const CONDITION: &str = "/spec/matchConditions/0/expression";
    let secret = |namespace: &str, name: &str| {
        format!("request.namespace == '{namespace}' && {SECRET_NAME_IN_POLICY}'{name}'")
    };
    let condition = text(policy, CONDITION);
    let condition = condition.replace(
        &secret(DEFAULT_NAMESPACE, DEFAULT_CA_SECRET),
        &secret(&desired.namespace, &desired.ca_secret),
    );
    set(policy, CONDITION, condition);
}

fn customize_workload(workload: &mut Value, desired: &Desired, installed: Option<&Value>) {
    installed.into_iter().for_each(|installed| scheduling::keep_nodes(workload, installed));
    for field in KEPT_FIELDS {
        if let Some(value) = installed.and_then(|installed| installed.pointer(field)) {
            set(workload, field, value.clone());
        }
    }
    set(workload, "/spec/template/spec/containers/0/image", desired.image.as_str());
    let checksum = format!("/spec/template/metadata/annotations/{GROUP}~1settings-checksum");
    set(workload, &checksum, settings::checksum(&desired.settings));
    if !desired.image_pull_secrets.is_empty() {
        let secrets: Vec<Value> =
            desired.image_pull_secrets.iter().map(|name| json!({"name": name})).collect();
        set(workload, "/spec/template/spec/imagePullSecrets", secrets);
    }
}

fn customize_agent(agent: &mut Value, desired: &Desired) {
    for (which, mount) in &desired.mounts {
        for (list, field, path) in
            [(VOLUMES, "/hostPath/path", &mount.host), (MOUNTS, "/mountPath", &mount.container)]
        {
            let named = items_mut(agent, list)
                .iter_mut()
                .filter(|item| text(item, "/name") == which.volume());
            named.for_each(|item| set(item, field, path.as_str()));
        }
    }
    desired.member_dirs.mount(agent);
    if let Some(selinux_type) = &desired.selinux_type {
        set(
            agent,
            "/spec/template/spec/containers/0/securityContext/seLinuxOptions/type",
            selinux_type.as_str(),
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cluster_api_does_not_wait_for_a_controller_to_leave_its_node() {
        let controller = &super::workloads("kube-system").unwrap()[0];
        let labels = &controller["spec"]["template"]["metadata"]["labels"];
        assert_eq!(labels["cluster.x-k8s.io/drain"], "skip");
    }
}
