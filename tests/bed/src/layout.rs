//! Names, addresses and paths of the bed, all in one place.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::{At, Error, Result};
use crate::family::Family;

/// Prefix of bridge, network namespaces and cgroups.
pub const PREFIX: &str = "etcdbed";
/// Prefix of host-side veths (a link's name has at most 15 bytes).
pub const VETH: &str = "eb-";
/// The bridge between the nodes.
pub const BRIDGE: &str = "etcdbed0";
/// The host's IPv4 address on the bridge.
pub const HOST_IP: &str = "10.83.0.1";
/// Port of the API servers after the hand-over.
pub const API_PORT: u16 = 6443;
/// The address of every machine's second interface, with [`Uplink::Nat`].
pub const NAT_ADDRESS: &str = "10.0.2.15";
/// Port of the temporary API server.
pub const BOOT_API_PORT: u16 = 16443;
/// Client port of boot etcd.
pub const BOOT_CLIENT_PORT: u16 = 12379;
/// Peer port of boot etcd.
pub const BOOT_PEER_PORT: u16 = 12380;
/// Namespace of the operator and of the control plane's pods.
pub const NAMESPACE: &str = "kube-system";
/// Name of the EtcdCluster.
pub const CLUSTER: &str = "kube-etcd";
/// Repository of etcd's images, which hold upstream's binaries and nothing else.
pub const ETCD_REPOSITORY: &str = "etcd.test/etcd";
/// Kubernetes' binaries, of the bed's version.
pub const KUBE_IMAGE: &str = "kube.test/kubernetes:bed";
/// The sandbox image.
pub const PAUSE_IMAGE: &str = "kube.test/pause:1";
/// The operator as built from the checkout.
pub const OPERATOR_IMAGE: &str = "etcd-operator.test/etcd-operator:dev";
/// Most learners at once: part of the cluster's membership rules, so equal on all members, boot
/// included.
pub const MAX_LEARNERS: u8 = 9;
/// Holds a running bed's state outside of its directory: the directory's path, a lock and the saved
/// sysctls. `down` or a reboot removes it.
pub const RUN: &str = "/run/etcdbed";
/// The environment variable that tells a process which lane it is in.
pub(crate) const LANE_VARIABLE: &str = "BED_LANE";
/// The worker's number, which is far above those of the control plane and its replacements.
const WORKER_INDEX: u8 = 26;
/// The numbers of the spare machines follow this one.
const BEFORE_SPARES: u8 = 20;

/// One node of the bed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// `cp1` …
    pub name: String,
    /// Its number, from 1.
    pub index: u8,
    /// The number from which its IP address is derived. It changes when the node is readdressed.
    pub address: u8,
    /// The IP families of its addresses.
    pub family: Family,
}

impl Node {
    /// The node with this number.
    #[must_use]
    pub fn new(index: u8) -> Self {
        Self { name: format!("cp{index}"), index, address: index, family: Family::Ipv4 }
    }
    /// The same node after [`crate::Bed::readdress`].
    #[must_use]
    pub fn readdressed(&self) -> Self {
        Self { address: self.address + 100, ..self.clone() }
    }
    /// Its number on the bridge.
    #[must_use]
    pub fn number(&self) -> u8 {
        10 + self.address
    }
    /// Its primary address on the bridge.
    #[must_use]
    pub fn ip(&self) -> String {
        self.family.primary().ip(self.number()).to_string()
    }
    /// Its addresses on the bridge, the primary one first.
    #[must_use]
    pub fn ips(&self) -> Vec<String> {
        self.family.networks().iter().map(|it| it.ip(self.number()).to_string()).collect()
    }
    /// The HTTPS URL of a port at its primary address.
    #[must_use]
    pub fn url(&self, port: u16) -> String {
        format!("https://{}", SocketAddr::new(self.family.primary().ip(self.number()), port))
    }
    /// Its pods' addresses, in the order of [`Self::ips`].
    #[must_use]
    pub fn pod_cidrs(&self) -> Vec<String> {
        self.family.networks().iter().map(|it| it.pods_of(self.index)).collect()
    }
    /// Its zone, `a` …
    #[must_use]
    pub fn zone(&self) -> String {
        char::from(b'a' + self.index.saturating_sub(1)).to_string()
    }
    /// Its network namespace.
    #[must_use]
    pub fn netns(&self) -> String {
        format!("{PREFIX}-{}", self.name)
    }
    /// The host's end of its veth pair.
    #[must_use]
    pub fn veth(&self) -> String {
        format!("{VETH}{}", self.name)
    }
}

