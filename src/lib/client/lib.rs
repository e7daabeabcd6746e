//! The connection to the API servers, for the agent, the controller and the commands.
//!
//! [`ApiServers`] provides one [`kube::Client`] that fails over among all servers of
//! `--api-server`, and in a pod among those that [`discovery`] finds. A request that cannot connect goes to the next server immediately, because
//! nothing was sent yet. A probe detects a server that stops responding. All pending requests and
//! watches of that server then fail, so that the callers' ordinary retries reach a live server.
//! kube's own retry layer is left out, because it would attempt a write 15 times within one call
//! and hide an outage.

pub mod clock;
mod depth;
pub mod discovery;
mod failover;
pub mod installation;
mod kubeconfig;
pub mod list;
mod observer;
mod probe;
pub mod process;
mod reconnect;
mod request;
pub mod retry;
pub mod stores;
mod transport;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use tokio::sync::watch;

use failover::{Failover, Server};

pub use observer::{ApiCall, CallObserver};
pub use request::REQUEST_TIMEOUT;

/// How long to wait for a TCP and TLS connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The server-side timeout of a watch, in seconds. It is shorter than the default of 290 s, so that
/// a silent watch is renewed sooner.
pub const WATCH_SECONDS: u32 = 200;

/// The addresses of the API servers, and the credentials for them.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// The URLs of the API servers, with IP addresses. If empty, the server comes from the
    /// kubeconfig or the pod's environment.
    pub api_servers: Vec<String>,
    /// A kubeconfig with the credentials. Defaults to the pod's service account, or else to
    /// `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
}

/// Why a client cannot be set up. An unresponsive server is not such an error, because callers wait
/// for it.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// There is neither a kubeconfig nor a service account.
    #[error(
        "no credentials for the Kubernetes API: {0}; specify a kubeconfig (KUBECONFIG), or run in \
         a pod with a service account"
    )]
    InCluster(#[from] kube::config::InClusterError),
    /// The kubeconfig cannot be used.
    #[error("kubeconfig {path}: {source}")]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: kube::config::KubeconfigError,
    },
    /// A server's URL is invalid.
    #[error("--api-server {url:?}: {why}; expected https://<IP>:<port>")]
    Url {
        /// The URL as it was given.
        url: String,
        /// What is wrong with it.
        why: String,
    },
    /// The configuration cannot be used, usually because of the certificates.
    #[error("client for {url}: {source}")]
    Build {
        /// The server.
        url: String,
        /// What is wrong.
        source: tower::BoxError,
    },
}

/// A set of API servers with failover.
#[derive(Clone)]
pub struct ApiServers {
    failover: Arc<Failover>,
    client: Client,
    namespace: String,
}

impl ApiServers {
    /// Sets up the client without contacting a server. This needs a tokio runtime and an installed
    /// rustls provider.
    ///
    /// # Errors
    /// If the credentials or URLs cannot be used.
    pub async fn connect(options: &ClientOptions) -> Result<Self, ClientError> {
        Self::connect_with_known(options, watch::Sender::default()).await
    }

    /// Like [`Self::connect`]. In a pod, `known` has the servers that an earlier process has
    /// discovered, and gets those that this one discovers.
    ///
    /// # Errors
    /// If the credentials or URLs cannot be used.
    pub async fn connect_with_known(
        options: &ClientOptions,
        known: watch::Sender<Vec<SocketAddr>>,
    ) -> Result<Self, ClientError> {
        let base = base_config(options).await?;
        let namespace = base.default_namespace.clone();
        let configs = if options.api_servers.is_empty() {
            vec![base.clone()]
        } else {
            with_urls(&base, &options.api_servers)?
        };
        let service = service_config(options);
        let servers = Self::from_configs(&configs, service.as_ref(), namespace)?;
        if service.is_some() {
            tokio::spawn(discovery::run(Arc::downgrade(&servers.failover), base, known));
        }
        tokio::spawn(probe::run(
            Arc::downgrade(&servers.failover),
            servers.failover.probe_trigger(),
        ));
        Ok(servers)
    }

