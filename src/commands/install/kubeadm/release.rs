//! `etcd-operator release`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_command::mode::Mode;
use etcd_operator_command::output::{errln, say};
use etcd_operator_command::progress::Follower;
use etcd_operator_command::timeout::parse_seconds;
use etcd_operator_types::names::CLUSTER_LABEL;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use serde_json::{Value, json};

use super::error::{KubeadmError, has_failed};
use super::follow::follow;
use super::goal::Goal;
use super::local::LocalArgs;
use crate::args::Connection;
use crate::default_backup;
use crate::error::InstallError;
use crate::installed::Installed;
use crate::objects::{self, set, text};
use crate::retry;
use crate::uninstall;

/// How long the kubelets may take to delete the mirror pods of the keepers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Give an adopted etcd back to kubeadm
///
/// Puts kubeadm's manifests back, one node at a time, and then removes the operator. Backups stay
/// on the nodes. It is safe to run again.
#[derive(Args, Debug)]
#[command(after_long_help = super::EXIT_CODES)]
pub struct ReleaseArgs {
    /// With one or two members, accept that the API pauses for more than 4 s
    #[arg(long)]
    allow_pause: bool,
    /// Try again after the release of a member has failed
    #[arg(long)]
    retry: bool,
    /// Leave the operator installed. It also stays while it has other EtcdClusters
    #[arg(long)]
    keep_operator: bool,
    /// How long to wait, in seconds or such as 10m
    #[arg(long, value_name = "DURATION", default_value_t = 1800, value_parser = parse_seconds)]
    timeout: u64,
    #[command(flatten)]
    connection: Connection,
    /// Release only the node on which this runs, at once and without the API
    #[arg(long, help_heading = "On a node", conflicts_with_all = ["allow_pause", "keep_operator", "retry"])]
    local: bool,
    #[command(flatten)]
    node: LocalArgs,
}

/// Runs `release`.
pub fn main(args: &ReleaseArgs) -> ExitCode {
    super::run("etcd-operator release", async {
        if args.local { Ok(args.node.release().await?) } else { release(args).await }
    })
}

async fn release(args: &ReleaseArgs) -> Result<(), KubeadmError> {
    let client = args.connection.connect().await.map_err(InstallError::from)?.client();
    let installed = Installed::read(&client, None).await?;
    let adopted =
        installed.own_clusters().find(|cluster| cluster.pointer("/spec/kubeadm").is_some());
    if let Some(name) = adopted.and_then(|cluster| text(cluster, "/metadata/name"))
        && !args.node.may_mean(&installed.namespace, name)
    {
        return Err(KubeadmError::refused(format!(
            "--cluster and --namespace do not name the adopted EtcdCluster, which is {}/{name}",
            installed.namespace
        )));
    }
    match adopted {
        Some(cluster) => release_cluster(args, &client, &installed.namespace, cluster).await?,
        // An earlier run may have been interrupted after it had deleted the EtcdCluster.
        None if installed.mode() == Mode::ADOPTED || installed.controller.is_none() => {}
        None => return Err(KubeadmError::refused("this cluster's etcd was not adopted")),
    }
    let installed = await_cleanup(&client, &installed.namespace).await?;
    say!("kubeadm's own pods run etcd.");
    if args.keep_operator || !installed.clusters.is_empty() || installed.controller.is_none() {
        return Ok(());
    }
    if let Some(release) = installed.helm_release() {
        say!(
            "To remove the operator: helm uninstall {release} --namespace {}",
            installed.namespace
        );
        return Ok(());
    }
    Ok(uninstall::remove(&client, &installed).await?)
}

async fn release_cluster(
    args: &ReleaseArgs,
    client: &Client,
    namespace: &str,
    adopted: &Value,
) -> Result<(), KubeadmError> {
    let name = objects::name(adopted);
    let attempt = adopted.pointer("/spec/kubeadm/attempt").and_then(Value::as_u64).unwrap_or(0);
    let api = Api::<EtcdCluster>::namespaced(client.clone(), namespace);
    let mut patch = json!({"spec": {"kubeadm": {"release": true}}});
    if args.allow_pause {
        set(&mut patch, "/spec/kubeadm/allowPause", true);
    }
    if args.retry && has_failed(text(adopted, "/status/reason").unwrap_or_default()) {
        set(&mut patch, "/spec/kubeadm/attempt", attempt + 1);
    }
    let cluster = retry::merge(&api, name, &patch).await;
    let cluster = cluster.map_err(InstallError::api(format!("cannot write EtcdCluster {name}")))?;
    follow(&api, &cluster, Goal::Release, Duration::from_secs(args.timeout)).await?;
    let deleted = default_backup::delete(client.clone(), namespace).await;
    deleted.map_err(InstallError::api("cannot delete the default EtcdBackup"))?;
    let deleted = retry::delete(&api, &cluster).await;
    deleted.map_err(InstallError::api(format!("cannot delete EtcdCluster {name}")))?;
    for note in notes_on_keys(&cluster.spec) {
        etcd_operator_command::output::errln!("Note: {note}");
    }
    Ok(())
}

/// What the deleted EtcdCluster has said about keys, and how to say it again after a new adoption.
/// No EtcdBackup can keep that, because only the EtcdCluster may allow a recipient of the CAs' keys.
fn notes_on_keys(spec: &etcd_operator_api::cluster::EtcdClusterSpec) -> Vec<String> {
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

async fn await_cleanup(client: &Client, namespace: &str) -> Result<Installed, KubeadmError> {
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
    use super::*;

    #[test]
    fn the_keys_that_offsite_has_set_up_are_not_dropped_silently() {
        let spec = json!({"backupKeys": true, "backupKeyRecipients": ["age1a"]});
        let notes = notes_on_keys(&serde_json::from_value(spec).unwrap()).concat();
        assert!(notes.ends_with("kubectl etcd offsite --recipient age1a"), "{notes}");
    }
}
