//! The relay through which this machine's API server reaches etcd. A node that has joined may have
//! no member, and then only its relay can explain why no etcd responds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_node::contract::{API_SERVER_PKI, StaticPod};
use etcd_operator_node::control_plane::STATIC_PODS;
use etcd_operator_node::relay::{CONFIG_FILE, STATE_FILE};
use etcd_operator_plan::diagnosis::ApiServerFault;
use etcd_operator_types::url;
use serde::Deserialize;
use tokio::net::TcpStream;

use crate::local::Machine;

/// A relay that the API server's manifest names. It need not be installed.
pub(crate) struct Relay {
    /// The value of `--etcd-servers`.
    pub(crate) url: String,
    /// The path of its static pod manifest on the machine.
    manifest: PathBuf,
    /// The cluster's directory, as this process reaches it.
    dir: PathBuf,
}

/// The fields that are needed of the relay's configuration and of its state.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    port: Option<u16>,
    endpoints: Vec<String>,
}

impl Relay {
    /// The API server shows a relay by the certificate from `etcd-operator boot`, or by the port.
    pub(crate) fn of_api_server(machine: &Machine) -> Option<Self> {
        let server = machine.pods_of("kube-apiserver").into_iter().next()?;
        let url = server.get("etcd-servers").filter(|url| url::is_loopback(url))?.to_string();
        let by_certificate = || {
            let certificate = machine.path(server.get("etcd-certfile")?);
            let pki = certificate.parent().filter(|dir| dir.ends_with(API_SERVER_PKI))?;
            Some(pki.parent()?.to_owned())
        };
        let by_port = || {
            let port = url::host_and_port(&url)?.1?;
            let mut dirs = machine.clusters().into_iter().map(|paths| paths.dir);
            dirs.find(|dir| read(&dir.join(CONFIG_FILE)).port == Some(port))
        };
        let dir = by_certificate().or_else(by_port)?;
        let file_name = StaticPod::Relay.file_name(dir.file_name()?.to_str()?);
        Some(Self { url, manifest: Path::new(STATIC_PODS).join(file_name), dir })
    }

    pub(crate) fn is_installed(&self, machine: &Machine) -> bool {
        machine.path(&self.manifest).exists()
    }

    /// Why no member has responded through this relay.
    pub(crate) async fn explain_silence(self, timeout: Duration) -> ApiServerFault {
        let connection =
            clock::within(timeout, TcpStream::connect(url::authority(&self.url))).await;
        if let Some(Err(error)) = connection {
            let manifest = self.manifest.display().to_string();
            return ApiServerFault::RelayDown { url: self.url, manifest, error: error.to_string() };
        }
        // The state has the last member list. The configuration also has nodes without a member.
        let mut members = read(&self.dir.join(STATE_FILE)).endpoints;
        if members.is_empty() {
            members = read(&self.dir.join(CONFIG_FILE)).endpoints;
        }
        ApiServerFault::RelayReachesNoMember { url: self.url, members }
    }
}

/// A file that cannot be read only makes the finding less specific.
fn read(file: &Path) -> Stored {
    let content = std::fs::read(file).unwrap_or_default();
    serde_json::from_slice(&content).unwrap_or_default()
}
