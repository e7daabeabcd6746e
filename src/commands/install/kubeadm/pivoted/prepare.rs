//! Checks a node, and has kubeadm write its certificates and its manifest into a work directory.
//! Nothing else changes, so every failure here is a refusal.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use etcd_operator_client::clock;
use etcd_operator_etcd::yaml;
use etcd_operator_node::ca_keys::CaKeys;
use etcd_operator_node::contract::{Order, StaticPod};
use etcd_operator_node::control_plane::{children, find_file, manifests};
use etcd_operator_node::kubeadm::documents::INIT;
use etcd_operator_node::kubeadm::{MANIFEST, Manifest};
use etcd_operator_node::{boot, files};
use etcd_operator_pki::Parsed;
use etcd_operator_types::json::{set, text};
use etcd_operator_types::{EtcdVersion, MinorVersion};
use serde_json::{Value, json};
use tokio::process::Command;

use super::api_server::{self, CLIENT_PAIR};
use super::change::Change;
use super::config::{self, Running};
use super::node::{Node, RELEASED_AT, read_manifest, released_at};
use super::steps::Prepared;
use crate::paths::NodePath;

type Result<T = ()> = std::result::Result<T, String>;

/// The phases of `kubeadm init phase certs`, and the files that they write without the extension.
const PAIRS: [(&str, &str); 4] = [
    ("etcd-server", "etcd/server"),
    ("etcd-peer", "etcd/peer"),
    ("etcd-healthcheck-client", "etcd/healthcheck-client"),
    (CLIENT_PAIR, CLIENT_PAIR),
];

/// The ClusterConfiguration with a local etcd like the node's member. The relay's image may be older.
pub(super) fn local_config(node: &Node, config: &Value) -> Result<Value> {
    let order = node.order().map_err(describe)?;
    let pod = read_manifest(&node.manifest_of(StaticPod::Member));
    let pod = pod.or_else(|_| read_manifest(&node.etcd_manifest())).map_err(describe)?;
    let running = Running { image: pod.image(), settings: &order.etcd, data_dir: node.data_root() };
    config::with_local_etcd(config, &running, &node.own_dirs())
}

pub(super) async fn prepare(node: &Node, name: &str, config: &Value) -> Result<Prepared> {
    let order = node.order().map_err(describe)?;
    check_data(node, &order)?;
    let config = local_config(node, config)?;
    // The work directory has the CA's key, so it is where `kubeadm reset` erases it.
    let work = node.keys.join("release");
    Change::RemoveAll(work.clone()).apply().map_err(describe)?;
    let prepared = run_phases(node, &init_config(name, &order, &config), &config, &work).await;
    Change::RemoveAll(work).apply().map_err(describe)?;
    let prepared = prepared?;
    check_manifest(node, &order, &prepared.manifest)?;
    Ok(prepared)
}

