//! Restarts a node's API server, and waits until it is ready.
//!
//! Only the process of a static pod is ended, and only while a kubelet runs. Nothing else is known to
//! start again without the API.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_etcd::http::{self, Response};
use etcd_operator_tls::insecure_client_config;
use etcd_operator_types::url;
use tokio::time::{Instant, timeout};

use super::manifests::files_of_any_size;
use super::processes::{Process, Processes};
use super::stop::{StillRunning, end_processes};
use crate::clock;
use crate::host::has_address;
use crate::kubeadm::{Arguments, Manifest};

const PROGRAM: &str = "kube-apiserver";
const USUAL_MANIFEST: &str = "kube-apiserver.yaml";
const DEFAULT_PORT: u16 = 6443;
/// The kubelet waits up to five minutes before it starts a container that has crashed before.
pub const START_TIMEOUT: Duration = Duration::from_secs(420);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(500);

/// Why the API server was not restarted, or does not serve.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum ApiServerError {
    #[error("{0} has no static pod of an API server")]
    NoStaticPod(PathBuf),
    #[error("the kubelet is not running, so nothing would start the API server")]
    NoKubelet,
    #[error("the API server responds at {0}, but this command cannot see its process")]
    NoProcess(String),
    #[error("the API server's {0}")]
    StillRunning(#[from] StillRunning),
    #[error("the API server is not ready: {0}")]
    NotReady(String),
}

/// Like [`end_api_servers`]. Returns the URL of the first once the kubelet has started it again and
/// it is ready.
///
/// # Errors
/// Those of [`end_api_servers`], and `NotReady`.
pub async fn restart_api_servers(
    root: &Path,
    static_pods: &Path,
) -> Result<String, ApiServerError> {
    let main = end_api_servers(root, static_pods).await?;
    main.until_ready().await?;
    Ok(main.url())
}

/// Ends the API servers that are static pods of this node, so that they drop their caches. Returns the
/// first in [`ApiServer::all`].
///
/// # Errors
/// Nothing was ended after `NoStaticPod`, `NoKubelet` and `NoProcess`.
pub async fn end_api_servers(root: &Path, static_pods: &Path) -> Result<ApiServer, ApiServerError> {
    let mut servers = ApiServer::all(root, static_pods);
    let main = servers.first().ok_or_else(|| ApiServerError::NoStaticPod(static_pods.into()))?;
    let responds = main.get_readyz(None).await.is_ok();
    let processes = Processes::of_machine(root);
    if !processes.has_kubelet() {
        return Err(ApiServerError::NoKubelet);
    }
    let mut running = processes.on_host_network(PROGRAM);
    running.retain(|process| servers.iter().any(|server| server.runs_as(process)));
    // An API server that cannot reach etcd may have exited since its response.
    if responds && running.is_empty() && main.get_readyz(None).await.is_ok() {
        return Err(ApiServerError::NoProcess(main.url()));
    }
    end_processes(&running).await?;
    Ok(servers.swap_remove(0))
}

/// An API server, as its static pod manifest describes it.
pub struct ApiServer {
    root: PathBuf,
    manifest: Manifest,
}

impl ApiServer {
    /// The API server of one manifest.
    #[must_use]
    pub fn new(root: &Path, manifest: Manifest) -> Self {
        Self { root: root.to_owned(), manifest }
    }

    /// The API servers in the node's directory `static_pods`, with that of `kube-apiserver.yaml` first.
    /// A node may still have a temporary one from its bootstrap.
    #[must_use]
    pub fn all(root: &Path, static_pods: &Path) -> Vec<Self> {
        let mut files = files_of_any_size(&below(root, static_pods));
        files.sort_by_key(|file| !file.ends_with(USUAL_MANIFEST));
        let manifests = files.iter().filter_map(|file| Manifest::read(file).ok()?);
        manifests
            .map(|manifest| Self::new(root, manifest))
            .filter(|server| !server.etcd_servers().is_empty())
            .collect()
    }

    /// The URLs in its `--etcd-servers`.
    #[must_use]
    pub fn etcd_servers(&self) -> Vec<String> {
        self.manifest.arguments().list("etcd-servers").map(str::to_owned).collect()
    }

    /// Its URL on this node. An advertised address that the node lacks may lead to another API server.
    #[must_use]
    pub fn url(&self) -> String {
        let arguments = self.manifest.arguments();
        let ip = ["bind-address", "advertise-address"]
            .into_iter()
            .filter_map(|flag| arguments.get(flag)?.parse::<IpAddr>().ok())
            .find(|ip| !ip.is_unspecified() && has_address(*ip));
        url::https(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), secure_port(&arguments))
    }

    /// Waits up to seven minutes until it is ready.
    ///
    /// # Errors
    /// `NotReady`, with its last response.
    pub async fn until_ready(&self) -> Result<(), ApiServerError> {
        let started = Instant::now();
        loop {
            match self.check_ready().await {
                Err(_) if started.elapsed() < START_TIMEOUT => clock::sleep(POLL).await,
                result => return result,
            }
        }
    }

    /// Asks `/readyz` once, which includes a read from etcd.
    ///
    /// # Errors
    /// `NotReady`, with its response.
    pub async fn check_ready(&self) -> Result<(), ApiServerError> {
        let mut status = self.get_readyz(None).await?.status;
        // A hardened API server rejects anonymous requests.
        if status.is_client_error()
            && let Some(certificate) = self.read_file("kubelet-client-certificate")
            && let Some(key) = self.read_file("kubelet-client-key")
        {
            status = self.get_readyz(Some((&certificate, &key))).await?.status;
        }
        if status.is_success() {
            return Ok(());
        }
        Err(ApiServerError::NotReady(format!("{}/readyz says {status}", self.url())))
    }

    /// Like the kubelet's probe, this does not verify the server: no flag names the CA of its serving
    /// certificate, and the request stays on the node.
    async fn get_readyz(
        &self,
        identity: Option<(&[u8], &[u8])>,
    ) -> Result<Response, ApiServerError> {
        let url = self.url();
        let not_ready = |why: String| ApiServerError::NotReady(format!("{url}: {why}"));
        let tls = insecure_client_config(identity).map_err(|error| not_ready(error.to_string()))?;
        match timeout(REQUEST_TIMEOUT, http::get(&url, Some(tls), "/readyz")).await {
            Ok(response) => response.map_err(|error| not_ready(error.to_string())),
            Err(_) => Err(not_ready("no response in time".into())),
        }
    }

    /// The content of the file that a flag names.
    fn read_file(&self, flag: &str) -> Option<Vec<u8>> {
        let in_pod = PathBuf::from(self.manifest.arguments().get(flag)?);
        let on_node = self.manifest.on_node(&in_pod).unwrap_or(in_pod);
        std::fs::read(below(&self.root, &on_node)).ok()
    }

    fn runs_as(&self, process: &Process) -> bool {
        secure_port(&process.arguments()) == secure_port(&self.manifest.arguments())
    }
}

fn secure_port(arguments: &Arguments) -> u16 {
    arguments.get("secure-port").and_then(|port| port.parse().ok()).unwrap_or(DEFAULT_PORT)
}

/// Where this process reaches a path of the node.
fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}