/// What an API server lists in `--etcd-servers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApiServerEtcd {
    /// The relay on its node (recommended).
    Relay,
    /// Boot etcd and every seat.
    All,
    /// Only boot etcd, which the operator must then refuse to remove.
    BootOnly,
}

/// What creates the bed's cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Installer {
    /// The bed itself, with a temporary control plane on boot etcd.
    #[default]
    Boot,
    /// `kubeadm init` and `kubeadm join`.
    Kubeadm,
}

/// How the API servers store Secrets in etcd.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Secrets {
    /// Unencrypted, which is kubeadm's default.
    #[default]
    Plain,
    /// Encrypted at rest, as in [`crate::encryption`].
    Encrypted,
}

/// How boot etcd is set up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootEtcd {
    /// At its node's address, as in `docs/installers.md`.
    #[default]
    AtNodeAddress,
    /// Behind a Service, as in [`crate::bootkube`].
    Bootkube,
}

/// Which operator the bed runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operator {
    /// The production binary.
    #[default]
    Shipped,
    /// The same code, but it exits or pauses at calls that a scenario names (tests/crash).
    Crashing,
}

impl Operator {
    /// Its package and program.
    #[must_use]
    pub fn package(self) -> &'static str {
        match self {
            Self::Shipped => "etcd-operator",
            Self::Crashing => "etcd-operator-crash",
        }
    }

    /// The kustomize overlay that deploys it on the bed.
    #[must_use]
    pub fn overlay(self) -> &'static str {
        match self {
            Self::Shipped => "tests/bed/overlay",
            Self::Crashing => "tests/crash/overlay",
        }
    }
}

/// Where the default route of each machine leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Uplink {
    /// To the bridge, which is the machine's only interface.
    #[default]
    Bridge,
    /// To a second interface that has [`NAT_ADDRESS`] on every machine, as under Vagrant.
    Nat,
}

/// The options that a bed is created with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Options {
    /// Number of control-plane nodes, 1–5.
    pub nodes: u8,
    /// How many nodes were lost ([`crate::Bed::replace_control_plane`]). Their numbers are not reused.
    #[serde(default)]
    pub lost_nodes: u8,
    /// How many machines outside of the cluster were added ([`crate::Bed::add_spare`]).
    #[serde(default)]
    pub spares: u8,
    /// Whether kubeadm also joins a worker.
    #[serde(default)]
    pub has_worker: bool,
    /// How kubeadm's API servers store Secrets.
    #[serde(default)]
    pub secrets: Secrets,
    /// What creates the cluster.
    #[serde(default)]
    pub installer: Installer,
    /// Whether the machines only have kubeadm, and a scenario creates the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_blank: bool,
    /// The port of the API servers on blank machines, if it is not [`API_PORT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind_port: Option<u16>,
    /// Where the default route of each machine leads.
    #[serde(default)]
    pub uplink: Uplink,
    /// The IP families of nodes, pods and Services.
    #[serde(default)]
    pub family: Family,
    /// Whether kubeadm makes ECDSA keys, keeps them where kubespray does, and sets a small quota.
    #[serde(default)]
    pub customized: bool,
    /// The node with boot etcd and the temporary control plane.
    pub boot_node: String,
    /// How boot etcd is set up.
    #[serde(default)]
    pub boot_etcd: BootEtcd,
    /// What the temporary API server lists.
    pub api_server_etcd: ApiServerEtcd,
    /// Whether boot etcd has etcd's default of one learner at a time, with which a pivot takes
    /// longer.
    #[serde(default)]
    pub one_learner: bool,
    /// Which operator it runs.
    #[serde(default)]
    pub operator: Operator,
    /// The version of Kubernetes, as `tests/tools.sh kubernetes` takes it; empty for its default.
    #[serde(default)]
    pub kubernetes: String,
    /// The address number of each readdressed node, by index ([`crate::Bed::readdress`]).
    #[serde(default)]
    pub addresses: BTreeMap<u8, u8>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            lost_nodes: 0,
            spares: 0,
            has_worker: false,
            secrets: Secrets::Plain,
            installer: Installer::Boot,
            is_blank: false,
            bind_port: None,
            uplink: Uplink::Bridge,
            family: Family::Ipv4,
            customized: false,
            boot_node: "cp1".into(),
            boot_etcd: BootEtcd::AtNodeAddress,
            api_server_etcd: ApiServerEtcd::All,
            one_learner: false,
            operator: Operator::Shipped,
            kubernetes: std::env::var("KUBERNETES_VERSION").unwrap_or_default(),
            addresses: BTreeMap::new(),
        }
    }
}

