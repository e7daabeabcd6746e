//! The mistakes for which `pivot` refuses before it installs the operator or writes the request.

use std::path::Path;

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_client::ApiServers;
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_command::api_error::{describe, is_certificate_mismatch};
use etcd_operator_command::links::KUBEADM_PIVOT;
use etcd_operator_node::boot;
use etcd_operator_node::kubeadm::{self, Manifest};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};

use super::args::PivotArgs;
use super::cluster::{NOT_INSTALLED, api_error};
use super::error::PivotError;
use crate::objects::list;
use crate::retry::retried;

/// Refuses a node on which `kubeadm init` has run without the configuration that `boot` wrote. Boot
/// etcd is empty there, so a pivot would move none of the cluster's data.
pub(super) fn api_server_uses_boot_etcd(static_pods: &Path) -> Result<(), PivotError> {
    let read = |file: &str| Manifest::read(&static_pods.join(file)).ok().flatten();
    let (Some(etcd), Some(api_server)) = (read(kubeadm::MANIFEST), read("kube-apiserver.yaml"))
    else {
        return Ok(());
    };
    let listeners = etcd.value("listen-client-urls").unwrap_or_default();
    let is_of_kubeadm = |server: &str| listeners.split(',').any(|listener| listener == server);
    let servers = api_server.value("etcd-servers");
    if !servers.is_some_and(|servers| servers.split(',').any(is_of_kubeadm)) {
        return Ok(());
    }
    Err(PivotError::Refused(format!(
        "kubeadm runs its own etcd here ({}), and the API server uses that etcd instead of boot \
         etcd. That happens if `kubeadm init` runs without `--config {}`. Nothing was changed.\n\
         To start again, run `kubeadm reset`, which deletes this cluster, and then `etcd-operator \
         boot`. See {KUBEADM_PIVOT}",
        static_pods.join(kubeadm::MANIFEST).display(),
        boot::KUBEADM_CONFIG
    )))
}

/// Names all flags that a first pivot lacks.
pub(super) async fn has_needed_flags(
    servers: &ApiServers,
    args: &PivotArgs,
) -> Result<(), PivotError> {
    let client = &servers.client();
    let clusters = Api::<EtcdCluster>::namespaced(client.clone(), &args.namespace);
    let has_crds = match retried(|| clusters.get(&args.name)).await {
        // The flags are compared with the EtcdCluster instead.
        Ok(_) => return Ok(()),
        // The response names the object only if the API knows its kind.
        Err(kube::Error::Api(status)) if status.code == 404 => {
            status.details.is_some_and(|details| !details.name.is_empty())
        }
        Err(error @ kube::Error::Api(_)) => return Err(api_error(error)),
        Err(error) if is_certificate_mismatch(&error) => return Err(api_error(error)),
        Err(error) => return Err(no_response(&error, &servers.current())),
    };
    let mut problems = Vec::new();
    if !has_crds && args.image.is_none() {
        problems.push(NOT_INSTALLED.to_owned());
    }
    problems.extend(too_few_nodes(client, args).await);
    if problems.is_empty() { Ok(()) } else { Err(PivotError::Refused(problems.join(". Also, "))) }
}

/// In a new cluster, the API server often runs before the way to it works.
fn no_response(error: &kube::Error, server: &str) -> PivotError {
    let has_proxy = ["HTTPS_PROXY", "https_proxy"]
        .into_iter()
        .any(|name| std::env::var_os(name).is_some_and(|proxy| !proxy.is_empty()));
    let about_proxy =
        if has_proxy { " HTTPS_PROXY is set, so check that NO_PROXY has that host." } else { "" };
    PivotError::Api(format!(
        "no response from {server}: {}.{about_proxy} Check that the name, the load balancer or the \
         virtual IP leads to a running API server. If the API server does not run, `etcd-operator \
         doctor` on its node looks for the cause",
        describe(error)
    ))
}

/// After `boot`, the other nodes join only after the pivot, which would wait for them for ever. With
/// another installer they may be about to register, so the controller decides.
async fn too_few_nodes(client: &Client, args: &PivotArgs) -> Option<String> {
    let size = usize::try_from(args.size?).ok()?;
    if KubeadmEtcd::read(client).await != Some(KubeadmEtcd::OfBoot) {
        return None;
    }
    let nodes = list(Api::<Node>::all(client.clone()), CONTROL_PLANE_LABEL).await.ok()?.len();
    (1..size).contains(&nodes).then(|| {
        format!(
            "{size} members need {size} control-plane nodes, and the cluster has {nodes}; omit \
             --size, and each node that joins gets a member, up to three"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_api_server_on_kubeadms_own_etcd_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let write_pod = |name: &str, flag: &str| {
            let pod = json!({"spec": {"containers": [{"name": name, "command": [name, flag]}]}});
            std::fs::write(dir.path().join(format!("{name}.yaml")), pod.to_string()).unwrap();
        };
        write_pod("kube-apiserver", "--etcd-servers=https://127.0.0.1:2384");
        api_server_uses_boot_etcd(dir.path()).unwrap();
        write_pod("etcd", "--listen-client-urls=https://127.0.0.1:2379,https://192.0.2.1:2379");
        api_server_uses_boot_etcd(dir.path()).unwrap();

        write_pod("kube-apiserver", "--etcd-servers=https://127.0.0.1:2379");
        let refusal = api_server_uses_boot_etcd(dir.path()).unwrap_err().to_string();
        assert!(refusal.contains("kubeadm runs its own etcd here"), "{refusal}");
    }
}
