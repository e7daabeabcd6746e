//! Finds another etcd on the node, and the files that an earlier cluster has left there.
//!
//! `kubeadm reset` removes the manifests, the keys and `/var/lib/etcd`. Boot etcd's data and the
//! operator's directory stay, with links that lead nowhere in place of its keys.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use etcd_operator_command::links::KUBEADM_PIVOT;
use etcd_operator_node::boot;
use etcd_operator_node::contract::StaticPod;
use etcd_operator_node::control_plane::{children, manifests};
use etcd_operator_node::kubeadm::Manifest;
use etcd_operator_recover::rebuild::PreparedBoot;
use etcd_operator_types::Ports;

use super::args::BootArgs;
use super::error::{BootError, Result};
use crate::node_relay::NodeRelay;

pub(super) fn check_no_other_etcd(args: &BootArgs, relay: &NodeRelay<'_>) -> Result<()> {
    let own = [boot::MANIFEST.to_owned(), StaticPod::Member.file_name(&args.node.cluster)];
    let runs_etcd = |file: &PathBuf| {
        let manifest = Manifest::read(file).ok().flatten();
        manifest.is_some_and(|manifest| manifest.value("listen-client-urls").is_some())
            && !own.iter().any(|name| file.ends_with(name))
    };
    let manifests = manifests::files_of_any_size(&relay.args.static_pods());
    let is_other_relay = |file: &&PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(&StaticPod::Relay.name("")) && **file != relay.manifest()
    };
    if let Some(other) = manifests.iter().find(is_other_relay) {
        return Err(BootError::Refused(format!(
            "this node has the relay of another cluster: {}; name that cluster with --cluster",
            other.display()
        )));
    }
    let manifest = manifests.into_iter().find(runs_etcd);
    let data = relay.args.local_path(&relay.args.data_root).join("member");
    let Some(found) = manifest.or(data.exists().then_some(data)) else { return Ok(()) };
    Err(BootError::Refused(format!(
        "this node has another etcd: {}. For a cluster that runs, use `etcd-operator adopt`. To give \
         it up with its data, run `kubeadm reset`",
        found.display()
    )))
}

/// An API server that is there before boot etcd has another cluster's keys, and would serve it from
/// an empty store.
pub(super) fn check_no_other_api_server(relay: &NodeRelay<'_>) -> Result<()> {
    let static_pods = relay.args.static_pods();
    let api_server = static_pods.join("kube-apiserver.yaml");
    if !api_server.exists() || static_pods.join(boot::MANIFEST).exists() {
        return Ok(());
    }
    Err(BootError::Refused(format!(
        "this node already has an API server, {}. If it is joining a cluster, use `etcd-operator boot \
         --join`. To create a new one, run `kubeadm reset` first",
        api_server.display()
    )))
}

pub(super) fn check_ports_are_free(ip: IpAddr) -> Result<()> {
    let taken = taken_port(ip, &[boot::CLIENT_PORT, boot::PEER_PORT]);
    taken.map_or(Ok(()), |why| Err(BootError::Refused(why)))
}

/// Describes the first port that is in use, among a member's and `further_ports`. An etcd that is no
/// static pod, such as that of a distribution's package, shows only by its ports.
pub(super) fn taken_port(ip: IpAddr, further_ports: &[u16]) -> Option<String> {
    let members = Ports::SELF_HOSTED;
    let is_taken = |port: &u16| {
        let is_in_use = |ip| {
            TcpListener::bind((ip, *port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        };
        is_in_use(ip) || is_in_use(Ipv4Addr::LOCALHOST.into())
    };
    let port =
        (members.client..=members.probe).chain(further_ports.iter().copied()).find(is_taken)?;
    Some(format!(
        "port {port} is in use, perhaps by another etcd; stop the program that `ss -ltnp` shows there"
    ))
}

/// Whether the node has had a member, or its boot etcd was removed.
pub(super) fn has_pivoted(relay: &NodeRelay<'_>, boot_data: &Path) -> bool {
    let paths = relay.paths();
    let is_fenced = boot_data.is_file() || boot_data.join("member").is_file();
    is_fenced || paths.order().exists() || paths.state().exists() || paths.marker().exists()
}

/// The directories of the operator and of boot etcd that are not empty.
pub(super) fn leftovers(relay: &NodeRelay<'_>, boot_data: &Path) -> Vec<PathBuf> {
    let paths = relay.paths();
    let has_content = |path: &PathBuf| {
        path.is_file() || children(path).iter().any(|entry| !entry.ends_with("lost+found"))
    };
    let of_rebuild = relay.args.local_path(Path::new(PreparedBoot::DIR));
    [paths.dir, paths.data, boot_data.to_owned(), of_rebuild]
        .into_iter()
        .filter(has_content)
        .collect()
}

/// The refusal for a node with these leftovers. `alternative` is a sentence for a user who needs them.
pub(super) fn refuse_leftovers(leftovers: &[PathBuf], alternative: &str) -> BootError {
    let paths = Vec::from_iter(leftovers.iter().map(|path| path.display().to_string()));
    BootError::Refused(format!(
        "an earlier cluster has left files on this node: {}. {alternative} See {KUBEADM_PIVOT}.\n\
         To start afresh, and delete that cluster's data and backups on this node:\n  \
         kubeadm reset --force\n  rm -rf {}",
        paths.join(", "),
        paths.join(" ")
    ))
}
