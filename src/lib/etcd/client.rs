//! The etcd client. Each client talks to one endpoint, and each call has a timeout. Within it,
//! `retry.rs` repeats what is safe to repeat after an election.

mod changes;
mod kv;
mod maintenance;
mod membership;
mod retry;
mod status;
mod transport;

use std::path::Path;
use std::time::Duration;

use etcd_client::{Channel as AnyChannel, Client, ConnectOptions};
use etcd_operator_tls::TlsError;
use rustls::ClientConfig;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};

pub(crate) use self::transport::Transport;
use crate::error::{ErrorKind, EtcdError, classify};
pub use crate::member::Member;
use crate::rpc::{self, AuthenticateRequest, AuthenticateResponse};

pub use changes::{Changes, Event, RecordHead, Revision};
pub use kv::HeldWatch;
pub use maintenance::{HashKv, Snapshot};
pub use membership::Members;
pub use status::MemberStatus;

/// The default timeout of a call. etcd abandons a proposal after 7 s (5 s plus two election
/// timeouts), so waiting longer gains nothing.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's certificate, key and trusted CA, in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct Tls {
    /// The CA that signed etcd's server certificates.
    pub ca: Vec<u8>,
    /// The client's certificate.
    pub cert: Vec<u8>,
    /// The client's private key.
    pub key: Vec<u8>,
}

impl Tls {
    /// Reads `ca.crt`, `client.crt` and `client.key` from a directory.
    ///
    /// # Errors
    /// When one of them cannot be read.
    pub fn read(pki: &Path) -> std::io::Result<Self> {
        Ok(Self {
            ca: std::fs::read(pki.join("ca.crt"))?,
            cert: std::fs::read(pki.join("client.crt"))?,
            key: std::fs::read(pki.join("client.key"))?,
        })
    }

    pub(crate) fn config(&self) -> Result<ClientConfig, TlsError> {
        etcd_operator_tls::client_config(&self.ca, Some((&self.cert, &self.key)))
    }
}

/// A client of one etcd endpoint. It connects on first use, and reconnects when necessary.
#[derive(Clone)]
pub struct EtcdClient {
    endpoint: String,
    channel: Channel,
    client: Client,
    /// For the calls that do not go through `client`, if a user has logged in.
    token: Option<AsciiMetadataValue>,
}

impl EtcdClient {
    /// Creates a client of `endpoint` (`https://ip:port`).
    ///
    /// # Errors
    /// When the URL or the certificates cannot be used.
    pub async fn new(endpoint: &str, tls: &Tls) -> Result<Self, EtcdError> {
        let config = |why: String| EtcdError::Config { endpoint: endpoint.to_owned(), why };
        if !endpoint.starts_with("https://") {
            return Err(config("not an https URL".into()));
        }
        let tls = tls.config().map_err(|error| config(error.to_string()))?;
        Self::like_etcdctl(endpoint, Some(tls)).await
    }

    /// Creates a client of an endpoint in any form that etcdctl takes, which may be without TLS.
    ///
    /// # Errors
    /// When the endpoint cannot be used.
    pub async fn like_etcdctl(
        endpoint: &str,
        tls: Option<ClientConfig>,
    ) -> Result<Self, EtcdError> {
        let config = |why: String| EtcdError::Config { endpoint: endpoint.to_owned(), why };
        let transport = Transport::new(endpoint, tls, b"h2").map_err(|why| config(why.into()))?;
        // The transport ignores this URL. With https in it, tonic would add its own TLS.
        let channel = Endpoint::from_static("http://etcd")
            .origin(transport.origin.clone())
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5))
            .connect_with_connector_lazy(tower::service_fn(move |_| {
                let transport = transport.clone();
                async { transport.connect().await.map(|(stream, _)| stream) }
            }));
        let client = Client::from_channel(AnyChannel::Tonic(channel.clone()), None)
            .await
            .map_err(|error| config(error.to_string()))?;
        Ok(Self { endpoint: endpoint.to_owned(), channel, client, token: None })
    }

    /// Logs in as a user of etcd's own authentication.
    ///
    /// # Errors
    /// When the password is wrong, or there is no quorum.
    pub async fn log_in(self, name: &str, password: &str) -> Result<Self, EtcdError> {
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let path = "/etcdserverpb.Auth/Authenticate";
        let authenticate = || rpc::unary(self.channel.clone(), path, request.clone(), None);
        let response: AuthenticateResponse =
            self.idempotent_write("Authenticate", CALL_TIMEOUT, authenticate).await?;
        let connect = || {
            let options = ConnectOptions::new().with_user(name, password);
            Client::from_channel(AnyChannel::Tonic(self.channel.clone()), Some(options))
        };
        let client = self.idempotent_write("Authenticate", CALL_TIMEOUT, connect).await?;
        Ok(Self { client, token: response.token.parse().ok(), ..self })
    }

    /// The endpoint's URL.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }
}

struct CallError {
    kind: ErrorKind,
    message: String,
}

impl From<tonic::Status> for CallError {
    fn from(status: tonic::Status) -> Self {
        let message = match std::error::Error::source(&status).map(describe) {
            // tonic often takes its message from one of the causes.
            Some(causes) if causes.contains(status.message()) => causes,
            Some(causes) => format!("{}: {causes}", status.message()),
            None => status.message().to_owned(),
        };
        Self { kind: classify(&status), message }
    }
}

impl From<etcd_client::Error> for CallError {
    fn from(error: etcd_client::Error) -> Self {
        match error {
            etcd_client::Error::GRpcStatus(status) => status.into(),
            etcd_client::Error::TransportError(error) => {
                Self { kind: ErrorKind::Unreachable, message: describe(&error) }
            }
            other => Self { kind: ErrorKind::Other, message: other.to_string() },
        }
    }
}

/// Formats an error with its causes, because tonic's own text is only "transport error".
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        if !text.ends_with(&error.to_string()) {
            text = format!("{text}: {error}");
        }
        cause = error.source();
    }
    text
}
