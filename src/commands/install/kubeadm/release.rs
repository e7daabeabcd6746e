//! `etcd-operator release`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use etcd_operator_api::EtcdCluster;
use etcd_operator_command::mode::Mode;
use etcd_operator_command::output::say;
use etcd_operator_command::timeout::parse_seconds;
use etcd_operator_types::json::{optional_text, set, text};
use kube::{Api, Client};
use serde_json::{Value, json};

use super::cleanup::{await_cleanup, notes_on_keys};
use super::error::{KubeadmError, has_failed};
use super::follow::follow;
use super::goal::Goal;
use super::local::LocalArgs;
use super::pivoted::{self, Options};
use crate::args::Connection;
use crate::default_backup;
use crate::error::InstallError;
use crate::installed::Installed;
use crate::objects;
use crate::retry;
use crate::uninstall;

/// Give etcd back to kubeadm
///
/// For an adopted etcd, it puts kubeadm's manifests back, one node at a time. For a cluster of
/// `boot`, run it as root on each control-plane node in turn. It then removes the operator. Backups
/// stay on the nodes. It is safe to run again.
#[derive(Args, Debug)]
#[command(after_long_help = "Exit codes:
  0    Complete; in a cluster of `boot`, complete on this node
  1    A request or a step on the node failed
  2    Invalid flag or file
  3    Blocked, or a member's change was rolled back
  4    Timed out; the operator continues
  6    Refused; nothing was changed
  130  Interrupted; run the command again")]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct ReleaseArgs {
    /// With one or two members, accept that the API pauses for more than 4 s
    #[arg(long)]
    allow_pause: bool,
    /// In a cluster of `boot`, only check the cluster and this node, and change nothing
    #[arg(long)]
    check: bool,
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
    #[arg(long, help_heading = "On a node", conflicts_with_all = ["allow_pause", "check", "keep_operator", "retry"])]
    local: bool,
    #[command(flatten)]
    node: LocalArgs,
}

/// Runs `release`.
pub fn main(args: &ReleaseArgs) -> ExitCode {
    super::run("etcd-operator release", KubeadmError::Unfinished, async {
        if args.local { Ok(args.node.release().await?) } else { release(args).await }
    })
}

async fn release(args: &ReleaseArgs) -> Result<(), KubeadmError> {
    let timeout = Duration::from_secs(args.timeout);
    if !args.check {
        pivoted::settle(&args.node, timeout).await?;
    }
    let client = args.connection.connect().await.map_err(InstallError::from)?.client();
    let installed = Installed::read(&client, None).await?;
    let datastore = installed.datastore();
    if let Some(name) = datastore.and_then(|cluster| optional_text(cluster, "/metadata/name"))
        && !args.node.may_mean(&installed.namespace, name)
    {
        return Err(KubeadmError::refused(format!(
            "--cluster and --namespace do not name the datastore's EtcdCluster, which is {}/{name}",
            installed.namespace
        )));
    }
    let adopted =
        installed.own_clusters().find(|cluster| cluster.pointer("/spec/kubeadm").is_some());
    if let Some(pivoted) = datastore.filter(|_| adopted.is_none()) {
        if args.keep_operator {
            return Err(KubeadmError::refused(
                "--keep-operator is only for an adopted etcd; leave it out, and install the \
                 operator again afterwards",
            ));
        }
        let options =
            Options { allows_pause: args.allow_pause, is_check_only: args.check, timeout };
        return pivoted::release(&client, &installed, objects::name(pivoted), &options).await;
    }
    if args.check {
        return Err(KubeadmError::refused("--check is only for a cluster of `boot`; leave it out"));
    }
    if datastore.is_none() && pivoted::finish::is_pending(&client).await? {
        return pivoted::finish::remove_operator(&client, &installed.namespace).await;
    }
    match adopted {
        Some(cluster) => release_cluster(args, &client, &installed.namespace, cluster).await?,
        // An earlier run may have been interrupted after it had deleted the EtcdCluster.
        None if installed.mode() == Mode::ADOPTED || installed.controller.is_none() => {}
        None => return Err(KubeadmError::refused("the operator does not run this cluster's etcd")),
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
    if args.retry && has_failed(text(adopted, "/status/reason")) {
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
