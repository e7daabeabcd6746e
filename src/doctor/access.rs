//! The endpoints and the credentials: those that were given as for etcdctl, or else those of this
//! machine.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::EtcdClient;
use etcd_operator_etcd::error::{ErrorKind, EtcdError};
use etcd_operator_tls::{TlsError, client_config, expiries, insecure_client_config};
use etcd_operator_types::{Timestamp, url};
use futures::future::join_all;
use rustls::ClientConfig;

use crate::local::{Machine, Program};

/// Where Debian and Red Hat keep the CAs that etcdctl trusts without `--cacert`.
const SYSTEM_CAS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// What etcdctl's flags of the same names say.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the flags document them")]
pub struct Given {
    pub endpoints: Vec<String>,
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub insecure_skip_tls_verify: bool,
    pub timeout: Duration,
}

impl Given {
    /// The port of the first endpoint.
    pub(crate) fn port(&self) -> Option<u16> {
        url::host_and_port(self.endpoints.first()?)?.1
    }
}

/// Why what was given cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum AccessError {
    #[error("{flag} {}: {source}", path.display())]
    File { flag: &'static str, path: PathBuf, source: io::Error },
    #[error("--cacert, --cert and --key: {0}")]
    Tls(#[from] TlsError),
    #[error("a client certificate needs both --cert and --key")]
    IncompleteTls,
    #[error("--user needs a password: give --user NAME:PASSWORD, or --password")]
    NoPassword,
}

/// How to reach the cluster.
pub struct Access {
    /// The endpoints that were given, or those of the API server, or that of this machine's etcd.
    pub endpoints: Vec<String>,
    /// Where they come from.
    pub(crate) source: String,
    /// Whether they come from this machine's files.
    pub(crate) is_local: bool,
    pub(crate) tls: Option<ClientConfig>,
    /// Why there is no client certificate, although this machine has some.
    pub(crate) tls_error: Option<String>,
    pub(crate) user: Option<(String, String)>,
    pub(crate) timeout: Duration,
}

impl Access {
    /// Completes what was given from the machine that is mounted at `root`.
    ///
    /// # Errors
    /// When the given credentials cannot be used.
    pub async fn find(root: &Path, given: &Given) -> Result<Self, AccessError> {
        let machine = Machine::inspect(root, given.port());
        let is_inside = given.endpoints.is_empty() && machine.enter_network_of_etcd();
        Self::on(&machine, given, is_inside).await
    }

    /// `is_inside` says whether this thread has entered the network of this machine's etcd.
    pub(crate) async fn on(
        machine: &Machine,
        given: &Given,
        is_inside: bool,
    ) -> Result<Self, AccessError> {
        let is_local = given.endpoints.is_empty();
        let (endpoints, source) = match (&machine.etcd, &machine.api_server) {
            _ if !is_local => (given.endpoints.clone(), "--endpoints".to_owned()),
            // Its URLs are unknown, and the default one could only lead to another etcd.
            (Some(etcd), _) if etcd.program.config_error.is_some() && !etcd.program.is_running => {
                (Vec::new(), etcd.program.origin.clone())
            }
            (Some(etcd), _) => {
                let mut urls = etcd.program.client_urls();
                // Outside of a container's network, they would lead to another etcd.
                urls.retain(|it| {
                    is_inside || !machine.is_in_other_network() || !url::is_loopback(it)
                });
                (urls, etcd.program.origin.clone())
            }
            (None, Some(server)) => {
                (server.list("etcd-servers"), format!("the API server, {}", server.origin))
            }
            // What listens there has nothing to do with another machine's files.
            (None, None) if !machine.is_own() => (Vec::new(), "--root".to_owned()),
            (None, None) => (vec!["127.0.0.1:2379".into()], "etcdctl's default".to_owned()),
        };
        let user = match (&given.user, &given.password) {
            (Some(name), Some(password)) => Some((name.as_str(), password.as_str())),
            (Some(both), None) => Some(both.split_once(':').ok_or(AccessError::NoPassword)?),
            (None, _) => None,
        };
        let user = user.map(|(name, password)| (name.to_owned(), password.to_owned()));
        let timeout = given.timeout;
        let mut access =
            Self { endpoints, source, is_local, tls: None, tls_error: None, user, timeout };
        let configs = access.configs(given, machine)?;
        access.choose(configs, is_local && machine.etcd.is_some()).await;
        Ok(access)
    }

    /// A client of an endpoint, which has logged in if there is a user.
    ///
    /// # Errors
    /// When the endpoint cannot be used, or the login fails.
    pub async fn connect(&self, url: &str) -> Result<EtcdClient, EtcdError> {
        let client = EtcdClient::like_etcdctl(url, self.tls.clone()).await?;
        match &self.user {
            Some((name, password)) => client.log_in(name, password).await,
            None => Ok(client),
        }
    }

    /// Takes the first credentials that etcd accepts, and of the URLs of one etcd the first that works.
    async fn choose(&mut self, configs: Vec<ClientConfig>, is_one_etcd: bool) {
        self.tls = configs.first().cloned();
        if configs.len() <= 1 && (!is_one_etcd || self.endpoints.len() <= 1) {
            return;
        }
        for tls in configs.into_iter().map(Some).chain(self.tls.is_none().then_some(None)) {
            let ask = async |url: &String| {
                let client = EtcdClient::like_etcdctl(url, tls.clone()).await?;
                match client.stale_member_list(self.timeout).await {
                    Err(error) if error.kind() != ErrorKind::Denied => Err(error),
                    Ok(_) | Err(_) => Ok(()),
                }
            };
            let results = join_all(self.endpoints.iter().map(ask)).await;
            if let Some(index) = results.iter().position(Result::is_ok) {
                if is_one_etcd {
                    self.endpoints = Vec::from_iter(self.endpoints.get(index).cloned());
                }
                self.tls = tls;
                return;
            }
            if !results.iter().filter_map(|it| it.as_ref().err()).any(is_rejection) {
                return;
            }
        }
    }

    /// The TLS configurations to try, in order.
    fn configs(
        &mut self,
        given: &Given,
        machine: &Machine,
    ) -> Result<Vec<ClientConfig>, AccessError> {
        let read = |flag, path: &Option<PathBuf>| {
            let read = |path: &Path| {
                std::fs::read(path).map_err(|source| AccessError::File {
                    flag,
                    path: path.into(),
                    source,
                })
            };
            path.as_deref().map(read).transpose()
        };
        let own = match (read("--cert", &given.cert)?, read("--key", &given.key)?) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            _ => return Err(AccessError::IncompleteTls),
        };
        let ca = read("--cacert", &given.cacert)?;
        let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
        let is_asked = ca.is_some() || own.is_some() || given.insecure_skip_tls_verify;
        // An endpoint without a scheme is like the etcd of this machine that it leads to.
        let etcd = machine.etcd.as_ref().map(|it| &it.program);
        let local = etcd.iter().flat_map(|etcd| etcd.client_urls());
        let mut local = local.filter(|it| self.endpoints.contains(&url::authority(it)));
        if !is_asked && !self.endpoints.iter().any(is_secure) && !local.any(|it| is_secure(&it)) {
            return Ok(Vec::new());
        }
        let mut identities = Vec::from_iter(own.map(Some));
        if identities.is_empty() {
            let (usable, unusable): (Vec<_>, Vec<_>) =
                client_certificates(machine).into_iter().partition(Result::is_ok);
            self.tls_error = unusable
                .into_iter()
                .find_map(Result::err)
                .filter(|_| usable.is_empty())
                .map(|it| it.to_string());
            identities.extend(usable.into_iter().map(Result::ok).chain([None]));
        }
        // Each member signs its own certificate then, so none can be verified.
        let is_automatic =
            etcd.is_some_and(|it| it.is_set("auto-tls") && it.get("cert-file").is_none());
        let is_unverified = given.insecure_skip_tls_verify || is_automatic && self.is_local;
        let mut configs = Vec::new();
        for own in &identities {
            let own = own.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
            configs.extend(match &ca {
                _ if is_unverified => Some(insecure_client_config(own)?),
                Some(ca) => Some(client_config(ca, own)?),
                // Files that cannot be used are a finding.
                None => client_config(&trusted(machine), own).ok(),
            });
        }
        Ok(configs)
    }
}

