//! What is in the cluster already. An installation is read from its objects and not from a record
//! of its own, so one that was made with `kubectl apply -k` or edited by hand is understood too.

pub(crate) use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_api::growth::MEMBER_LABEL;
use etcd_operator_command::mode::Mode;
use etcd_operator_types::json::{optional_text, text};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, Client};
use serde_json::Value;

use super::error::InstallError;
use super::kubeadm_dirs::KubeadmDirs;
use super::names::{
    ADMISSION, AGENT, CONFIG_MAP, CONTROLLER, DEFAULT_NAMESPACE, GROUP, PROTECTION, RBAC,
    STANDALONE,
};
use super::objects::{Id, get, list, name};
use super::settings::Settings;

#[derive(Debug, Default)]
pub(crate) struct Installed {
    /// The namespace that the other fields were read from.
    pub(crate) namespace: String,
    /// The namespace of an existing installation, if it is a different one.
    pub(crate) other_namespace: Option<String>,
    pub(crate) namespace_object: Option<Value>,
    pub(crate) settings: Settings,
    pub(crate) controller: Option<Value>,
    pub(crate) agent: Option<Value>,
    /// The controller's Role.
    pub(crate) role: Option<Value>,
    pub(crate) standalone_role: Option<Value>,
    /// The policy that guards against deletion.
    pub(crate) protection: Option<Value>,
    /// The control-plane nodes.
    pub(crate) nodes: Vec<Node>,
    /// The workers that have the label for a member.
    pub(crate) labeled_workers: Vec<Node>,
    /// The EtcdClusters of all namespaces.
    pub(crate) clusters: Vec<Value>,
    /// The EtcdMembers that have an etcd member assigned, in all namespaces.
    pub(crate) members: Vec<Value>,
    /// The members' mirror pods. They are there even if all custom resources were deleted.
    pub(crate) member_pods: Vec<Pod>,
}

impl Installed {
    pub(crate) fn nothing(namespace: Option<&str>) -> Self {
        Self { namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(), ..Self::default() }
    }

    pub(crate) async fn read(
        client: &Client,
        namespace: Option<&str>,
    ) -> Result<Self, InstallError> {
        let global = async |api_version, kind, name| {
            get(client, &Id::new(api_version, kind, None, name)).await
        };
        let binding = global(RBAC, "ClusterRoleBinding", CONTROLLER).await?;
        let members: Vec<Value> = custom_resources(client, "EtcdMember")
            .await?
            .into_iter()
            .filter(|member| member.pointer("/spec/seat").is_some())
            .collect();
        let member_pods =
            list(Api::all(client.clone()), &format!("app.kubernetes.io/name=etcd,{GROUP}/cluster"))
                .await;
        let member_pods: Vec<Pod> = member_pods.map_err(InstallError::api("cannot list Pods"))?;
        let existing =
            binding.as_ref().and_then(|binding| optional_text(binding, "/subjects/0/namespace"));
        let existing = existing.or_else(|| optional_text(members.first()?, "/metadata/namespace"));
        let of_pods = member_pods.first().and_then(|pod| pod.metadata.namespace.clone());
        let existing = existing.or(of_pods.as_deref());
        let namespace = namespace.or(existing).unwrap_or(DEFAULT_NAMESPACE);
        let local = async |api_version, kind, name| {
            get(client, &Id::new(api_version, kind, Some(namespace), name)).await
        };

        let config_map = local("v1", "ConfigMap", CONFIG_MAP).await?;
        let settings = config_map
            .and_then(|config_map| serde_json::from_value(config_map.get("data")?.clone()).ok());
        let nodes = list(Api::all(client.clone()), CONTROL_PLANE_LABEL).await;
        let labeled = format!("{MEMBER_LABEL}=,!{CONTROL_PLANE_LABEL}");
        let labeled = list(Api::all(client.clone()), &labeled).await;
        Ok(Self {
            namespace: namespace.to_owned(),
            other_namespace: existing.filter(|existing| *existing != namespace).map(str::to_owned),
            namespace_object: get(client, &Id::new("v1", "Namespace", None, namespace)).await?,
            settings: settings.unwrap_or_default(),
            controller: local("apps/v1", "Deployment", CONTROLLER).await?,
            agent: local("apps/v1", "DaemonSet", AGENT).await?,
            role: local(RBAC, "Role", CONTROLLER).await?,
            standalone_role: local(RBAC, "Role", STANDALONE).await?,
            protection: global(ADMISSION, "ValidatingAdmissionPolicy", PROTECTION).await?,
            nodes: nodes.map_err(InstallError::api("cannot list Nodes"))?,
            labeled_workers: labeled.map_err(InstallError::api("cannot list Nodes"))?,
            clusters: custom_resources(client, "EtcdCluster").await?,
            member_pods,
            members,
        })
    }

    /// The EtcdClusters that the operator manages: those of its own namespace.
    pub(crate) fn own_clusters(&self) -> impl Iterator<Item = &Value> {
        self.clusters.iter().filter(|cluster| {
            optional_text(cluster, "/metadata/namespace") == Some(&self.namespace)
        })
    }

    /// The names of the standalone EtcdClusters that the operator manages.
    pub(crate) fn standalone_clusters(&self) -> Vec<&str> {
        self.own_clusters()
            .filter(|cluster| !Mode::of_object(cluster).is_datastore)
            .map(name)
            .collect()
    }

    /// The EtcdCluster that is this cluster's datastore. If there are several, the controller serves
    /// the one that has begun its pivot.
    pub(crate) fn datastore(&self) -> Option<&Value> {
        let datastores =
            self.own_clusters().filter(|cluster| Mode::of_object(cluster).is_datastore);
        datastores.min_by_key(|cluster| {
            (!has_begun_pivot(cluster), optional_text(cluster, "/metadata/creationTimestamp"))
        })
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty() || !self.member_pods.is_empty()
    }

    /// The mode of the cluster that the operator was installed for.
    pub(crate) fn mode(&self) -> Mode {
        KubeadmDirs::default().with_mounts_of(self.agent.as_ref()).mode()
    }

    /// The Helm release that owns the controller.
    pub(crate) fn helm_release(&self) -> Option<&str> {
        optional_text(self.controller.as_ref()?, "/metadata/annotations/meta.helm.sh~1release-name")
    }

    /// The value of a label of the namespace.
    pub(crate) fn namespace_label(&self, label: &str) -> Option<&str> {
        self.namespace_object.as_ref()?.pointer("/metadata/labels")?.get(label)?.as_str()
    }
}

/// The same condition as in the protection policy of `deploy/admission.yaml`.
pub(crate) fn has_begun_pivot(cluster: &Value) -> bool {
    cluster.pointer("/status/pivot/preflightID").is_some()
        && cluster.pointer("/spec/selfHosted/preflightOnly") != Some(&Value::Bool(true))
        && text(cluster, "/status/pivot/phase") != "Aborted"
}

/// The objects of one of our kinds, in all namespaces; none if the CRD is missing.
pub(crate) async fn custom_resources(
    client: &Client,
    kind: &str,
) -> Result<Vec<Value>, InstallError> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, "v1beta2", kind));
    match list(Api::<DynamicObject>::all_with(client.clone(), &resource), "").await {
        Ok(objects) => {
            Ok(objects.iter().filter_map(|object| serde_json::to_value(object).ok()).collect())
        }
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        Err(error) => Err(InstallError::api(format!("cannot list {kind}s"))(error)),
    }
}
