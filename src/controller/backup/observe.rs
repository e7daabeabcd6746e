//! v1beta2's clients name endpoints of etcd where ours name an EtcdCluster. Which one it is, is written into the EtcdBackup, for all who read it later.

use etcd_operator_api::EtcdCluster;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::{ControllerError, Pass, Reason, api_error};
use crate::members::address;

impl Pass<'_> {
    /// Writes down whose endpoints these are, or says that they are nobody's.
    pub(super) async fn name_its_cluster(&self, now_ms: u64) -> Result<(), ControllerError> {
        let clusters =
            crate::list_readable(&self.context.clusters(), "listing EtcdClusters").await?;
        let endpoints = &self.backup.spec.etcd_endpoints;
        if let Some(cluster) = clusters.iter().find(|cluster| serves_at(cluster, endpoints)) {
            let patch = Patch::Merge(json!({"spec": {"clusterName": cluster.name_any()}}));
            let named =
                self.api.patch(&self.backup.name_any(), &PatchParams::default(), &patch).await;
            return named.map(drop).map_err(api_error("setting spec.clusterName of an EtcdBackup"));
        }
        let why = format!(
            "spec.etcdEndpoints: no EtcdCluster in this namespace serves at {}; set spec.clusterName instead",
            endpoints.join(", ")
        );
        let status = self.backup.status.clone().unwrap_or_default();
        let mut new = status.clone();
        self.say(&mut new, &Reason::ClusterNotFound.to_string(), &why, false, now_ms);
        self.write(&status, new).await
    }
}

/// Whether one of them is that of its Service, `<cluster>-client` as the ancestor's, or of a member.
fn serves_at(cluster: &EtcdCluster, endpoints: &[String]) -> bool {
    let (service, namespace) =
        (format!("{}-client", cluster.name_any()), cluster.namespace().unwrap_or_default());
    let members =
        cluster.status.as_ref().map(|status| status.endpoints.as_slice()).unwrap_or_default();
    endpoints.iter().any(|endpoint| {
        let address = address(endpoint);
        let mut names = address.split(':').next().unwrap_or_default().split('.');
        let is_service =
            names.next() == Some(&service) && names.next().is_none_or(|of| of == namespace);
        is_service || members.iter().any(|member| *member == format!("https://{address}"))
    })
}

#[cfg(test)]
mod tests {
    use etcd_operator_api::EtcdClusterStatus;

    use super::*;

    #[test]
    fn endpoints_are_those_of_the_service_or_of_a_member() {
        let mut cluster =
            EtcdCluster::new("orders", serde_json::from_value(json!({"size": 1})).unwrap());
        cluster.metadata.namespace = Some("kube-system".into());
        cluster.status = Some(EtcdClusterStatus {
            endpoints: vec!["https://10.0.0.1:2384".into()],
            ..EtcdClusterStatus::default()
        });
        let serves = |endpoint: &str| serves_at(&cluster, &[endpoint.to_owned()]);
        for its in [
            "http://orders-client:2379",
            "orders-client.kube-system:2379",
            "https://orders-client.kube-system.svc.cluster.local:2379/",
            "https://10.0.0.1:2384/",
        ] {
            assert!(serves(its), "{its}");
        }
        for other in [
            "http://orders:2379",
            "https://orders-client.shop.svc:2379",
            "https://10.0.0.1:2379",
            "",
            "://",
        ] {
            assert!(!serves(other), "{other}");
        }
        assert!(!serves_at(&cluster, &[]));
    }
}
