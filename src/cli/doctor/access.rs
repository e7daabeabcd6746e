//! The endpoints and the credentials: those that were given as for etcdctl, or else those of this
//! machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgAction, Args};
use etcd_operator_client::clock;
use etcd_operator_etcd::db::Db;
use etcd_operator_tls::{client_config, expiries, insecure_client_config};
use etcd_operator_types::{Timestamp, url};
use rustls::ClientConfig;

use super::error::DoctorError;
use super::local::{Machine, Program};

/// Where Debian and Red Hat keep the CAs that etcdctl trusts without `--cacert`.
const SYSTEM_CAS: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

#[derive(Args)]
#[command(next_help_heading = "As for etcdctl")]
pub(super) struct EtcdctlFlags {
    /// Endpoints of members (comma-separated or repeated). The other members are found through
    /// them. Default: the etcd of this machine, or that of its API server.
    #[arg(long, env = "ETCDCTL_ENDPOINTS", value_delimiter = ',', value_name = "URL")]
    endpoints: Vec<String>,
    /// CA certificate of etcd, in PEM format.
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate, in PEM format.
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Client key, in PEM format.
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// User of etcd's own authentication.
    #[arg(long, env = "ETCDCTL_USER", hide_env_values = true, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// That user's password.
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Accept any certificate from the members, such as an expired one.
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", value_name = "BOOL")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_value_t = false, default_missing_value = "true", hide_possible_values = true)]
    #[arg(value_parser = clap::builder::BoolishValueParser::new())]
    insecure_skip_tls_verify: bool,
    /// How long a member may take to respond.
    #[arg(long, env = "ETCDCTL_COMMAND_TIMEOUT", default_value = "2s", value_name = "DURATION")]
    #[arg(value_parser = |text: &str| text.parse::<jiff::SignedDuration>().map(|it| it.unsigned_abs()))]
    command_timeout: Duration,
    /// These have no effect, and are accepted so that a command line for etcdctl can be reused.
    #[arg(long, hide = true)]
    cluster: bool,
    #[arg(long, hide = true)]
    dial_timeout: Option<String>,
}

impl EtcdctlFlags {
    /// The port of the first endpoint.
    pub(super) fn port(&self) -> Option<u16> {
        url::host_and_port(self.endpoints.first()?.trim())?.1
    }
}

/// How to reach the cluster.
pub(super) struct Access {
    pub(super) endpoints: Vec<String>,
    /// Where they come from.
    pub(super) source: String,
    /// Whether they come from this machine's files.
    pub(super) is_local: bool,
    pub(super) tls: Option<ClientConfig>,
    /// Why there is no client certificate, although this machine has some.
    pub(super) tls_error: Option<String>,
    pub(super) user: Option<(String, String)>,
    pub(super) timeout: Duration,
}

impl Access {
    pub(super) fn new(flags: &EtcdctlFlags, machine: &Machine) -> Result<Self, DoctorError> {
        let given = flags.endpoints.iter().map(|url| url.trim()).filter(|url| !url.is_empty());
        let given = Vec::from_iter(given.map(str::to_owned));
        let is_local = given.is_empty();
        let (endpoints, source) = match (&machine.etcd, &machine.api_server) {
            _ if !is_local => (given, "--endpoints".to_owned()),
            (Some(etcd), _) => (with_known_members(&etcd.program), etcd.program.origin.clone()),
            (None, Some(server)) => {
                (server.list("etcd-servers"), format!("the API server, {}", server.origin))
            }
            (None, None) => (vec!["127.0.0.1:2379".into()], "etcdctl's default".to_owned()),
        };
        let user = match (&flags.user, &flags.password) {
            (Some(name), Some(password)) => Some((name.as_str(), password.as_str())),
            (Some(both), None) => Some(both.split_once(':').ok_or(DoctorError::NoPassword)?),
            (None, _) => None,
        };
        let user = user.map(|(name, password)| (name.to_owned(), password.to_owned()));
        let timeout = flags.command_timeout;
        let mut access =
            Self { endpoints, source, is_local, tls: None, tls_error: None, user, timeout };
        access.tls = access.tls(flags, machine)?;
        Ok(access)
    }

