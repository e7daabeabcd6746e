//! Removes the operator once kubeadm runs all members.

use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_command::output::{errln, say};
use etcd_operator_types::names::CLUSTER_LABEL;
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

use crate::default_backup;
use crate::error::InstallError;
use crate::installed::custom_resources;
use crate::kubeadm::cleanup::{await_cleanup, notes_on_keys};
use crate::kubeadm::error::KubeadmError;
use crate::names::{CONTROLLER, GROUP, RBAC};
use crate::objects::{self, Id};
use crate::{retry, uninstall};

/// The annotation by which a later run knows that only the operator is left to remove.
const RELEASED: &str = "etcd.database.coreos.com/released";

/// `uninstall` deletes this object last.
fn last_object() -> Id {
    Id::new(RBAC, "ClusterRoleBinding", None, CONTROLLER)
}

/// Whether an earlier run has deleted the EtcdCluster, and not the operator.
pub(in crate::kubeadm) async fn is_pending(client: &Client) -> Result<bool, InstallError> {
    let found = objects::get(client, &last_object()).await?.unwrap_or_default();
    Ok(found.pointer("/metadata/annotations").and_then(|all| all.get(RELEASED)).is_some())
}

/// The EtcdCluster goes last, because it names the others.
pub(super) async fn delete_cluster(
    client: &Client,
    cluster: &EtcdCluster,
) -> Result<(), InstallError> {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let annotation = |key: &str, value: &str| json!({"metadata": {"annotations": {key: value}}});
    let consent = |name: &str| annotation(&format!("{GROUP}/allow-deletion"), name);
    if objects::get(client, &last_object()).await?.is_some() {
        objects::patch(client, &last_object(), &annotation(RELEASED, &name)).await?;
    }
    let deleted = default_backup::delete(client.clone(), &namespace).await;
    deleted.map_err(InstallError::api("cannot delete the default EtcdBackup"))?;

    // Each node has the CA in kubeadm's files now. `adopt` would take the Secret for a client's.
    let secret = Id::new("v1", "Secret", Some(&namespace), cluster.spec.ca_secret());
    if objects::get(client, &secret).await?.is_some() {
        objects::patch(client, &secret, &consent(&secret.name)).await?;
        objects::delete(client, &secret).await?;
    }
    let members = Api::<EtcdMember>::namespaced(client.clone(), &namespace);
    let listed = objects::list(members.clone(), &format!("{CLUSTER_LABEL}={name}")).await;
    for member in listed.map_err(InstallError::api("cannot list the EtcdMembers"))? {
        let deleted = retry::delete(&members, &member).await;
        deleted.map_err(InstallError::api("cannot delete the EtcdMembers"))?;
    }
    let clusters = Api::<EtcdCluster>::namespaced(client.clone(), &namespace);
    let deleted = async {
        retry::merge(&clusters, &name, &consent(&name)).await?;
        retry::delete(&clusters, cluster).await
    };
    deleted.await.map_err(InstallError::api(format!("cannot delete EtcdCluster {name}")))?;
    for note in notes_on_keys(&cluster.spec) {
        errln!("Note: {note}");
    }
    Ok(())
}

pub(in crate::kubeadm) async fn remove_operator(
    client: &Client,
    namespace: &str,
) -> Result<(), KubeadmError> {
    let installed = await_cleanup(client, namespace).await?;
    say!("kubeadm's own pods run etcd.");
    if let Some(release) = installed.helm_release() {
        uninstall::remove_guards(client, &installed).await?;
        say!("To remove the operator: helm uninstall {release} --namespace {namespace}");
    } else {
        uninstall::remove_keeping(client, &installed, "").await?;
    }
    let backups = custom_resources(client, "EtcdBackup").await?;
    let names = String::from_iter(
        backups.iter().map(|backup| format!(", nor by {}", objects::name(backup))),
    );
    errln!("Note: etcd is no longer backed up by the operator{names}. The existing backups stay.");
    errln!(
        "Note: kubeadm keeps etcd's version until you change or remove etcd.local.imageTag in the \
         ConfigMap kubeadm-config."
    );
    Ok(())
}
