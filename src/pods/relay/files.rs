//! The relay's files on a node, in the cluster's directory
//! `/var/lib/etcd-operator/NAMESPACE/CLUSTER`.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use etcd_operator_node::files::{remove_if_there, write_text};
use serde::{Deserialize, Serialize};

/// The format of [`Config`] and [`State`].
pub const FORMAT: u32 = 1;
/// The name of a staged binary is this and its SHA-256.
const STAGED: &str = "relay-";

/// Where the files are.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The cluster's directory.
    pub dir: PathBuf,
}

impl Paths {
    /// The [`Config`].
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.dir.join(crate::status::CONFIG_FILE)
    }

    /// The [`State`].
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.dir.join(etcd_operator_node::relay::STATE_FILE)
    }

    /// The node's certificates, which its member uses too.
    #[must_use]
    pub fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// The certificate of the node's API server, if the operator issues it.
    pub(crate) fn api_server_pki(&self) -> PathBuf {
        self.dir.join(etcd_operator_node::contract::API_SERVER_PKI)
    }

    /// The directory of the binaries.
    #[must_use]
    pub fn bin(&self) -> PathBuf {
        self.dir.join("bin")
    }

    /// The binary that the pod starts. The agent writes the first one, and the relay all later
    /// ones.
    #[must_use]
    pub fn binary(&self) -> PathBuf {
        self.bin().join("relay")
    }

    /// Where the agent puts the binary with this SHA-256, to which the relay then upgrades.
    #[must_use]
    pub fn staged(&self, sha256: &str) -> PathBuf {
        self.bin().join(format!("{STAGED}{sha256}"))
    }

    /// The binaries that are staged.
    #[must_use]
    pub fn all_staged(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.bin()).into_iter().flatten().flatten();
        let is_staged = |name: &str| name.starts_with(STAGED) && !name.contains('.');
        entries
            .filter(|entry| entry.file_name().to_str().is_some_and(is_staged))
            .map(|entry| entry.path())
            .collect()
    }
}

/// The file that says why the upgrade to a staged binary failed. While it exists, that binary is
/// not staged again.
#[must_use]
pub fn failure_of(staged: &Path) -> PathBuf {
    staged.with_extension("failed")
}

/// The file in which a worker on trial says why it gave up. The supervisor, which may be of an
/// earlier release, knows only its exit code.
#[must_use]
pub fn verdict_of(staged: &Path) -> PathBuf {
    staged.with_extension("why")
}

/// Keeps a staged binary from being installed or staged again.
///
/// # Errors
/// If the files cannot be changed.
pub fn refuse(staged: &Path, why: &str) -> io::Result<()> {
    // The reason is written first, or the agent would stage the binary again. The binary is removed
    // even if that write fails on a full disk.
    write_text(&failure_of(staged), why.as_bytes()).and(remove_if_there(staged).map(drop))
}

/// `relay.json`, written by `etcd-operator relay install` and by the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// See [`FORMAT`].
    pub format: u32,
    /// The node's name. No two relays of a cluster may have the same, because it is part of their
    /// keys in etcd.
    pub node: String,
    /// The loopback port for API servers. It is read when the pod starts.
    pub port: u16,
    /// Changes with each `relay install --reset`, which makes the relay forget its [`State`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub installation: String,
    /// The cluster's ID, in hex. Without one, the first cluster that answers is pinned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The cluster's lineage. A higher one replaces the pinned cluster, once that has stopped
    /// answering.
    #[serde(default)]
    pub lineage: u64,
    /// Client URLs at which there is a member, or may be one later.
    pub endpoints: Vec<String>,
    /// The IDs (hex) of the members with a slow disk, which get requests only if no other is fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoid: Vec<String>,
    /// Set on a node whose etcd was set up by kubeadm. It takes effect when a worker starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeadm: Option<Kubeadm>,
    /// What an adopted etcd demands of its clients, and the relay therefore too.
    #[serde(default, skip_serializing_if = "TlsPolicy::is_default")]
    pub tls: TlsPolicy,
}

/// The values of etcd's flags of these names. An empty one is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(missing_docs, reason = "each is named after its flag")]
pub struct TlsPolicy {
    pub tls_min_version: String,
    pub tls_max_version: String,
    pub cipher_suites: Vec<String>,
    pub client_cert_allowed_hostname: Vec<String>,
}

impl TlsPolicy {
    /// Reads it from etcd's flags.
    pub fn of(flag: impl Fn(&str) -> Option<String>) -> Self {
        let text = |name| flag(name).unwrap_or_default();
        let list = |name| text(name).split_terminator(',').map(str::to_owned).collect();
        Self {
            tls_min_version: text("tls-min-version"),
            tls_max_version: text("tls-max-version"),
            cipher_suites: list("cipher-suites"),
            client_cert_allowed_hostname: list("client-cert-allowed-hostname"),
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The relay's place on a kubeadm node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kubeadm {
    /// The loopback address at which the API server expects etcd.
    pub address: SocketAddr,
    /// The relay listens there while the keeper's flag is set. This is the flag's file in `/run`.
    pub held: PathBuf,
    /// The addresses at which the node's own member may listen, in the order in which they are
    /// tried.
    pub member: Vec<SocketAddr>,
}

/// `relay-state.json`: what the relay has learned and needs after a power cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// See [`FORMAT`].
    pub format: u32,
    /// The [`Config::installation`] to which this belongs.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub installation: String,
    /// The pinned cluster ID, in hex: no request goes to another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The lineage of that cluster.
    #[serde(default)]
    pub lineage: u64,
    /// The client URLs in the last member list.
    #[serde(default)]
    pub endpoints: Vec<String>,
}

impl State {
    /// The state as this configuration leaves it. It never replaces a pinned cluster of the same
    /// installation, because an EtcdMember may come from a backup.
    #[must_use]
    pub fn under(&self, config: &Config) -> Self {
        let is_kept = self.format == FORMAT && self.installation == config.installation;
        let fresh =
            Self { format: FORMAT, installation: config.installation.clone(), ..Self::default() };
        let state = if is_kept { self.clone() } else { fresh };
        if config.cluster_id.is_some()
            && (state.cluster_id.is_none() || state.cluster_id == config.cluster_id)
        {
            return Self {
                cluster_id: config.cluster_id.clone(),
                lineage: config.lineage.max(state.lineage),
                ..state
            };
        }
        state
    }
}