/// In TLS 1.3 a server rejects a certificate after the handshake, and the alert may be lost.
pub(crate) fn is_rejection(error: &EtcdError) -> bool {
    let text = error.to_string().to_lowercase();
    let endings = ["broken pipe", "connection reset", "connection closed", "close_notify"];
    error.is_distrust() || endings.iter().any(|it| text.contains(it))
}

/// The CAs with which this machine verifies etcd, or else the system's.
fn trusted(machine: &Machine) -> Vec<u8> {
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let named = [
        machine.api_server.as_ref().and_then(|server| server.file("etcd-cafile")),
        etcd.and_then(|etcd| etcd.file("trusted-ca-file")),
        etcd.and_then(|etcd| etcd.file("peer-trusted-ca-file")),
        // It may be self-signed, or followed by its CA.
        etcd.and_then(|etcd| etcd.file("cert-file")),
        etcd.map(|etcd| etcd.data_dir().join("fixtures/client/cert.pem")),
    ];
    let read = |path: PathBuf| std::fs::read(path).ok();
    let own = named.into_iter().flatten().filter_map(|file| read(file.path));
    Vec::from_iter(own.chain(SYSTEM_CAS.iter().find_map(|path| read(path.into())))).join(&b'\n')
}

/// Why a certificate or a key with this name cannot be used.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("{0}: {1}")]
    Read(String, #[source] std::io::Error),
    #[error("{0}: {1}")]
    Tls(String, #[source] etcd_operator_tls::TlsError),
    #[error("{0} has expired")]
    Expired(String),
}

/// A certificate and its key, in PEM.
type Identity = (Vec<u8>, Vec<u8>);

/// The certificates on this machine that etcd may accept from a client, the likeliest first.
fn client_certificates(machine: &Machine) -> Vec<Result<Identity, FileError>> {
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let of_flags = |program: Option<&Program>, cert, key| {
        Some((program?.file(cert)?.path, program?.file(key)?.path))
    };
    let beside = |cert: &str, key: &str| {
        let server = etcd?.file("cert-file")?.path;
        Some((server.with_file_name(cert), server.with_file_name(key)))
            .filter(|(it, _)| it.exists())
    };
    // kubespray names a client certificate in etcd's own environment.
    let of_variables =
        || Some((etcd?.variable("ETCDCTL_CERT")?.path, etcd?.variable("ETCDCTL_KEY")?.path));
    let mut candidates = Vec::from_iter(
        [
            beside("healthcheck-client.crt", "healthcheck-client.key"),
            beside("client.crt", "client.key"),
            of_variables(),
            of_flags(machine.api_server.as_ref(), "etcd-certfile", "etcd-keyfile"),
            of_flags(etcd, "cert-file", "key-file"),
            of_flags(etcd, "peer-cert-file", "peer-key-file"),
        ]
        .into_iter()
        .flatten(),
    );
    candidates.dedup();
    candidates.iter().map(|(cert, key)| identity(cert, key)).collect()
}

fn identity(cert: &Path, key: &Path) -> Result<Identity, FileError> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let read = |path| std::fs::read(path).map_err(|why| FileError::Read(name(path), why));
    let (chain, secret) = (read(cert)?, read(key)?);
    etcd_operator_tls::identity(&chain, &secret).map_err(|why| FileError::Tls(name(cert), why))?;
    match expiries(&chain).first() {
        Some(end) if Timestamp::from_seconds(*end) <= clock::now() => {
            Err(FileError::Expired(name(cert)))
        }
        Some(_) | None => Ok((chain, secret)),
    }
}

/// The configuration with which a program calls others, from the flags that name its CA, its
/// certificate and its key. Without a CA nothing is verified.
pub(crate) fn as_client(program: &Program, [ca, cert, key]: [&str; 3]) -> Option<ClientConfig> {
    let files = program.file(cert).zip(program.file(key));
    let own = files.and_then(|(cert, key)| identity(&cert.path, &key.path).ok());
    let own = own.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
    match program.file(ca).and_then(|file| std::fs::read(file.path).ok()) {
        Some(ca) => client_config(&ca, own).ok(),
        None => insecure_client_config(own).ok(),
    }
}

/// The configuration with which this machine's member calls its peers.
pub(crate) fn as_peer(etcd: &Program) -> Option<ClientConfig> {
    let [cert, key] = match etcd.get("peer-client-cert-file") {
        Some(_) => ["peer-client-cert-file", "peer-client-key-file"],
        None => ["peer-cert-file", "peer-key-file"],
    };
    as_client(etcd, ["peer-trusted-ca-file", cert, key])
}