    fn tls(
        &mut self,
        flags: &EtcdctlFlags,
        machine: &Machine,
    ) -> Result<Option<ClientConfig>, DoctorError> {
        let read = |flag, path: &Option<PathBuf>| {
            let read = |path: &Path| {
                std::fs::read(path).map_err(|source| DoctorError::File {
                    flag,
                    path: path.into(),
                    source,
                })
            };
            path.as_deref().map(read).transpose()
        };
        let own = match (read("--cert", &flags.cert)?, read("--key", &flags.key)?) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            _ => return Err(DoctorError::IncompleteTls),
        };
        let ca = read("--cacert", &flags.cacert)?;
        let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
        let is_asked = ca.is_some() || own.is_some() || flags.insecure_skip_tls_verify;
        // An endpoint without a scheme is like the etcd of this machine that it leads to.
        let local = machine.etcd.iter().flat_map(|etcd| etcd.program.client_urls());
        let mut local = local.filter(|it| self.endpoints.contains(&url::authority(it)));
        if !is_asked && !self.endpoints.iter().any(is_secure) && !local.any(|it| is_secure(&it)) {
            return Ok(None);
        }
        let own = own.or_else(|| {
            let found = client_certificate(machine);
            found.unwrap_or_else(|why| self.tls_error.replace(why).and(None))
        });
        let own = own.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
        Ok(match ca {
            _ if flags.insecure_skip_tls_verify => Some(insecure_client_config(own)?),
            Some(ca) => Some(client_config(&ca, own)?),
            // Files that cannot be used are a finding.
            None => client_config(&trusted(machine), own).ok(),
        })
    }
}

/// The member's own URLs, and those of the members in its database, in case that it is down.
fn with_known_members(etcd: &Program) -> Vec<String> {
    let stored = Db::open(&etcd.database()).and_then(|mut db| db.members()).unwrap_or_default();
    let others = stored.into_iter().filter_map(|member| member.client_urls.into_iter().next());
    etcd.client_urls().into_iter().chain(others).collect()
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
    ];
    let read = |path: PathBuf| std::fs::read(path).ok();
    let mut all = Vec::from_iter(named.into_iter().flatten().filter_map(|file| read(file.path)));
    if all.is_empty() {
        all.extend(SYSTEM_CAS.iter().find_map(|path| read(path.into())));
    }
    all.join(&b'\n')
}

/// A certificate and its key, in PEM.
pub(super) type Identity = (Vec<u8>, Vec<u8>);

/// The first client certificate on this machine that can be used and has not expired.
fn client_certificate(machine: &Machine) -> Result<Option<Identity>, String> {
    let etcd = machine.etcd.as_ref().map(|etcd| &etcd.program);
    let of_flags = |program: Option<&Program>, cert, key| {
        Some((program?.file(cert)?.path, program?.file(key)?.path))
    };
    let beside = |name: &str| {
        let server = etcd?.file("cert-file")?.path;
        Some((
            server.with_file_name(format!("{name}.crt")),
            server.with_file_name(format!("{name}.key")),
        ))
    };
    let candidates = [
        beside("healthcheck-client").filter(|(cert, _)| cert.exists()),
        beside("client").filter(|(cert, _)| cert.exists()),
        of_flags(machine.api_server.as_ref(), "etcd-certfile", "etcd-keyfile"),
        of_flags(etcd, "cert-file", "key-file"),
        of_flags(etcd, "peer-cert-file", "peer-key-file"),
    ];
    let mut results =
        Vec::from_iter(candidates.iter().flatten().map(|(cert, key)| identity(cert, key)));
    results.sort_by_key(Result::is_err);
    results.into_iter().next().transpose()
}

pub(super) fn identity(cert: &Path, key: &Path) -> Result<Identity, String> {
    let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
    let read = |path| std::fs::read(path).map_err(|why| format!("{}: {why}", name(path)));
    let (chain, secret) = (read(cert)?, read(key)?);
    etcd_operator_tls::identity(&chain, &secret).map_err(|why| format!("{}: {why}", name(cert)))?;
    match expiries(&chain).first() {
        Some(end) if Timestamp::from_seconds(*end) <= clock::now() => {
            Err(format!("{} has expired", name(cert)))
        }
        Some(_) | None => Ok((chain, secret)),
    }
}

/// The configuration with which this machine's member calls its peers. Only their clocks and
/// whether they respond are read, so they need not be verified.
pub(super) fn as_peer(etcd: &Program) -> Option<ClientConfig> {
    let files = etcd.file("peer-cert-file").zip(etcd.file("peer-key-file"));
    let own = files.and_then(|(cert, key)| identity(&cert.path, &key.path).ok());
    insecure_client_config(own.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()))).ok()
}