impl Options {
    /// The version of etcd that matches the API servers' etcd client.
    #[must_use]
    pub fn etcd_version(&self) -> &'static str {
        if self.has_etcd_3_5() { "3.5.37" } else { "3.6.18" }
    }
    /// Whether the etcd version is 3.5, which Kubernetes 1.33 and older need.
    #[must_use]
    pub fn has_etcd_3_5(&self) -> bool {
        self.is_kubernetes("1.30") || self.is_kubernetes("1.33")
    }
    /// Whether this minor version was asked for.
    pub(crate) fn is_kubernetes(&self, minor: &str) -> bool {
        self.kubernetes.trim_start_matches('v').starts_with(minor)
    }
    /// The image of boot etcd and of the members.
    #[must_use]
    pub fn etcd_image(&self) -> String {
        format!("{ETCD_REPOSITORY}:v{}", self.etcd_version())
    }
    /// The port of the API servers that stay.
    #[must_use]
    pub fn api_port(&self) -> u16 {
        self.bind_port.unwrap_or(API_PORT)
    }
    /// All nodes of the control plane.
    #[must_use]
    pub fn all(&self) -> Vec<Node> {
        let of = |index| Node {
            address: self.addresses.get(&index).copied().unwrap_or(index),
            family: self.family,
            ..Node::new(index)
        };
        (self.lost_nodes + 1..=self.lost_nodes + self.nodes).map(of).collect()
    }
    /// The worker, if there is one.
    #[must_use]
    pub fn worker(&self) -> Option<Node> {
        let worker = Node { name: "worker".into(), family: self.family, ..Node::new(WORKER_INDEX) };
        self.has_worker.then_some(worker)
    }
    /// The spare machine with this number, from 1.
    pub(crate) fn spare(&self, number: u8) -> Node {
        let name = format!("spare{number}");
        Node { name, family: self.family, ..Node::new(BEFORE_SPARES + number) }
    }
    /// The nodes of the control plane, the worker, and the spare machines.
    #[must_use]
    pub fn machines(&self) -> Vec<Node> {
        let spares = (1..=self.spares).map(|number| self.spare(number));
        self.all().into_iter().chain(self.worker()).chain(spares).collect()
    }
    /// The node called `name`.
    ///
    /// # Errors
    /// If there is none.
    pub fn node(&self, name: &str) -> Result<Node> {
        self.machines().into_iter().find(|n| n.name == name).ok_or_else(|| {
            let names: Vec<_> = self.machines().into_iter().map(|n| n.name).collect();
            Error::State(format!("there is no node `{name}`; nodes are {}", names.join(", ")))
        })
    }
    /// The node that boots the cluster.
    ///
    /// # Errors
    /// If `boot_node` is not a node.
    pub fn boot(&self) -> Result<Node> {
        self.node(&self.boot_node)
    }
    /// Rejects options that the bed does not support.
    pub fn validate(&self) -> Result<()> {
        if !(1..=6).contains(&self.nodes) {
            return Err(Error::State(format!("--nodes {}: the bed has 1 to 6 nodes", self.nodes)));
        }
        self.boot().map(|_| ()).map_err(|e| Error::State(format!("--boot-node: {e}")))
    }
}