fn describe(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Checks that the member's data can become `member` in the data root by one atomic exchange.
fn check_data(node: &Node, order: &Order) -> Result {
    let (root, data) = (node.data_root(), node.paths.member(&order.member_name).join("member"));
    let link = root.join("member");
    let manifest = node.etcd_manifest();
    let is_own = read_manifest(&manifest).is_ok_and(|found| released_at(&found).is_some());
    let other =
        [(manifest.exists() && !is_own, &manifest), (link.exists() && !link.is_symlink(), &link)];
    if let Some((_, path)) = other.into_iter().find(|(is_other, _)| *is_other) {
        return Err(format!("{} belongs to another etcd; move it away", path.display()));
    }
    if !data.join("wal").is_dir() {
        return Err(format!("{} has no data; see `kubectl etcd status`", data.display()));
    }
    let is_expected = |entry: &PathBuf| {
        node.paths.data.starts_with(entry) || *entry == link || entry.ends_with("lost+found")
    };
    if root != Path::new(NodePath::DataRoot.default_path())
        && let Some(entry) = children(root).into_iter().find(|entry| !is_expected(entry))
    {
        return Err(format!(
            "{} becomes kubeadm's data directory, which `kubeadm reset` empties; move {} away",
            root.display(),
            entry.display()
        ));
    }
    let device = |dir: &Path| fs::metadata(dir).map(|found| found.dev()).ok();
    if device(root) != device(&data) || !can_exchange(root, &node.paths.data) {
        return Err(format!(
            "{} cannot be renamed to {}; both must be on one mount of a local file system, so \
             mount the data's disk at {}",
            data.display(),
            link.display(),
            root.display()
        ));
    }
    Ok(())
}

/// A bind mount has the device of its source, and some file systems have no exchange.
fn can_exchange(one: &Path, other: &Path) -> bool {
    let [one, other] = [one, other].map(|dir| files::temporary(&dir.join("release")));
    let changes = [
        Change::Write(one.clone(), Vec::new()),
        Change::Write(other.clone(), Vec::new()),
        Change::Exchange(one.clone(), other.clone()),
    ];
    let is_possible = changes.iter().all(|change| change.apply().is_ok());
    let removed = [one, other].map(|file| Change::Remove(file).apply());
    is_possible && removed.iter().all(std::result::Result::is_ok)
}

fn init_config(name: &str, order: &Order, config: &Value) -> Value {
    json!({
        "apiVersion": text(config, "/apiVersion"),
        "kind": INIT,
        "localAPIEndpoint": {"advertiseAddress": order.etcd.ip()},
        // These phases use no container runtime, but kubeadm fails if it finds several.
        "nodeRegistration": {"name": name, "criSocket": "unix:///run/containerd/containerd.sock"},
    })
}

/// The bundle with the signer first, as kubeadm needs it, and the signer's key.
fn find_ca(node: &Node, pki_dir: &Path) -> Result<Parsed> {
    let bundle = node.paths.pki().join("ca.crt");
    let bundle = fs::read(&bundle).map_err(files::at(&bundle)).map_err(describe)?;
    let stored = CaKeys::new(node.keys.join("ca")).all().map_err(describe)?;
    let mut keys = stored.into_values().chain(fs::read(pki_dir.join("ca.key")).ok());
    keys.find_map(|key| Parsed::new(&bundle, &key).ok()).ok_or_else(|| {
        format!(
            "this node does not have the key of etcd's CA; check its agent with `kubectl etcd \
             status`, or copy {} from another control-plane node",
            pki_dir.join("ca.key").display()
        )
    })
}

async fn run_phases(node: &Node, init: &Value, config: &Value, work: &Path) -> Result<Prepared> {
    let pki_dir = boot::pki_dir(text(config, "/certificatesDir"));
    let ca = find_ca(node, &pki_dir)?;
    let mut names = vec!["etcd/ca.crt".to_owned(), "etcd/ca.key".to_owned()];
    for (name, content) in names.iter().zip([ca.bundle.clone(), ca.key_pem()]) {
        Change::Write(work.join(name), content.into_bytes()).apply().map_err(describe)?;
    }
    let mut in_work = config.clone();
    set(&mut in_work, "/certificatesDir", json!(work));
    for (phase, pair) in PAIRS {
        run_phase(&["certs", phase], init, &in_work, work).await?;
        names.extend(["key", "crt"].map(|extension| format!("{pair}.{extension}")));
    }
    run_phase(&["etcd", "local", "--dry-run"], init, config, work).await?;

    let read = |file: PathBuf| fs::read(&file).map_err(files::at(&file)).map_err(describe);
    let written = find_file(work, MANIFEST).ok_or("kubeadm's dry run has written no etcd.yaml")?;
    let mut pod = yaml::decode(&read(written)?).map_err(describe)?;
    if let Some(Value::Object(annotations)) = pod.pointer_mut("/metadata/annotations") {
        annotations.insert(RELEASED_AT.into(), json!(clock::now().to_string()));
    }
    let certificates =
        names.iter().map(|name| Ok((pki_dir.with_file_name(name), read(work.join(name))?)));
    Ok(Prepared {
        certificates: certificates.collect::<Result<_>>()?,
        manifest: yaml::encode(&pod).map_err(describe)?.into_bytes(),
    })
}

async fn run_phase(phase: &[&str], init: &Value, config: &Value, work: &Path) -> Result {
    let file = work.join("kubeadm.yaml");
    let content = format!("{init:#}\n---\n{config:#}\n").into_bytes();
    Change::Write(file.clone(), content).apply().map_err(describe)?;
    let mut command = Command::new("kubeadm");
    command.args(["init", "phase"]).args(phase).arg("--config").arg(file);
    let output = command.env("KUBEADM_INIT_DRYRUN_DIR", work).kill_on_drop(true).output().await;
    let output = output.map_err(|error| {
        format!("cannot run kubeadm: {error}; install that of the cluster's version")
    })?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    let lines = printed.lines().filter(|line| !line.starts_with("To see the stack trace"));
    Err(format!(
        "`kubeadm init phase {}` fails with the ConfigMap kubeadm-config: {}",
        phase.join(" "),
        Vec::from_iter(lines).join(" ")
    ))
}

/// Checks that kubeadm's pod is the same member, and that the API server can be pointed at it. The
/// administrator may have edited `etcd.local` since the first node's release.
fn check_manifest(node: &Node, order: &Order, content: &[u8]) -> Result {
    let manifest = Manifest::parse(String::from_utf8_lossy(content).into()).map_err(describe)?;
    let member = manifest.member().map_err(|why| format!("kubeadm's {MANIFEST} {why}"))?;
    let running = read_manifest(&node.manifest_of(StaticPod::Member)).map_err(describe)?;
    if manifest.image() != running.image()
        || member.data_dir != node.data_root()
        || Some(member.peer.ip()) != order.etcd.ip()
    {
        return Err(format!(
            "kubeadm would run {} on {} at {}, and the member runs {} below {} at {}; correct \
             etcd.local in the ConfigMap kubeadm-config",
            manifest.image(),
            member.data_dir.display(),
            member.peer,
            running.image(),
            node.data_root().display(),
            order.etcd.peer_url
        ));
    }
    check_flags(&manifest)?;
    let file = node.api_server_manifest();
    let copies =
        manifests::copies(&file, "kube-apiserver", |_, text| text.contains("--etcd-servers"));
    if let Some(copy) = copies.map_err(describe)?.first() {
        return Err(format!(
            "{} is a second manifest of the API server; the kubelet may run that one, which needs \
             the relay; move it out of that directory",
            copy.display()
        ));
    }
    let current = fs::read(&file).map_err(files::at(&file)).map_err(describe)?;
    let edited = api_server::without_relay(&current, &member, &node.own_dirs());
    edited.map(drop).map_err(|why| format!("{}: {why}", file.display()))
}

/// Each kubeadm writes the flags of the versions of etcd that it knows.
fn check_flags(manifest: &Manifest) -> Result {
    let Some(minor) = EtcdVersion::of_image(manifest.image()).map(|version| version.minor()) else {
        return Ok(());
    };
    let (unknown, upgrade) = if minor < MinorVersion(3, 6) {
        ("--feature-gates", "etcd with spec.version")
    } else if minor > MinorVersion(3, 6) {
        ("--experimental-", "Kubernetes and kubeadm")
    } else {
        return Ok(());
    };
    let words = manifest.arguments().into_words();
    words.iter().find(|word| word.starts_with(unknown)).map_or(Ok(()), |flag| {
        Err(format!(
            "this kubeadm writes {flag}, which {} does not know; first upgrade {upgrade}",
            manifest.image()
        ))
    })
}

#[cfg(test)]
mod tests;
