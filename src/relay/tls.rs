//! TLS in both directions, from the node's certificates. Clients need a certificate of etcd's CA,
//! because any pod on the host's network reaches loopback.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(crate) const HTTP2: &[u8] = b"h2";

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, #[source] io::Error),
    #[error("a certificate or key is not in PEM format: {0}")]
    Pem(#[from] pem::Error),
    #[error("the certificates are unusable: {0}")]
    Rustls(#[from] rustls::Error),
    #[error("the CA is unusable: {0}")]
    Ca(#[from] VerifierBuilderError),
}

/// The files as they were read, so that a renewal is noticed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pem {
    ca: Vec<u8>,
    server: (Vec<u8>, Vec<u8>),
    client: (Vec<u8>, Vec<u8>),
}

#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) connector: TlsConnector,
    /// For connections that do not speak HTTP/2.
    pub(crate) plain_connector: TlsConnector,
}

impl Pem {
    pub(crate) fn read(pki: &Path) -> Result<Self, TlsError> {
        let read = |name: &str| {
            std::fs::read(pki.join(name)).map_err(|error| TlsError::Read(pki.join(name), error))
        };
        Ok(Self {
            ca: read("ca.crt")?,
            server: (read("server.crt")?, read("server.key")?),
            client: (read("client.crt")?, read("client.key")?),
        })
    }

    pub(crate) fn parse(&self) -> Result<Tls, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.ca)?);
        let roots = Arc::new(roots);
        let mut server = ServerConfig::builder()
            .with_client_cert_verifier(WebPkiClientVerifier::builder(Arc::clone(&roots)).build()?)
            .with_single_cert(
                certificates(&self.server.0)?,
                PrivateKeyDer::from_pem_slice(&self.server.1)?,
            )?;
        let mut client =
            ClientConfig::builder().with_root_certificates(roots).with_client_auth_cert(
                certificates(&self.client.0)?,
                PrivateKeyDer::from_pem_slice(&self.client.1)?,
            )?;
        let plain_connector = Arc::new(client.clone()).into();
        server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
        client.alpn_protocols = vec![HTTP2.to_vec()];
        let (acceptor, connector) = (Arc::new(server).into(), Arc::new(client).into());
        Ok(Tls { acceptor, connector, plain_connector })
    }
}

fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    CertificateDer::pem_slice_iter(text).collect()
}
