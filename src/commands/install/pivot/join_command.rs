//! The `boot --join` that prepares a further control-plane node of a pivoted cluster.

use std::net::Ipv4Addr;

use etcd_operator_api::cluster::DEFAULT_REPOSITORY;
use etcd_operator_api::{EtcdCluster, EtcdMember};
use etcd_operator_types::url;
use kube::{Api, Client, ResourceExt as _};

use super::cluster::{self, api_error};
use crate::names::{DEFAULT_CLUSTER, DEFAULT_NAMESPACE};
use crate::retry::retried;

const DEFAULT_RELAY_PORT: u16 = 2384;

/// Reads the EtcdCluster and its EtcdMembers, and returns the `boot --join` for a further node.
///
/// # Errors
/// The API's error as a message, or that the cluster has no member yet.
pub async fn read_join_command(
    client: Client,
    namespace: &str,
    name: &str,
) -> Result<String, String> {
    let clusters = Api::<EtcdCluster>::namespaced(client.clone(), namespace);
    let found = retried(|| clusters.get_opt(name)).await;
    let not_pivoted = || {
        format!(
            "there is no pivoted EtcdCluster {namespace}/{name}. A node can join only after \
             `etcd-operator pivot`"
        )
    };
    let found = found.map_err(|error| api_error(error).to_string())?;
    let found = found.filter(crate::boot_stopper::is_boot_removed).ok_or_else(not_pivoted)?;
    let members = cluster::members(&Api::namespaced(client, namespace), name).await;
    let members = members.map_err(|error| error.to_string())?;
    join_command(&found, &members).ok_or_else(|| {
        format!(
            "EtcdCluster {namespace}/{name} names no member or relay; see `kubectl etcd status`"
        )
    })
}

/// It names all members, because the node that is to be replaced may be down.
pub(super) fn join_command(cluster: &EtcdCluster, members: &[EtcdMember]) -> Option<String> {
    let endpoints = cluster.status.iter().flat_map(|status| &status.endpoints);
    let addresses = endpoints.filter_map(|endpoint| Some(url::address(endpoint)?.ip().to_string()));
    let addresses = addresses.reduce(|list, address| format!("{list},{address}"))?;
    let seat = members.iter().find_map(|member| member.spec.seat.as_ref())?;
    let (repository, version) = seat.pod.image.rsplit_once(":v")?;
    let port = url::address(&members.iter().find_map(relay_url)?)?.port();
    let repository = flags_unless_default(&[("--etcd-repository", repository, DEFAULT_REPOSITORY)]);
    // The default version depends on the kubeadm of the node that joins.
    let image = format!("{repository} --etcd-version {version}");
    let names = name_flags(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
    let port = if port == DEFAULT_RELAY_PORT { String::new() } else { format!(" --port {port}") };
    Some(format!("etcd-operator boot --join {addresses}{image}{names}{port}"))
}

/// The flags with which `boot` and `pivot` find this cluster, each after a space.
#[must_use]
pub fn name_flags(namespace: &str, cluster: &str) -> String {
    flags_unless_default(&[
        ("--namespace", namespace, DEFAULT_NAMESPACE),
        ("--cluster", cluster, DEFAULT_CLUSTER),
    ])
}

/// Takes each flag's name, value and default.
fn flags_unless_default(flags: &[(&str, &str, &str)]) -> String {
    let needed = flags.iter().filter(|(_, value, default)| value != default);
    String::from_iter(needed.map(|(flag, value, _)| format!(" {flag} {value}")))
}

/// The URL of a node's relay, if the node has one or is getting one.
pub(super) fn relay_url(member: &EtcdMember) -> Option<String> {
    let installed = member.status.as_ref().and_then(|status| status.relay.as_ref());
    let installed = installed.map(|relay| relay.endpoint.clone()).filter(|url| !url.is_empty());
    installed
        .or_else(|| Some(url::https(Ipv4Addr::LOCALHOST.into(), member.spec.relay.as_ref()?.port)))
}
