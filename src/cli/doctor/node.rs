//! Observes the machine of a member: its certificates, its disk, its manifests and its database.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use etcd_operator_agent::host::{clients_of_port, copies};
use etcd_operator_etcd::usage::{Share, Usage};
use etcd_operator_node::host::has_address;
use etcd_operator_pki::validity;
use etcd_operator_plan::diagnosis::{Certificate, Disk, Facts, Node, Problem, Signer, diagnose};
use etcd_operator_tls::expiries;
use etcd_operator_types::{Timestamp, url};

use super::access::as_peer;
use super::cluster::Cluster;
use super::local::{File, Local, Machine, Runner, STATIC_PODS, children};
use super::{faults, logs};

/// The flags that name certificates, each with the name under which kubeadm renews it. A CA has none.
const OF_ETCD: [(&str, Option<&str>); 4] = [
    ("cert-file", Some("etcd-server")),
    ("peer-cert-file", Some("etcd-peer")),
    ("trusted-ca-file", None),
    ("peer-trusted-ca-file", None),
];
const OF_API_SERVER: [(&str, Option<&str>); 3] = [
    ("etcd-certfile", Some("apiserver-etcd-client")),
    ("tls-cert-file", Some("apiserver")),
    ("etcd-cafile", None),
];

/// Adds what this machine shows to the facts.
pub(super) async fn examine(
    machine: &Machine,
    cluster: &Cluster,
    snapshots: &Path,
    facts: &mut Facts,
) {
    let local = machine.etcd.as_ref();
    let log = local.map(|local| logs::tail(machine, local)).unwrap_or_default();
    facts.is_managed |= local.is_some_and(|local| matches!(local.runner, Runner::Keeper(_)));
    add_certificates(machine, facts);
    let mut node = Node {
        member: local.and_then(|local| Some(local.owner?.member)),
        faults: faults::find(machine, facts, &log),
        copies: manifest_copies(machine),
        disk: local.and_then(disk),
        actual_peer_url: None,
        unloaded_ca: None,
    };
    let mut peer_urls = facts.members.iter().flat_map(|it| &it.listed.peer_urls);
    let is_on_loopback = peer_urls.all(|it| url::is_loopback(it));
    let own = facts.members.iter_mut().find(|it| Some(it.listed.id) == node.member);
    if let Some((local, own)) = local.zip(own) {
        own.elections_per_hour = own.elections_per_hour.max(logs::elections(&log, facts.now));
        let actual = actual_peer_url(machine, cluster, local, &own.listed.peer_urls).await;
        node.actual_peer_url = actual.filter(|it| is_on_loopback || !url::is_loopback(it));
        node.unloaded_ca = own.started.and_then(|started| unloaded_ca(local, started));
    }
    facts.node = Some(node);
    let dirs = machine.clusters().into_iter().flat_map(|paths| children(&paths.backups()));
    if dirs.chain([snapshots.to_owned()]).any(|dir| !children(&dir).is_empty()) {
        facts.has_backup = Some(true);
    }
    // The whole file is read, so that is done only when the answer matters.
    let is_full = |problem| matches!(problem, Problem::NoSpace | Problem::NearQuota);
    if diagnose(facts).iter().any(|finding| is_full(finding.problem)) {
        facts.space.top_consumer = local.and_then(|local| top_consumer(local, Share::bytes));
    }
}

pub(super) fn top_consumer(local: &Local, measure: fn(Share) -> u64) -> Option<String> {
    Some(Usage::of_file(&local.program.database()).ok()?.top_consumer(measure)?.to_string())
}

