//! Observes the machine of a member: its certificates, its disk, its manifests and its database.
//!
//! [`examine`] first describes what the files show. It then looks for faults from the bottom up: in
//! etcd, in the API server, and in the kubelet. The order matters, because a program is not blamed
//! for a failure of one that it depends on. Last, it compares the member with etcd's member list.

use std::collections::BTreeSet;
use std::path::Path;

use etcd_operator_etcd::usage::Usage;
use etcd_operator_etcd::wal;
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::{files, order};
use etcd_operator_pki::validity;
use etcd_operator_plan::diagnosis::{Facts, KubeletFault, Listing, Node, Starter};
use etcd_operator_types::{Timestamp, url};

use crate::access::Access;
use crate::addresses::{actual_peer_url, client_url_error, missing_address, moved_to};
use crate::cluster::Cluster;
use crate::kubelet::Kubelet;
use crate::local::{File, Local, Machine, Runner, children};
use crate::{api_server, certificates, copies, disks, faults, logs};

/// etcd's default for `--initial-advertise-peer-urls`.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// Adds what this machine shows to the facts.
pub(crate) async fn examine(
    machine: &Machine,
    cluster: &Cluster,
    snapshots: &Path,
    facts: &mut Facts,
) {
    let local = machine.etcd.as_ref();
    let log = local.map(|local| logs::tail(machine, local)).unwrap_or_default();
    facts.is_managed |= local.is_some_and(|local| matches!(local.runner, Runner::Keeper(_)));
    let unread_certificates = certificates::add(machine, facts);
    let mut node = Node {
        has_etcd: local.is_some(),
        nodes_in_containers: machine.nodes_in_containers.clone(),
        unread_certificates,
        // With `--endpoints`, the user has said which etcd is meant.
        stray: machine.stray.clone().filter(|_| cluster.access.is_local),
        has_kubelet: machine.has_kubelet,
        has_log: !log.is_empty(),
        copies: copies::on_machine(machine),
        stopped_pods: machine.stopped_pods(),
        warning: logs::last_warning(&log),
        ..local.map(|local| describe(machine, local, facts)).unwrap_or_default()
    };
    faults::add(machine, facts, &log, &mut node);
    node.api_server_fault = api_server::fault(machine, &cluster.access, facts, &node).await;
    node.kubelet_faults = kubelet_faults(machine, &cluster.access, facts, &node).await;
    if let Some(local) = local {
        facts.is_compacted_regularly |= has_auto_compaction(local);
        check_addresses(machine, cluster, local, facts, &mut node).await;
        if let Some(own) =
            facts.members.iter_mut().find(|member| Some(member.listed.id) == node.member)
        {
            own.elections_per_hour = own.elections_per_hour.max(logs::elections(&log, facts.now));
            node.unloaded_ca = own.started.and_then(|started| unloaded_ca(local, started));
        }
    }
    facts.node = Some(node);
    if has_backup_files(machine, snapshots) {
        facts.has_backup = Some(true);
    }
}

async fn kubelet_faults(
    machine: &Machine,
    access: &Access,
    facts: &Facts,
    node: &Node,
) -> Vec<KubeletFault> {
    let Some(kubelet) = Kubelet::find(machine).filter(|_| access.is_local) else {
        return Vec::new();
    };
    let mut faults = Vec::from_iter(kubelet.other_name());
    // While etcd or the API server is down, a correct address may be silent too.
    if facts.listing == Listing::Linearizable && node.api_server_fault.is_none() {
        faults.extend(kubelet.unreachable_server(access.timeout).await);
    }
    faults
}

fn has_auto_compaction(local: &Local) -> bool {
    local.program.get("auto-compaction-retention").is_some_and(|retention| retention != "0")
}

/// Compares the addresses of this machine's member with its entry in the member list, if it has one.
async fn check_addresses(
    machine: &Machine,
    cluster: &Cluster,
    local: &Local,
    facts: &Facts,
    node: &mut Node,
) {
    let mut listed = facts.members.iter().map(|member| &member.listed);
    let Some(own) = listed.find(|member| Some(member.id) == node.member) else { return };
    node.missing_address = missing_address(machine, &own.peer_urls);
    node.moved_to = moved_to(local, &own.peer_urls);

    // A loopback URL would cut the member off from peers on other machines.
    let mut all_peer_urls = facts.members.iter().flat_map(|member| &member.listed.peer_urls);
    let are_all_on_loopback = all_peer_urls.all(|url| url::is_loopback(url));
    let actual = actual_peer_url(machine, cluster, local, &own.peer_urls).await;
    node.actual_peer_url = actual.filter(|url| are_all_on_loopback || !url::is_loopback(url));

    if cluster.access.is_local && cluster.client_of(own.id).is_some() {
        node.client_url_error = client_url_error(cluster, local).await;
    }
}

/// Whether there is a file in `snapshots`, or in the directory of one of the operator's backups.
fn has_backup_files(machine: &Machine, snapshots: &Path) -> bool {
    let dirs = machine.clusters().into_iter().flat_map(|paths| children(&paths.backups()));
    dirs.chain([snapshots.to_owned()]).any(|dir| !children(&dir).is_empty())
}

