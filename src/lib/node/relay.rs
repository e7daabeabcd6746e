//! What a running relay reports about itself, at `/status` on the port after its own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::http;
use serde::{Deserialize, Serialize};

/// The relay's configuration, in the cluster's directory.
pub const CONFIG_FILE: &str = "relay.json";
/// The name of the file with the relay's last member list, in the same directory.
pub const STATE_FILE: &str = "relay-state.json";
/// The keeper's copy of an adopted etcd's `--client-crl-file`, among the node's certificates.
pub const CRL_FILE: &str = "client.crl";
const TIMEOUT: Duration = Duration::from_secs(2);

/// A relay's view of etcd and of its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// SHA-256 of the worker's binary, once it is known.
    pub binary: Option<String>,
    /// The pinned cluster ID, in hex.
    pub cluster_id: Option<String>,
    /// The ID of the member that gets the requests. Without one, they are held.
    pub home: Option<String>,
    /// The IDs of the fit voters and the connected learners whose URLs are on the disk.
    pub members: Vec<String>,
    /// Why there is no home.
    pub message: String,
    /// On a kubeadm node, whether the relay listens on etcd's loopback port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_taken_over: bool,
    /// On a kubeadm node, says that the relay also finds the keeper's flag outside of `/run`. Only a
    /// keeper of 0.7.0 reads it, during the upgrade from that release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_held_on_disk: bool,
    /// Whether an API server is served: the clients of its port have an open watch, and have
    /// completed a transaction since this worker began to listen there. An API server does both
    /// within 10 s, and tools do not. It is false for a moment while the watches move.
    pub serves_api_server: bool,
    /// The open HTTP/2 connections of the API server's port. On a kubeadm node that is etcd's
    /// loopback port, and otherwise the relay's own.
    pub connections: u64,
    /// When the certificate with which the API server has opened those connections expires, in
    /// seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate_expires_at: Option<i64>,
    /// Why a client was last refused, as in a failed TLS handshake. Empty while an API server is
    /// served.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub refused: String,
    /// Fingerprints of the client certificates that the worker has accepted, and not refused
    /// since. Its successor in an upgrade must accept them too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted: BTreeSet<u64>,
    /// The IDs of the CAs that the worker trusts, and of each removed CA while a connection to a
    /// client or a member may still rest on it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub trusted_cas: BTreeSet<String>,
}

/// The port of the relay that is installed in the cluster's directory `dir`.
#[must_use]
pub fn port(dir: &Path) -> Option<u16> {
    #[derive(Deserialize)]
    struct Config {
        port: u16,
    }
    Some(crate::files::read::<Config>(&dir.join(CONFIG_FILE)).ok()??.port)
}

/// Asks the relay that is installed in the cluster's directory `dir`.
pub async fn fetch_in(dir: PathBuf) -> Option<Status> {
    fetch(port(&dir)?).await
}

/// Asks the relay that serves API servers on `port`.
pub async fn fetch(port: u16) -> Option<Status> {
    let url = format!("http://127.0.0.1:{}", port.checked_add(1)?);
    let response =
        tokio::time::timeout(TIMEOUT, http::get(&url, None, "/status")).await.ok()?.ok()?;
    serde_json::from_slice(&response.body).ok()
}
