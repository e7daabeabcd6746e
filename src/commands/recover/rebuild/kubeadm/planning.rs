//! The checks and the plan for a kubeadm cluster. Apart from the images that kubeadm's preflight
//! pulls, nothing is changed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use etcd_operator_backup::keys::Bundle;
use etcd_operator_client::clock;
use etcd_operator_etcd::db::Db;
use etcd_operator_etcd::lineage::{self, Record};
use etcd_operator_types::json::{set, text};
use etcd_operator_types::{EtcdVersion, url};
use serde_json::{Value, json};
use tokio::process::Command;

use super::config::{CERTIFICATE_KEY, CRI_SOCKET, Config, NODE_NAME};
use super::lost::Lost;
use super::node::{ADMIN_CONF, Cluster, Endpoint, NewNode};
use super::operator::CONTROLLER;
use super::program::Kubeadm;
use super::{addresses, certificates, edits, scheduling};
use crate::rebuild::args::RebuildArgs;
use crate::rebuild::buckets::Buckets;
use crate::rebuild::error::{RebuildError, Result, failed, refuse};
use crate::rebuild::etcd_data::NewMember;
use crate::rebuild::machine::{MANIFESTS_DIR, Machine, list};
use crate::rebuild::objects::{Datastore, Objects};
use crate::rebuild::old_machines::OldApi;
use crate::rebuild::plan::{Outcome, Plan, Report};
use crate::rebuild::source::Unpacked;
use crate::rebuild::stored;

const DEFAULT_API_PORT: u16 = 6443;
const PEER_PORT: u16 = 2380;

pub(in crate::rebuild) async fn plan(
    args: &RebuildArgs,
    machine: &Machine,
    data: &Unpacked,
    keys: &mut Bundle,
    datastore: Option<&Datastore>,
    buckets: &Buckets,
) -> Result<(Plan, NewNode)> {
    if args.boot_peer_url.is_some() {
        let why = "the backup is not of a pivoted cluster; leave out --boot-peer-url";
        return Err(RebuildError::Usage(why.into()));
    }
    let kubeadm = Kubeadm { machine };
    let objects = Objects::new(&data.snapshot, keys);
    let lost = Lost::find(data, &objects, datastore)?;
    let image = datastore.map(|datastore| operator_image(args, &objects, datastore)).transpose()?;
    let mut config = Config::read(args, &objects)?;
    check_kubeadm_version(kubeadm, &config).await?;
    let named_address = addresses::named(&config);
    // The taint keeps the copy of a rehearsal from running the cluster's workloads.
    let old_nodes = if args.rehearse { &[][..] } else { &lost.node_objects };
    let untainted = scheduling::keep_untainted(&mut config, old_nodes);
    config.complete(kubeadm, old_api_port(keys)).await?;
    let name = node_name(&config, &lost)?;
    let api_server = config.api_server()?;
    let endpoint = choose_endpoint(args, &mut config, keys, api_server)?;
    let endpoint_users = addresses::former_endpoint_users(&objects, &endpoint);
    let carried = edits::carry_over(kubeadm, &mut config, keys, &lost.mirror_pods).await?;
    if !args.accept_lost_restrictions {
        carried.check_restrictions()?;
    }
    config.move_listeners(&lost.addresses, api_server.ip());
    check_etcd_version(&data.snapshot, &carried.etcd_image)?;
    let issued = certificates::plan(machine, keys, &config.pki_dir())?;
    let preflight_warnings = preflight(args, kubeadm, &config).await?;

    let cluster = datastore.map(|datastore| describe_cluster(data, datastore));
    let peer_url = url::https(api_server.ip(), PEER_PORT);
    let mut member = NewMember::new(data, &name, peer_url, config.data_dir());
    member.edits.deletions.clone_from(&lost.keys);
    let record =
        lineage_record(data, &member, cluster.as_ref().map_or(1, |cluster| cluster.lineage))?;
    member.edits.puts.insert(lineage::KEY.to_owned(), record);
    let node = NewNode {
        name,
        api_server,
        cri_socket: text(&config.init, CRI_SOCKET).to_owned(),
        config: config.render(),
        certificate_key: text(&config.init, CERTIFICATE_KEY).to_owned(),
        pki_dir: config.pki_dir(),
        issued,
        endpoint,
        lost_addresses: lost.addresses.clone(),
        revision: member.revision,
        cluster,
        needs_tcp_probes: carried.needs_tcp_probes,
        suspended: buckets.suspended.clone(),
    };
    let mut report = Report::new(Outcome::Rebuilt, data);
    report.node = Some(node.name.clone());
    report.removed_nodes.clone_from(&lost.nodes);
    report.warnings.extend(preflight_warnings);
    report.warnings.extend(carried.losses);
    report.warnings.extend(operator_warnings(machine, &node, image.as_deref()).await);
    report.warnings.extend(match named_address {
        Some(own) => addresses::missing_node_ip(&config, own),
        None => {
            old_api_address(keys).and_then(|old| addresses::other_interface(api_server.ip(), old))
        }
    });
    report.warnings.extend(endpoint_users.clone());
    if args.rehearse {
        report
            .next_steps
            .push(format!("Look at the copy: kubectl --kubeconfig {ADMIN_CONF} get all -A"));
    } else {
        report.warnings.extend(edit_workers(&node.endpoint));
        report.warnings.extend(missing_static_pods(machine, &lost));
        report.next_steps = next_steps(&node, keys, &carried.edits);
        report.next_steps.extend(endpoint_users);
        report.next_steps.extend(scheduling::label_step(&node.name, old_nodes));
    }
    let mut actions = actions(&node, &lost, &carried.edits, image.as_deref());
    actions.extend(untainted);
    Ok((Plan { member, old_api: old_api(&node, keys), actions, report }, node))
}

