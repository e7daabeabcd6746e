//! TLS in both directions, from the node's certificates. The relay accepts the clients that etcd
//! would, and no others, because any pod on the host's network reaches loopback.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_operator_tls::{self as tls, Revoked, Roots};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertRevocationListError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, SupportedCipherSuite,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::clients::Clients;
use crate::files::{Paths, TlsPolicy};
use crate::status::CRL_FILE;
use crate::trust::Trust;

pub(crate) const HTTP2: &[u8] = b"h2";

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot use ca.crt, {0}.crt and {0}.key: {1}")]
    Unusable(&'static str, #[source] tls::TlsError),
    #[error("etcd's --tls-min-version and --tls-max-version allow no version of TLS: {0}")]
    Policy(#[from] Error),
}

/// The files as they were read, so that a renewal is noticed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pem {
    ca: Vec<u8>,
    server: (Vec<u8>, Vec<u8>),
    client: (Vec<u8>, Vec<u8>),
    crl: Option<Vec<u8>>,
    pub(crate) policy: TlsPolicy,
}

#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) connector: TlsConnector,
    /// For connections that do not speak HTTP/2.
    pub(crate) plain_connector: TlsConnector,
    /// The CAs with which all three verify their peers.
    pub(crate) trust: Arc<Trust>,
}

impl Pem {
    /// A joining node has only its API server's certificate, until its agent gets the node's own.
    pub(crate) fn read(paths: &Paths, policy: TlsPolicy) -> Result<Self, TlsError> {
        Self::read_from(&paths.pki(), "server", policy.clone()).or_else(|error| {
            let has_own = paths.pki().join("client.crt").exists();
            if has_own || !paths.api_server_pki().exists() {
                return Err(error);
            }
            Self::read_from(&paths.api_server_pki(), "client", policy)
        })
    }

    /// `server` names the pair of files with which the relay serves.
    fn read_from(pki: &Path, server: &str, policy: TlsPolicy) -> Result<Self, TlsError> {
        let read = |name: &str| {
            std::fs::read(pki.join(name)).map_err(|error| TlsError::Read(pki.join(name), error))
        };
        Ok(Self {
            ca: read("ca.crt")?,
            server: (read(&format!("{server}.crt"))?, read(&format!("{server}.key"))?),
            client: (read("client.crt")?, read("client.key")?),
            crl: pki.join(CRL_FILE).exists().then(|| read(CRL_FILE)).transpose()?,
            policy,
        })
    }

    /// `clients` learns which certificates are accepted and refused. `previous` is in use until now.
    pub(crate) fn parse(
        &self,
        clients: &Arc<Clients>,
        previous: Option<&Arc<Trust>>,
    ) -> Result<Tls, TlsError> {
        let mut client = tls::client_config(&self.ca, Some((&self.client.0, &self.client.1)))
            .map_err(|error| TlsError::Unusable("client", error))?;
        let plain_connector = Arc::new(client.clone()).into();
        client.alpn_protocols = vec![HTTP2.to_vec()];
        let acceptor = Arc::new(self.server(clients)?).into();
        let roots =
            Roots::from_pem(&self.ca).map_err(|error| TlsError::Unusable("client", error))?;
        let trust = Trust::new(roots, previous);
        Ok(Tls { acceptor, connector: Arc::new(client).into(), plain_connector, trust })
    }

    fn server(&self, clients: &Arc<Clients>) -> Result<ServerConfig, TlsError> {
        let (policy, unusable) = (&self.policy, |error| TlsError::Unusable("server", error));
        let roots = Roots::from_pem(&self.ca).map_err(unusable)?;
        let verifier = Verifier {
            subjects: roots.subjects(),
            roots,
            revoked: self.crl.as_deref().map_or(Some(Revoked::default()), Revoked::parse),
            hosts: policy.client_cert_allowed_hostname.clone(),
            clients: Arc::clone(clients),
        };
        let mut provider = tls::provider();
        let is_listed = |suite: &SupportedCipherSuite| is_listed(suite, &policy.cipher_suites);
        // rustls lacks only weaker suites than its own. If the list has no others, it is ignored,
        // because the API server would be left without etcd.
        if provider.cipher_suites.iter().any(|suite| suite.tls13().is_none() && is_listed(suite)) {
            // As in Go, the list does not apply to TLS 1.3.
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || is_listed(suite));
        }
        let of_12 = (policy.tls_min_version != "TLS1.3").then_some(&TLS12);
        let of_13 = (policy.tls_max_version != "TLS1.2").then_some(&TLS13);
        let own = tls::identity(&self.server.0, &self.server.1).map_err(unusable)?;
        let mut server = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&of_12.into_iter().chain(of_13).collect::<Vec<_>>())?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(own));
        server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
        // A resumed session would skip the verification of the client.
        (server.session_storage, server.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
        Ok(server)
    }
}

/// In Go, the ChaCha20 suites have a shorter name too.
fn is_listed(suite: &SupportedCipherSuite, listed: &[String]) -> bool {
    let name = suite.suite().as_str().unwrap_or_default();
    listed.iter().any(|it| it == name || *it == name.replace("POLY1305_SHA256", "POLY1305"))
}

#[derive(Debug)]
struct Verifier {
    roots: Roots,
    subjects: Vec<DistinguishedName>,
    /// `None` if the list cannot be parsed. etcd then refuses every client.
    revoked: Option<Revoked>,
    hosts: Vec<String>,
    clients: Arc<Clients>,
}

impl Verifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.roots.verify_etcd_client(leaf, others, &self.hosts, now)?;
        let revoked = self.revoked.as_ref().ok_or(CertRevocationListError::ParseError)?;
        revoked.refuse_listed(leaf, others)?;
        Ok(ClientCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, others, now)
            .inspect_err(|error| self.clients.record_verification(leaf, Some(error)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = tls::verify_tls12(message, leaf, signature);
        self.clients.record_verification(leaf, result.as_ref().err());
        result
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = tls::verify_tls13(message, leaf, signature);
        self.clients.record_verification(leaf, result.as_ref().err());
        result
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        tls::schemes()
    }
}