    /// Sets up a client for the server that kubectl would use. `kubeconfig` defaults to the files
    /// in `$KUBECONFIG` or to `~/.kube/config`, and `context` to the current context. The server is
    /// not probed, because there is no other to fail over to. Requests are retried according to
    /// `Retry-After`.
    ///
    /// # Errors
    /// If there is no kubeconfig, or it cannot be used.
    pub async fn of_kubectl(
        kubeconfig: Option<&Path>,
        context: Option<&str>,
    ) -> Result<Self, ClientError> {
        let path = kubeconfig
            .map_or_else(|| PathBuf::from("from $KUBECONFIG or ~/.kube/config"), Path::to_path_buf);
        let wrap = |source| ClientError::Kubeconfig { path: path.clone(), source };
        let read = kubeconfig.map_or_else(kubeconfig::read, Kubeconfig::read_from).map_err(wrap)?;
        let options = KubeConfigOptions {
            context: context.map(str::to_owned),
            ..KubeConfigOptions::default()
        };
        let config = kubeconfig::config(read, &options).await.map_err(wrap)?;
        let namespace = config.default_namespace.clone();
        let servers = Self::from_configs(&[config], None, namespace)?;
        Ok(Self {
            client: failover::retrying_client(&servers.failover, &servers.namespace),
            ..servers
        })
    }

    fn from_configs(
        configs: &[Config],
        last_resort: Option<&Config>,
        namespace: String,
    ) -> Result<Self, ClientError> {
        let servers = configs.iter().map(server).collect::<Result<_, _>>()?;
        let last_resort = last_resort.map(server).transpose()?;
        let failover = Arc::new(Failover::new(servers).with_last_resort(last_resort));
        let client = failover::client(&failover, &namespace);
        Ok(Self { failover, client, namespace })
    }

    /// Wraps the caller's client for a single server, which is not probed.
    #[must_use]
    pub fn one(url: &str, client: Client, namespace: &str) -> Self {
        let failover = Arc::new(Failover::new(vec![Server { url: url.to_owned(), client }]));
        let client = failover::client(&failover, namespace);
        Self { failover, client, namespace: namespace.to_owned() }
    }

    /// The client. It is cheap to clone and never has to be replaced.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Like [`Self::client`], but sends a request again after a closed connection, if that is safe.
    ///
    /// Do not use this client in [`retry::retried`], which waits for a server to restart only after
    /// it has seen the closed connection.
    #[must_use]
    pub fn reconnecting_client(&self) -> Client {
        reconnect::client(self.client())
    }

    /// Reports each call to `observer`. Only the first observer is used.
    pub fn observe(&self, observer: Arc<dyn CallObserver>) {
        self.failover.observe(observer);
    }

    /// The namespace of the service account or of the kubeconfig's context.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The URL of the current server.
    #[must_use]
    pub fn current(&self) -> String {
        self.failover.current().url.clone()
    }

    /// The URLs of all servers.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.failover.servers().iter().map(|server| server.url.clone()).collect()
    }

    /// One client per server, for callers that must query a particular one. These clients have no
    /// failover and only a connect timeout, so the caller must limit its requests.
    #[must_use]
    pub fn each(&self) -> Vec<(String, Client)> {
        self.failover
            .servers()
            .iter()
            .map(|server| (server.url.clone(), server.client.clone()))
            .collect()
    }

    /// Fails over to the next server. Pending requests to the previous one fail.
    pub fn next(&self) {
        self.failover.switch_to_next(&self.failover.current());
    }
}

impl std::fmt::Debug for ApiServers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiServers")
            .field("urls", &self.urls())
            .field("current", &self.current())
            .finish()
    }
}