fn operator_image(
    args: &RebuildArgs,
    objects: &Objects<'_>,
    datastore: &Datastore,
) -> Result<String> {
    let deployment = objects.get(&format!("deployments/{}/{CONTROLLER}", datastore.namespace()))?;
    let Some(deployment) = deployment else {
        return refuse("the operator was not installed at this moment; choose another with --to");
    };
    Ok(args.image.clone().unwrap_or_else(|| deployment.text(stored::DEPLOYMENT_IMAGE)))
}

/// Another kubeadm would bring another etcd and other flags. Its preflight checks the kubelet.
async fn check_kubeadm_version(kubeadm: Kubeadm<'_>, config: &Config) -> Result<()> {
    let installed = kubeadm.ask(&["version", "--output=short"]).await?;
    let wanted = text(&config.cluster, "/kubernetesVersion");
    let minor = |version: &str| {
        Vec::from_iter(version.trim_start_matches('v').split('.').take(2)).join(".")
    };
    if minor(&installed) == minor(wanted) {
        return Ok(());
    }
    refuse(format!(
        "the cluster ran Kubernetes {wanted}, but this machine has kubeadm {installed}; install \
         kubeadm and the kubelet of {}, and upgrade after the rebuild",
        minor(wanted)
    ))
}

fn check_etcd_version(snapshot: &Path, image: &str) -> Result<()> {
    let of_image = EtcdVersion::of_image(image).map(|version| version.minor());
    match Db::open(snapshot)?.version()?.zip(of_image) {
        Some((stored, of_image)) if stored > of_image => refuse(format!(
            "the backup is from etcd {stored}, on which kubeadm's {image} cannot start; name \
             another image in a patch for etcd, with patches.directory in --config"
        )),
        _ => Ok(()),
    }
}

/// The name of a lost node may be used again, because its objects are deleted.
fn node_name(config: &Config, lost: &Lost) -> Result<String> {
    let name = text(&config.init, NODE_NAME).to_owned();
    if lost.workers.contains(&name) {
        return refuse(format!("{name} is the name of a worker; choose another with --node-name"));
    }
    Ok(name)
}

fn old_api_address(keys: &Bundle) -> Option<IpAddr> {
    keys.api_server.flag("advertise-address")?.parse().ok()
}

fn old_api_port(keys: &Bundle) -> u16 {
    let port = keys.api_server.flag("secure-port").and_then(|port| port.parse().ok());
    port.unwrap_or(DEFAULT_API_PORT)
}

