//! `etcd-operator uninstall`.

use std::process::ExitCode;

use clap::Args;
use etcd_operator_api::cluster::DEFAULT_CA_SECRET;
use etcd_operator_command::mode::Mode;
use etcd_operator_command::output::{count, say};
use etcd_operator_command::runtime;
use etcd_operator_types::json::{items, optional_text, strings, text};
use etcd_operator_types::names::LEASE;
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};

use super::args::{self, Connection};
use super::error::InstallError;
use super::installed::{Installed, custom_resources, has_begun_pivot};
use super::manifests;
use super::names::{CONFIG_MAP, CONTROLLER, GROUP};
use super::objects::{self, Id, name};

/// Remove the operator
///
/// Refuses while an EtcdCluster or an etcd member exists. It never deletes data: the CA's Secret,
/// the namespace, all files on the nodes, and the CRDs of remaining EtcdBackups and EtcdRestores
/// stay.
#[derive(Args, Debug)]
#[command(after_long_help = "Exit codes:
  0  Removed, or not installed
  1  An API request failed
  2  Invalid usage
  3  Refused; nothing was changed")]
pub struct UninstallArgs {
    /// Namespace of the operator [default: where it is installed]
    #[arg(short, long, value_parser = args::namespace)]
    namespace: Option<String>,
    /// Only check, and list what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `uninstall`.
pub fn main(args: &UninstallArgs) -> ExitCode {
    runtime::command("etcd-operator uninstall", async { uninstall(args).await.map(|()| 0) })
}

async fn uninstall(args: &UninstallArgs) -> Result<(), InstallError> {
    let client = args.connection.connect().await?.client();
    let installed = Installed::read(&client, args.namespace.as_deref()).await?;
    if args.dry_run {
        let (existing, _) = removable(&client, &installed).await?;
        existing.iter().for_each(|id| say!("Would delete {id}"));
        return Ok(());
    }
    remove(&client, &installed).await
}

/// The objects to delete, and the CRDs that stay.
async fn removable(
    client: &Client,
    installed: &Installed,
) -> Result<(Vec<Id>, Vec<Id>), InstallError> {
    let refusals = refusals(installed);
    if !refusals.is_empty() {
        return Err(InstallError::Checks(refusals));
    }
    let (unused_crds, used_crds) = partition_crds(client).await?;
    let mut existing = Vec::new();
    for id in deletion_order(installed, unused_crds)? {
        if objects::get(client, &id).await?.is_some() {
            existing.push(id);
        }
    }
    if existing.is_empty() {
        say!("The operator is not installed in namespace {}", installed.namespace);
    }
    Ok((existing, used_crds))
}

pub(crate) async fn remove(client: &Client, installed: &Installed) -> Result<(), InstallError> {
    remove_keeping(client, installed, &kept_secret(client, installed).await?).await
}

/// `kept` starts the list of what stays.
pub(crate) async fn remove_keeping(
    client: &Client,
    installed: &Installed,
    kept: &str,
) -> Result<(), InstallError> {
    let namespace = &installed.namespace;
    let (existing, used_crds) = removable(client, installed).await?;
    if existing.is_empty() {
        return Ok(());
    }
    for id in &existing {
        if id.kind == "CustomResourceDefinition" {
            let consent =
                json!({"metadata": {"annotations": {format!("{GROUP}/allow-deletion"): id.name}}});
            objects::patch(client, id, &consent).await?;
        }
        objects::delete(client, id).await?;
    }
    say!(
        "Removed the operator from namespace {namespace}: {} deleted",
        count(existing.len(), "object")
    );
    let crds: String = used_crds.iter().map(|id| format!(", CRD {}", id.name)).collect();
    say!("Kept: {kept}the namespace, all files on the nodes{crds}");
    Ok(())
}

/// Deletes what Helm does not know of.
pub(crate) async fn remove_guards(
    client: &Client,
    installed: &Installed,
) -> Result<(), InstallError> {
    for id in left_by_the_controller(installed) {
        objects::delete(client, &id).await?;
    }
    Ok(())
}

/// The Secret that stays, as the start of a list.
async fn kept_secret(client: &Client, installed: &Installed) -> Result<String, InstallError> {
    if installed.mode().manages_certificates {
        return Ok("the CA's Secret, ".into());
    }
    let id = Id::new("v1", "Secret", Some(&installed.namespace), DEFAULT_CA_SECRET);
    let secret = objects::get(client, &id).await?;
    Ok(secret
        .map(|_| format!("the client certificate in Secret {DEFAULT_CA_SECRET}, "))
        .unwrap_or_default())
}

fn refusals(installed: &Installed) -> Vec<String> {
    if let Some(other) = &installed.other_namespace {
        return vec![format!(
            "the operator is installed in namespace {other}; leave out --namespace"
        )];
    }
    let mut refusals: Vec<String> = installed.clusters.iter().map(cluster_refusal).collect();
    if refusals.is_empty() && installed.has_members() {
        let members = installed.members.iter().map(|member| format!("EtcdMember {}", name(member)));
        let pods = installed.member_pods.iter().map(|pod| format!("pod {}", pod.name_any()));
        let names: Vec<String> = members.chain(pods).collect();
        refusals.push(format!(
            "etcd members exist without an EtcdCluster ({}); if their cluster was just deleted, \
             wait until they are gone; otherwise create it again, see EtcdNotManaged in \
             docs/runbooks/alerts.md",
            names.join(", ")
        ));
    }
    refusals.extend(installed.helm_release().map(|release| {
        format!("Helm release {release} manages this installation; use helm uninstall")
    }));
    refusals
}

fn cluster_refusal(cluster: &Value) -> String {
    let field = |pointer| text(cluster, pointer);
    let namespace = field("/metadata/namespace");
    let name = field("/metadata/name");
    if let Some(refusal) = Mode::of_object(cluster).uninstall_refusal {
        format!("EtcdCluster {namespace}/{name} {refusal}")
    } else if has_begun_pivot(cluster) {
        let can_abort = cluster.pointer("/status/pivot/bootRemoved").is_none();
        format!(
            "EtcdCluster {namespace}/{name} is this cluster's datastore; without the operator, its \
             members are not replaced and their certificates expire{}",
            if can_abort {
                "; to undo the pivot: etcd-operator pivot --abort"
            } else {
                "; to give a cluster of `boot` back to kubeadm: etcd-operator release"
            }
        )
    } else {
        format!(
            "EtcdCluster {namespace}/{name} would be orphaned; if you no longer need its etcd, \
             delete it: kubectl -n {namespace} delete etcd {name}"
        )
    }
}

/// The CRDs that can go, and those that hold objects of the user. EtcdMembers are the controller's
/// own.
async fn partition_crds(client: &Client) -> Result<(Vec<Id>, Vec<Id>), InstallError> {
    let mut unused = Vec::new();
    let mut used = Vec::new();
    for crd in manifests::crds()? {
        let kind = text(&crd, "/spec/names/kind");
        let is_unused = kind == "EtcdMember" || custom_resources(client, kind).await?.is_empty();
        (if is_unused { &mut unused } else { &mut used }).push(Id::of(&crd));
    }
    Ok((unused, used))
}

/// The pods go first. The controller's ClusterRoleBinding goes last, because an interrupted run
/// finds the namespace by it.
fn deletion_order(installed: &Installed, crds: Vec<Id>) -> Result<Vec<Id>, InstallError> {
    let namespace = installed.namespace.as_str();
    let mut ids: Vec<Id> = manifests::workloads(namespace)?.iter().map(Id::of).collect();
    ids.extend(left_by_the_controller(installed));
    ids.push(Id::new("coordination.k8s.io/v1", "Lease", Some(namespace), LEASE));
    ids.push(Id::new("v1", "ConfigMap", Some(namespace), CONFIG_MAP));
    ids.extend(crds);
    ids.extend(
        manifests::standalone_access(namespace)?
            .iter()
            .chain(&manifests::access(namespace)?)
            .map(Id::of),
    );
    ids.sort_by_key(|id| id.kind == "ClusterRoleBinding" && id.name == CONTROLLER);
    Ok(ids)
}

/// The guards and the endpoints of a self-hosted cluster have no owner, so they outlive an aborted
/// pivot. The Role lists them.
fn left_by_the_controller(installed: &Installed) -> Vec<Id> {
    let mut ids = Vec::new();
    for rule in installed.role.iter().flat_map(|role| items(role, "/rules")) {
        let (api_version, kind, is_ours): (_, _, fn(&str) -> bool) =
            match optional_text(rule, "/resources/0") {
                Some("deployments") => ("apps/v1", "Deployment", |name| {
                    name.starts_with("etcd-guard-") || name.starts_with("etcd-late-guard-")
                }),
                Some("poddisruptionbudgets") => {
                    ("policy/v1", "PodDisruptionBudget", |name| name.starts_with("etcd-guard-"))
                }
                Some("configmaps") => ("v1", "ConfigMap", |name| name.ends_with("-endpoints")),
                _ => continue,
            };
        let names = strings(rule, "/resourceNames").filter(|name| is_ours(name));
        ids.extend(names.map(|name| Id::new(api_version, kind, Some(&installed.namespace), name)));
    }
    ids
}
