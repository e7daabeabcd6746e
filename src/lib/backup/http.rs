//! The HTTP client for object stores and signed URLs: which certificates it trusts, and where it
//! connects.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use etcd_operator_tls::pem_file;
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::ClientBuilder;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// For a cloud's metadata service, which is either local or absent.
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause within a response. An upload part of 8 MiB must be sent within this time too.
/// A complete response has no limit, because a backup may have gigabytes.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// When the public root CAs are trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublicCas {
    Always,
    UnlessCaGiven,
}

/// Why TLS cannot be configured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("the CA contains no certificate in PEM format")]
    NoCertificate,
    #[error(transparent)]
    Verifier(#[from] rustls::client::VerifierBuilderError),
    #[error(transparent)]
    Config(#[from] rustls::Error),
}

/// The connection settings for a store.
#[derive(Clone, Debug)]
pub(crate) struct Http {
    tls: ClientConfig,
    /// A host name that is not resolved, and its address.
    fixed: Option<(String, IpAddr)>,
    requires_tls: bool,
}

impl Http {
    /// Trusts the certificates in `ca`, and the public CAs as `public` says.
    pub(crate) fn new(ca: Option<&[u8]>, public: PublicCas) -> Result<Self, TlsError> {
        let given = pem_file::blocks(ca.unwrap_or_default(), "CERTIFICATE");
        let given = Vec::from_iter(given.into_iter().map(CertificateDer::from));
        let mut roots = RootCertStore::empty();
        let (usable, _) = roots.add_parsable_certificates(given.iter().cloned());
        if ca.is_some() && usable == 0 {
            return Err(TlsError::NoCertificate);
        }
        if ca.is_none() || public == PublicCas::Always {
            // The image has no CAs of its own.
            roots.add_parsable_certificates(
                webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().cloned(),
            );
        }
        let provider = Arc::new(etcd_operator_tls::provider());
        let chains =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                .build();
        let verifier = Verifier { chains: chains?, given };
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Self { tls: config.with_no_client_auth(), fixed: None, requires_tls: true })
    }

    /// Connects to `address`, if there is one, for the host of `url`. Unless that URL is `http://`, no
    /// redirect leads to a connection without TLS.
    pub(crate) fn for_url(self, url: &str, address: Option<IpAddr>) -> Self {
        let host = reqwest::Url::parse(url).ok().and_then(|url| url.host_str().map(str::to_owned));
        Self { fixed: host.zip(address), requires_tls: !url.starts_with("http://"), ..self }
    }

    pub(crate) fn builder(&self) -> ClientBuilder {
        let builder = ClientBuilder::new()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(self.requires_tls)
            .http1_only();
        let builder = builder.user_agent(concat!("etcd-operator/", env!("CARGO_PKG_VERSION")));
        let builder = builder.connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
        match &self.fixed {
            // Port 0 stands for the URL's.
            Some((host, address)) => builder.resolve(host, SocketAddr::new(*address, 0)),
            None => builder,
        }
    }
}

impl HttpConnector for Http {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // Given default options, the library allows plain HTTP only for the metadata services of
        // workload identity.
        let is_metadata = options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .is_some_and(|allowed| allowed == "true");
        let builder = self.builder();
        let builder = if is_metadata {
            builder.https_only(false).connect_timeout(METADATA_CONNECT_TIMEOUT)
        } else {
            builder
        };
        builder
            .build()
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}

/// Also accepts a server that presents one of the given CA certificates itself, as Go and curl do.
/// That is what a single `openssl req -x509` makes.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    given: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.chains.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            // webpki reports this only after it has checked the validity period.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(why)))
                if matches!(why.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
                    && self.given.contains(end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
                    .map(|()| ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