fn choose_endpoint(
    args: &RebuildArgs,
    config: &mut Config,
    keys: &Bundle,
    api_server: SocketAddr,
) -> Result<Endpoint> {
    let shared = text(&config.cluster, "/controlPlaneEndpoint").to_owned();
    let is_shared = !shared.is_empty();
    let old_address = keys.api_server.flag("advertise-address").unwrap_or_default();
    let former_url = api_url(if is_shared { &shared } else { old_address }, old_api_port(keys));
    let own_address = args.rehearse.then(|| api_server.to_string());
    if let Some(endpoint) = own_address.as_ref().or(args.control_plane_endpoint.as_ref()) {
        set(&mut config.cluster, "/controlPlaneEndpoint", json!(endpoint));
        return Ok(Endpoint { url: format!("https://{endpoint}"), former_url, is_shared: true });
    }
    if !is_shared && url::address(&former_url) != Some(api_server) {
        return refuse(format!(
            "the cluster has no controlPlaneEndpoint, so its workers and kubeconfigs know the API \
             only as {former_url}. Give this machine that address, and add \
             --apiserver-advertise-address {old_address}. If you cannot, add \
             --control-plane-endpoint {api_server}, and edit each worker as the plan then says"
        ));
    }
    Ok(Endpoint { url: former_url.clone(), former_url, is_shared })
}

/// The URL of a host that may lack its port.
fn api_url(host: &str, default_port: u16) -> String {
    match host.parse() {
        Ok(ip) => url::https(ip, default_port),
        Err(_) if host.contains(':') => format!("https://{host}"),
        Err(_) => format!("https://{host}:{default_port}"),
    }
}

/// Checks the runtime, the kubelet and the ports. Unless this is a dry run, it pulls the images.
/// Returns kubeadm's warnings, such as that the kubelet would not start after a reboot.
async fn preflight(
    args: &RebuildArgs,
    kubeadm: Kubeadm<'_>,
    config: &Config,
) -> Result<Vec<String>> {
    if config.lists("/skipPhases", "preflight") {
        return Ok(Vec::new());
    }
    args.console().say("Running kubeadm's preflight checks");
    // The data directory has a check of its own, which allows for `lost+found`.
    let data_dir = config.data_dir().to_string_lossy().replace('/', "-");
    let ignore = format!("--ignore-preflight-errors=DirAvailable-{data_dir}");
    let mut phase = vec!["preflight"];
    if !config.lists("/nodeRegistration/ignorePreflightErrors", "all") {
        phase.push(&ignore);
    }
    let result = if args.dry_run {
        kubeadm.rehearse(&phase, &config.render()).await
    } else {
        kubeadm.phase(&phase, &config.render()).await
    };
    match result {
        Err(RebuildError::Failed(why)) => refuse(format!(
            "{why}\nTo ignore a check here, list it in nodeRegistration.ignorePreflightErrors of \
             --config"
        )),
        other => Ok(other?.warnings().map(|warning| format!("kubeadm: {warning}")).collect()),
    }
}

fn describe_cluster(data: &Unpacked, datastore: &Datastore) -> Cluster {
    let is_set = |pointer: &str| datastore.object.pointer(pointer) == Some(&Value::Bool(true));
    let obstacles = ["/spec/paused", "/spec/kubeadm/release", "/spec/kubeadm/checkOnly"];
    Cluster {
        namespace: datastore.namespace().to_owned(),
        name: datastore.name().to_owned(),
        // A store orders the histories of a cluster by their lineages.
        lineage: datastore.lineage().max(data.last_lineage()).saturating_add(1),
        wants_adoption: !obstacles.into_iter().any(is_set),
        allows_pause: is_set("/spec/kubeadm/allowPause"),
    }
}

/// As after a recovery, an old member that finds this record at a peer's address does not start, and
/// the next backup replaces the lost cluster's history.
fn lineage_record(data: &Unpacked, member: &NewMember, lineage: i64) -> Result<Vec<u8>> {
    let earlier = Db::open(&data.snapshot)?.newest(|key| key == lineage::KEY.as_bytes())?;
    let record = Record {
        lineage: lineage.unsigned_abs(),
        ordered_ms: clock::now().as_millis(),
        cluster_id: member.owner.cluster.to_string(),
        supersedes: data.replaced_cluster_ids(),
        revision: member.revision,
        restored: Vec::new(),
        rebuilt_on: member.name.clone(),
        replaced: None,
    };
    let earlier = earlier.and_then(|value| serde_json::from_slice(&value).ok());
    serde_json::to_vec(&record.merged_with(earlier)).map_err(failed)
}

fn old_api(node: &NewNode, keys: &Bundle) -> OldApi {
    let of_nodes = node.lost_addresses.iter().map(|ip| url::https(*ip, old_api_port(keys)));
    let urls = BTreeSet::from_iter(of_nodes.chain([node.endpoint.former_url.clone()]));
    let ca = keys.file(&node.pki_dir.join("ca.crt")).map(|file| file.content().to_vec());
    OldApi { urls: Vec::from_iter(urls), ca: ca.unwrap_or_default() }
}