/// The facts that follow from etcd's configuration and its data directory.
fn describe(machine: &Machine, local: &Local, facts: &Facts) -> Node {
    let etcd = &local.program;
    let mut peer_urls = etcd.list("initial-advertise-peer-urls");
    if peer_urls.is_empty() {
        peer_urls.push(DEFAULT_PEER_URL.to_owned());
    }
    // A member without data is known by its peer URL.
    let mut listed = facts.members.iter().map(|member| &member.listed);
    let listed = listed.find(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url)));
    Node {
        member: local.owner.map(|owner| owner.member).or(listed.map(|listed| listed.id)),
        member_name: etcd.name(),
        configured_peer_urls: peer_urls,
        origin: etcd.origin.clone(),
        starter: starter(machine, local),
        process: etcd.process,
        data_dir: data_dir_of_pod(machine, local).unwrap_or_else(|| etcd.data_dir().shown),
        wal_dir: etcd.file("wal-dir").map(|dir| dir.shown),
        stored_members: count_stored_members(local, facts),
        disk: disks::of_data(machine, local),
        other_disks: disks::others(machine, local),
        ..Node::default()
    }
}

/// The most members that the database or the WAL knows of.
fn count_stored_members(local: &Local, facts: &Facts) -> usize {
    let in_database = local.stored_members.len();
    // Reading the WAL takes a moment, and a member list from a quorum is more reliable.
    if facts.listing == Listing::Linearizable {
        return in_database;
    }
    let Ok(history) = wal::history(&local.program.wal_dir()) else { return in_database };
    let in_wal = history.voters.iter().map(|voters| voters.len()).max().unwrap_or(0);
    in_database.max(in_wal)
}

/// A static pod's data directory on the machine. Its process knows only the path in the container.
fn data_dir_of_pod(machine: &Machine, local: &Local) -> Option<String> {
    let Runner::Kubelet(manifest) = &local.runner else { return None };
    Some(machine.pod_in(manifest).ok()??.data_dir().shown)
}

fn starter(machine: &Machine, local: &Local) -> Starter {
    match &local.runner {
        Runner::Kubelet(manifest) if machine.is_kubeadms && manifest.ends_with("/etcd.yaml") => {
            Starter::Kubeadm
        }
        Runner::Kubelet(manifest) => Starter::Kubelet(manifest.clone()),
        Runner::Keeper(dir) => {
            Starter::Keeper { recover: recover_command(machine, dir), others: other_members(dir) }
        }
        Runner::Unit(name) => Starter::Unit((*name).into()),
        Runner::Other => Starter::Other,
    }
}

/// `recover` for a cluster, without the flags that have their default. `dir` is the directory of its
/// keeper (the operator's supervisor of etcd), and ends in `NAMESPACE/CLUSTER`. The program is the
/// keeper's own, because a node may have no `etcd-operator` in its `PATH`.
fn recover_command(machine: &Machine, dir: &Path) -> String {
    let name_of = |dir: &Path| Some(dir.file_name()?.to_str()?.to_owned());
    let keeper = Paths::of(dir.into(), dir.into()).keeper();
    let on_machine = Path::new("/").join(keeper.strip_prefix(machine.path("/")).unwrap_or(&keeper));
    let mut command = format!("{} recover", on_machine.display());
    if let Some(cluster) = name_of(dir).filter(|name| name != "kube-etcd") {
        command += &format!(" --cluster {cluster}");
    }
    if let Some(namespace) = dir.parent().and_then(name_of).filter(|name| name != "kube-system") {
        command += &format!(" --namespace {namespace}");
    }
    command
}

/// The addresses of the other members that the keeper in `dir` knows of.
fn other_members(dir: &Path) -> Vec<String> {
    let paths = Paths::of(dir.into(), dir.into());
    let state = files::read::<State>(&paths.state()).ok().flatten().unwrap_or_default();
    let order = order::load(&paths.order(), &state).order;
    let own = order.as_ref().map(|order| order.etcd.client_url.clone());
    let all =
        state.known_endpoints.into_iter().chain(order.into_iter().flat_map(|order| order.peers));
    let others = BTreeSet::from_iter(
        all.filter(|url| Some(url) != own.as_ref()).map(|url| url::authority(&url)),
    );
    others.into_iter().collect()
}

pub(crate) fn usage(local: &Local) -> Option<Usage> {
    Usage::of_file(&local.program.database()).ok()
}

/// A CA file whose certificate was issued after etcd started, and which etcd has therefore not
/// loaded. The operator's members are left out, because their keeper knows which CA is loaded.
fn unloaded_ca(local: &Local, started: Timestamp) -> Option<String> {
    let flags = ["trusted-ca-file", "peer-trusted-ca-file"];
    let mut files = flags.into_iter().filter_map(|flag| local.program.file(flag));
    let is_newer = |file: &File| {
        let validity = std::fs::read_to_string(&file.path).ok().and_then(|pem| validity(&pem));
        // The kernel's start times are exact only to a few seconds.
        validity.is_some_and(|valid| Timestamp::from_seconds(valid.start - 2) > started)
    };
    files
        .find(is_newer)
        .filter(|_| !matches!(local.runner, Runner::Keeper(_)))
        .map(|file| file.shown)
}