/// The settings of all watches, which time out after [`WATCH_SECONDS`].
#[must_use]
pub fn watch_config() -> kube::runtime::watcher::Config {
    kube::runtime::watcher::Config::default().timeout(WATCH_SECONDS).page_size(list::PAGE)
}

fn server(config: &Config) -> Result<Server, ClientError> {
    let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
    let client = transport::client(config)
        .map_err(|source| ClientError::Build { url: url.clone(), source })?;
    Ok(Server { url, client })
}

/// The Service `kubernetes`, for a pod that has a list of servers. It needs kube-proxy, but unlike
/// the list it follows the API servers to new addresses.
fn service_config(options: &ClientOptions) -> Option<Config> {
    if options.kubeconfig.is_some() || options.api_servers.is_empty() {
        return None;
    }
    Config::incluster_env().ok()
}

async fn base_config(options: &ClientOptions) -> Result<Config, ClientError> {
    if let Some(path) = &options.kubeconfig {
        let wrap = |source| ClientError::Kubeconfig { path: path.clone(), source };
        // The variable may list several files, which are merged.
        let is_variable =
            std::env::var_os("KUBECONFIG").is_some_and(|listed| listed == path.as_os_str());
        let kubeconfig = if is_variable { kubeconfig::read() } else { Kubeconfig::read_from(path) }
            .map_err(wrap)?;
        return kubeconfig::config(kubeconfig, &KubeConfigOptions::default()).await.map_err(wrap);
    }
    // With a list of servers, the address in the environment is not needed. `incluster_dns` reads
    // only the service account's files.
    let in_cluster = if options.api_servers.is_empty() {
        Config::incluster_env()
    } else {
        Config::incluster_dns()
    };
    match in_cluster {
        Ok(config) => Ok(config),
        // This is not a pod, but it may be a machine with kubectl's configuration.
        Err(error) => match kubeconfig::read() {
            Ok(kubeconfig) => {
                kubeconfig::config(kubeconfig, &KubeConfigOptions::default()).await.map_err(
                    |source| ClientError::Kubeconfig { path: "~/.kube/config".into(), source },
                )
            }
            Err(_) => Err(error.into()),
        },
    }
}

fn with_urls(base: &Config, urls: &[String]) -> Result<Vec<Config>, ClientError> {
    urls.iter()
        .map(|url| {
            let bad = |why: &str| ClientError::Url { url: url.clone(), why: why.to_owned() };
            let uri: http::Uri =
                url.parse().map_err(|error: http::uri::InvalidUri| bad(&error.to_string()))?;
            match (uri.scheme_str(), uri.host()) {
                (Some("https"), Some(_)) => {}
                // The credentials would be sent unencrypted.
                (Some(_), Some(_)) => return Err(bad("not https")),
                _ => return Err(bad("no scheme or no host")),
            }
            if !matches!(uri.path(), "" | "/") {
                return Err(bad("has a path"));
            }
            let mut config = base.clone();
            config.cluster_url = uri;
            Ok(config)
        })
        .collect()
}

/// A short random ID, derived from the process's random seed and the clock. That is unique enough
/// for the few IDs that a cluster ever uses.
#[must_use]
pub fn unique_id(prefix: &str) -> String {
    use std::hash::{BuildHasher, RandomState};
    let random = RandomState::new().hash_one(clock::now());
    format!("{prefix}-{random:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_urls_are_https_without_a_path() {
        let base = Config::new("https://192.0.2.1:6443".parse().unwrap());
        for (url, good) in [
            ("https://192.0.2.2:6443", true),
            ("https://192.0.2.2:6443/", true),
            ("http://192.0.2.2:6443", false),
            ("192.0.2.2:6443", false),
            ("https://192.0.2.2:6443/api", false),
            ("https://", false),
            ("", false),
        ] {
            assert_eq!(with_urls(&base, &[url.to_owned()]).is_ok(), good, "{url}");
        }
    }
}
