//! The end of a release, once kubeadm runs all members.

use std::time::Duration;

use etcd_operator_api::EtcdMember;
use etcd_operator_command::output::errln;
use etcd_operator_command::progress::Follower;
use etcd_operator_types::names::CLUSTER_LABEL;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};

use super::error::KubeadmError;
use crate::error::InstallError;
use crate::installed::Installed;
use crate::{objects, retry};

/// How long the kubelets may take to delete the mirror pods of the keepers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// What the deleted EtcdCluster has said about keys, and how to say it again after a new adoption.
/// No EtcdBackup can keep that, because only the EtcdCluster may allow a recipient of the CAs' keys.
pub(super) fn notes_on_keys(spec: &etcd_operator_api::cluster::EtcdClusterSpec) -> Vec<String> {
    let flags = |keys: &[String]| {
        Vec::from_iter(keys.iter().map(|key| format!("--recipient {key}"))).join(" ")
    };
    let mut notes = Vec::new();
    if let Some(keys) = &spec.backup_encryption {
        notes.push(format!(
            "the backups were encrypted. To keep that if you adopt again, pass: {}{}",
            flags(&keys.recipients),
            if spec.backup_keys { " --backup-keys" } else { "" }
        ));
    }
    if spec.backup_keys && !spec.backup_key_recipients.is_empty() {
        notes.push(format!(
            "the control plane's keys are no longer backed up. If you adopt again, then run: \
             kubectl etcd offsite {}",
            flags(&spec.backup_key_recipients)
        ));
    }
    notes
}

/// Deletes the released EtcdMembers. Those of a datastore have no owner, so they are not
/// garbage-collected.
async fn delete_members(client: &Client, namespace: &str) -> Result<(), InstallError> {
    let api = Api::<EtcdMember>::namespaced(client.clone(), namespace);
    let members = match objects::list(api.clone(), CLUSTER_LABEL).await {
        // An earlier run has removed the CRD.
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
        members => members.map_err(InstallError::api("cannot list the EtcdMembers"))?,
    };
    for member in members {
        let status = member.status.as_ref().and_then(|status| status.kubeadm.as_ref());
        let is_removed = status.is_none_or(|status| !status.installed);
        if member.spec.kubeadm.is_some()
            && (is_removed || !has_node(client, &member.spec.node_name).await?)
        {
            let deleted = retry::delete(&api, &member).await;
            deleted.map_err(InstallError::api("cannot delete the EtcdMembers"))?;
        }
    }
    Ok(())
}

/// Without its Node, no agent would ever report that a member's pods are gone.
async fn has_node(client: &Client, name: &str) -> Result<bool, InstallError> {
    let nodes = Api::<Node>::all(client.clone());
    let node = retry::retried(|| nodes.get_metadata_opt(name)).await;
    node.map(|node| node.is_some()).map_err(InstallError::api(format!("cannot read Node {name}")))
}

pub(super) async fn await_cleanup(
    client: &Client,
    namespace: &str,
) -> Result<Installed, KubeadmError> {
    let mut follower = Follower::new(CLEANUP_TIMEOUT)
        .every(Duration::from_secs(1))
        .printing(|_, text| errln!("Still waiting: {text}"));
    follower.waiting_for = "some EtcdMembers or their pods still exist".into();
    while follower.next_poll().await {
        delete_members(client, namespace).await?;
        let installed = Installed::read(client, None).await?;
        if !installed.has_members() || !installed.clusters.is_empty() {
            return Ok(installed);
        }
    }
    Err(KubeadmError::TimedOut(follower.waiting_for))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_keys_that_offsite_has_set_up_are_not_dropped_silently() {
        let spec = json!({"backupKeys": true, "backupKeyRecipients": ["age1a"]});
        let notes = notes_on_keys(&serde_json::from_value(spec).unwrap()).concat();
        assert!(notes.ends_with("kubectl etcd offsite --recipient age1a"), "{notes}");
    }
}