pub(super) fn disk(local: &Local) -> Option<Disk> {
    let dir = local.program.data_dir();
    let found = rustix::fs::statvfs(&dir.path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(Disk { path: dir.shown, free: bytes(found.f_bavail), size: bytes(found.f_blocks) })
}

fn add_certificates(machine: &Machine, facts: &mut Facts) {
    let leaf = |name, is_etcds: bool| match name {
        None => Signer::Itself,
        Some(name) if machine.is_kubeadms => Signer::Kubeadm(name),
        Some(_) if is_etcds && facts.is_managed => Signer::Operator,
        Some(_) => Signer::Other,
    };
    // So far there are those of the other members, which come from the same tool.
    let of_members = leaf(Some("etcd-server"), true);
    facts.certificates.iter_mut().for_each(|certificate| certificate.signer = of_members);
    let programs = [
        (machine.etcd.as_ref().map(|etcd| &etcd.program), &OF_ETCD[..], true),
        (machine.api_server.as_ref(), &OF_API_SERVER[..], false),
    ];
    let mut seen = BTreeSet::new();
    for (program, flags, is_etcds) in programs {
        for (flag, name) in flags {
            let Some(file) = program.and_then(|program| program.file(flag)) else { continue };
            let all = expiries(&std::fs::read(&file.path).unwrap_or_default()).into_iter();
            // A leaf may be followed by its CAs, and a CA by its predecessors.
            let expiry = if name.is_some() { all.min() } else { all.max() };
            if let Some(seconds) = expiry.filter(|_| seen.insert(file.shown.clone())) {
                let (expires, signer) = (Timestamp::from_seconds(seconds), leaf(*name, is_etcds));
                facts.certificates.push(Certificate { name: file.shown, expires, signer });
            }
        }
    }
}

/// The CA file, if its certificate was issued after etcd started. A keeper knows the loaded one.
fn unloaded_ca(local: &Local, started: Timestamp) -> Option<String> {
    let flags = ["trusted-ca-file", "peer-trusted-ca-file"];
    let mut files = flags.into_iter().filter_map(|flag| local.program.file(flag));
    let is_newer = |file: &File| {
        let validity = std::fs::read_to_string(&file.path).ok().and_then(|pem| validity(&pem));
        // The kernel's start times are exact only to a few seconds.
        validity.is_some_and(|it| Timestamp::from_seconds(it.start - 2) > started)
    };
    files.find(is_newer).filter(|_| !matches!(local.runner, Runner::Keeper(_))).map(|it| it.shown)
}

fn manifest_copies(machine: &Machine) -> Vec<(String, String)> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let ours = machine.clusters().into_iter().map(|it| {
        (it.dir.parent().map(name).unwrap_or_default(), format!("etcd-{}", name(&it.dir)))
    });
    let kubeadms = ["etcd", "kube-apiserver"].map(|pod| ("kube-system".to_owned(), pod.to_owned()));
    let mut all = Vec::new();
    for (namespace, pod) in kubeadms.into_iter().chain(ours) {
        let manifest = machine.path(format!("{STATIC_PODS}/{pod}.yaml"));
        let mut found = copies(&manifest, Some(&namespace), &pod).unwrap_or_default();
        // Other installers name the file differently.
        let original =
            if manifest.exists() || found.is_empty() { manifest } else { found.remove(0) };
        all.extend(
            found.iter().map(|copy| (format!("{STATIC_PODS}/{}", name(copy)), name(&original))),
        );
    }
    all
}

/// The advertised peer URL, if the member responds there and not at one that it is listed with.
/// etcd ignores that flag once it has data, so a difference alone is no fault.
async fn actual_peer_url(
    machine: &Machine,
    cluster: &Cluster,
    local: &Local,
    listed: &[String],
) -> Option<String> {
    let advertised = local.program.list("initial-advertise-peer-urls");
    let responds = async |url: &String| {
        let addresses = resolve(url).await;
        addresses.iter().any(|it| has_address(it.ip()))
            && cluster.get(url, as_peer(&local.program), "/version").await.is_ok()
    };
    let first =
        advertised.first().filter(|_| !advertised.iter().any(|url| listed.contains(url)))?;
    for url in listed {
        // Other machines cannot use a loopback address. One that is not this machine's may be
        // translated to it.
        let is_useless = url::is_loopback(url) && !url::is_loopback(first);
        if !is_useless && cluster.get(url, as_peer(&local.program), "/version").await.is_ok() {
            return None;
        }
        // A translated address may work only from outside. The peers' connections show that it does.
        let is_foreign = !resolve(url).await.iter().any(|it| has_address(it.ip()));
        let clients = clients_of_port(&machine.path("/proc"), url::host_and_port(first)?.1?);
        if is_foreign && clients.into_iter().any(|client| !has_address(client)) {
            return None;
        }
    }
    responds(first).await.then(|| first.clone())
}

async fn resolve(url: &str) -> Vec<SocketAddr> {
    tokio::net::lookup_host(url::authority(url)).await.map(Vec::from_iter).unwrap_or_default()
}
