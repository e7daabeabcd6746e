//! Reads what kubeadm believes about a cluster's etcd.

use etcd_operator_etcd::yaml;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};

use crate::retry::retried;

/// What a pivoted cluster with [`KubeadmEtcd::Local`] is told.
pub const LOCAL_ETCD_WARNING: &str = "ConfigMap kubeadm-config still has etcd.local, so `kubeadm \
    join --control-plane` and `kubeadm upgrade` will fail; change it to etcd.external, as \
    docs/kubeadm-pivot.md#a-cluster-that-still-has-etcdlocal describes";

/// The section `etcd` of kubeadm's ClusterConfiguration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeadmEtcd {
    /// kubeadm expects its own static pods.
    Local,
    /// kubeadm leaves etcd alone, and spreads the certificate that `etcd-operator boot` has issued.
    OfBoot,
    /// kubeadm leaves etcd alone, and its certificate is another one.
    External,
}

impl KubeadmEtcd {
    /// Returns `None` without kubeadm, or if its ConfigMap cannot be read.
    pub async fn read(client: &Client) -> Option<Self> {
        let cluster = yaml::decode(cluster_configuration(client).await?.as_bytes()).ok()?;
        let Some(external) =
            cluster.pointer("/etcd/external").filter(|external| !external.is_null())
        else {
            return Some(Self::Local);
        };
        let certificate =
            external.get("certFile").and_then(|file| file.as_str()).unwrap_or_default();
        Some(if certificate.ends_with("/api-server/client.crt") {
            Self::OfBoot
        } else {
            Self::External
        })
    }
}

/// kubeadm's ClusterConfiguration as YAML. Returns `None` without kubeadm, or if its ConfigMap cannot
/// be read.
pub async fn cluster_configuration(client: &Client) -> Option<String> {
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), "kube-system");
    let mut entries = retried(|| config_maps.get_opt("kubeadm-config")).await.ok()??.data?;
    entries.remove("ClusterConfiguration")
}