/// The paths of a bed.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The checkout.
    pub checkout: PathBuf,
    /// The bed's folder, absolute.
    pub dir: PathBuf,
}

impl Layout {
    /// The bed in `dir`, or in `BED_DIR`, or in `target/bed` of the checkout.
    ///
    /// # Errors
    /// If the folder cannot be made.
    pub fn find(dir: Option<&Path>) -> Result<Self> {
        let checkout = checkout();
        let checkout = checkout.canonicalize().at(&checkout)?;
        let dir = match (dir, std::env::var_os("BED_DIR")) {
            (Some(dir), _) => dir.to_owned(),
            (None, Some(dir)) if !dir.is_empty() => PathBuf::from(dir),
            _ => checkout.join("target/bed"),
        };
        std::fs::create_dir_all(&dir).at(&dir)?;
        let dir = dir.canonicalize().at(&dir)?;
        Ok(Self { checkout, dir })
    }
    /// A path in the bed's folder.
    #[must_use]
    pub fn path(&self, relative: &str) -> PathBuf {
        self.dir.join(relative)
    }
    /// A program of the bed.
    #[must_use]
    pub fn bin(&self, program: &str) -> PathBuf {
        self.dir.join("bin").join(program)
    }
    /// A node's disk, or a path on it (`var/lib/…`, `var/log/…`, `etc/kubernetes/…`).
    #[must_use]
    pub fn disk(&self, node: &Node, relative: &str) -> PathBuf {
        self.dir.join("nodes").join(&node.name).join(relative)
    }
    /// A folder that all nodes and the host share, mounted at `/run/bed/shared`.
    #[must_use]
    pub fn shared(&self) -> PathBuf {
        self.path("shared")
    }
    /// Where frozen copies are kept. Lanes share it with the machine's bed, so that each copy is
    /// made once.
    #[must_use]
    pub fn frozen(&self) -> PathBuf {
        let machine = current_lane().and_then(|_| self.dir.ancestors().nth(2));
        machine.unwrap_or(&self.dir).join("frozen")
    }
    /// The admin's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.path("admin.kubeconfig")
    }
    /// The cache directory that all checkouts share.
    ///
    /// # Errors
    /// If no home folder is known.
    pub fn cache(&self) -> Result<PathBuf> {
        let var = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
        var("BED_CACHE")
            .or_else(|| var("XDG_CACHE_HOME").map(|d| d.join("etcd-operator-bed")))
            .or_else(|| var("HOME").map(|d| d.join(".cache/etcd-operator-bed")))
            .ok_or_else(|| Error::State("neither BED_CACHE nor HOME is set".into()))
    }
}

/// The name of the lane that this process is in.
pub(crate) fn current_lane() -> Option<String> {
    std::env::var(LANE_VARIABLE).ok()
}

/// The cgroup of a lane's command. It is a sibling of the bed's cgroup, because `down` kills
/// everything in that one.
pub(crate) fn command_cgroup(lane: &str) -> String {
    format!("{lane}-command")
}

/// The checkout that this was built from.
pub(crate) fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Writes a file atomically, through a temporary name that starts with a dot. The kubelet can read
/// its manifest directory at any moment and would stop a running pod for a torn file.
pub fn write(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
    let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let temp = path.with_file_name(format!(".{name}.tmp"));
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).at(parent)?;
    }
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&temp)
        .at(&temp)?;
    std::io::Write::write_all(&mut file, content.as_ref()).at(&temp)?;
    file.set_permissions(std::fs::Permissions::from_mode(mode)).at(&temp)?;
    std::fs::rename(&temp, path).at(path)
}