fn actions(node: &NewNode, lost: &Lost, edits: &[String], image: Option<&str>) -> Vec<String> {
    let mut actions = vec![
        format!("Remove the old control plane's Nodes ({}) and their pods", lost.nodes.join(", ")),
        format!(
            "Start the control plane as Node {} at {}, to which {} must lead",
            node.name, node.api_server, node.endpoint.url
        ),
    ];
    if node.needs_tcp_probes {
        actions.push("Give the API server TCP probes, which need no anonymous requests".into());
    }
    if !edits.is_empty() {
        actions.push(format!("Keep the edits of the old manifests: {}", edits.join("; ")));
    }
    actions
        .extend(image.map(|image| {
            format!("Start the operator from {image}, with its settings and backups")
        }));
    actions
}

fn missing_static_pods(machine: &Machine, lost: &Lost) -> Vec<String> {
    let mut warnings = Vec::new();
    for pod in &lost.static_pods {
        if !machine.path(MANIFESTS_DIR).join(format!("{pod}.yaml")).exists() {
            warnings.push(format!(
                "the old nodes ran the static pod {pod}, whose manifest is in no backup. If the API \
                 or its endpoint needs it, put it into {MANIFESTS_DIR} now"
            ));
        }
    }
    warnings
}

async fn operator_warnings(machine: &Machine, node: &NewNode, image: Option<&str>) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some((cluster, image)) = node.cluster.as_ref().zip(image) else { return warnings };
    // The API does not need the operator, so a missing image must not delay its return.
    if machine.foreign_root().is_none() && !has_image(&node.cri_socket, image).await {
        warnings.push(format!(
            "the image {image} was not found on this machine. If the kubelet cannot \
             pull it, import it, or name a copy with --image"
        ));
    }
    if !cluster.wants_adoption {
        warnings.push(format!(
            "EtcdCluster {} was paused, only checked or being released, so etcd stays in kubeadm's \
             pod and may not be backed up. To change that, unset spec.paused and run \
             `etcd-operator adopt`",
            cluster.name
        ));
    }
    warnings
}

async fn has_image(socket: &str, image: &str) -> bool {
    let output = async |program: &str, words: &[&str]| {
        let output = Command::new(program).args(words).kill_on_drop(true).output().await.ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    if output("crictl", &["--runtime-endpoint", socket, "inspecti", image]).await.is_some() {
        return true;
    }
    let address = socket.trim_start_matches("unix://");
    let listed = output("ctr", &["-a", address, "-n", "k8s.io", "images", "list", "-q"]).await;
    listed.is_some_and(|names| names.lines().any(|name| name.ends_with(image)))
}

fn edit_workers(Endpoint { url, former_url, .. }: &Endpoint) -> Option<String> {
    (url != former_url).then(|| {
        format!(
            "Replace {former_url} with {url} in your kubeconfigs, and in \
             /etc/kubernetes/kubelet.conf on each worker. Restart its kubelet and its kube-proxy. A \
             worker that has not reported 5 minutes after the rebuild loses its pods"
        )
    })
}

fn next_steps(node: &NewNode, keys: &Bundle, edits: &[String]) -> Vec<String> {
    let mut steps = Vec::from_iter(edit_workers(&node.endpoint));
    let shared = certificates::shared_files(&node.pki_dir);
    let mut others = Vec::from_iter(keys.files.iter().map(|file| file.path.clone()));
    others.retain(|path| !shared.contains(path));
    if node.endpoint.is_shared && !others.is_empty() {
        steps.push(format!(
            "Copy these files to each further control-plane node before it joins: {}",
            list(&others)
        ));
    }
    if !edits.is_empty() {
        steps.push(format!(
            "Add the manifests' edits to ConfigMap kube-system/kubeadm-config, or kubeadm leaves \
             them out on the next nodes and in an upgrade: {}",
            edits.join("; ")
        ));
    }
    if node.needs_tcp_probes {
        steps.push(
            "Give the API server TCP probes on the next nodes and in each upgrade too, with a patch \
             of kubeadm. kubeadm's HTTP probes fail without anonymous requests"
                .to_owned(),
        );
    }
    steps
}
