//! TLS with the certificates and keys that etcd, etcdctl and kubectl take.
//!
//! rustls verifies certificates by the rules of the web's PKI, which refuse much that `openssl`
//! writes by default, such as X.509 version 1 or a leaf with `CA:TRUE`. This crate applies the
//! rules of Go's `crypto/x509` instead. All cryptography is still that of rustls and ring.

mod bundle;
mod chain;
mod der;
mod files;
mod insecure;
mod mutual;
mod names;
pub mod pem_file;
mod signature;
mod syntax;

use std::path::PathBuf;
use std::sync::Arc;

pub use bundle::{
    ca_id, ca_ids, ca_with_id, first_unreadable, is_removal, is_renewal, issuer_ids, public_key_id,
    verify_client,
};
pub use chain::{Roots, Usage};
pub use files::{Revoked, expiries, expiry, identity};
pub use mutual::between_clients;
pub use names::{has_name, subject};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
pub use signature::{schemes, verify_tls12, verify_tls13};

/// Why certificates or a key cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum TlsError {
    #[error("the CA file has no certificate in PEM format")]
    NoCa,
    #[error("the certificate file has no certificate in PEM format")]
    NoCertificate,
    #[error("the key file has no private key in PEM format")]
    NoKey,
    #[error(
        "the private key cannot be used; expected an unencrypted RSA (2048 to 4096 bits), ECDSA \
         (P-256, P-384) or Ed25519 key"
    )]
    Key,
    #[error("the private key does not belong to the certificate")]
    Mismatch,
    #[error(transparent)]
    Rustls(#[from] Error),
}

/// The one provider of cryptography.
#[must_use]
#[allow(deprecated, reason = "ring has no post-quantum key exchange; docs/security.md says so")]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// Makes [`provider`] the one that libraries use in this process. A second call does nothing.
pub fn install_provider() {
    let _ = provider().install_default();
}

/// The configuration of a client, from the CA, and its certificate and key if it has any, in PEM.
///
/// # Errors
/// If they cannot be used.
pub fn client_config(ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<ClientConfig, TlsError> {
    config(Arc::new(ServerVerifier { roots: Roots::from_pem(ca)?, file: None }), own)
}

/// Like [`client_config`], for a client that accepts any server.
///
/// # Errors
/// If its certificate and key cannot be used.
pub fn insecure_client_config(own: Option<(&[u8], &[u8])>) -> Result<ClientConfig, TlsError> {
    config(Arc::new(insecure::AnyServer), own)
}

fn config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, TlsError> {
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let Some((certificate, key)) = own else { return Ok(config.with_no_client_auth()) };
    let own: SingleCertAndKey = identity(certificate, key)?;
    Ok(config.with_client_cert_resolver(Arc::new(own)))
}

/// Verifies a server's certificate and name.
#[derive(Debug)]
pub struct ServerVerifier {
    /// The trusted CAs.
    pub roots: Roots,
    /// A file whose CAs replace them while it can be read, so that a rotation takes effect.
    pub file: Option<PathBuf>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let read = |file| Roots::from_pem(&std::fs::read(file).ok()?).ok();
        let current = self.file.as_ref().and_then(read);
        current.as_ref().unwrap_or(&self.roots).verify(leaf, intermediates, Usage::Server, now)?;
        if has_name(leaf, &name.to_str()) {
            return Ok(ServerCertVerified::assertion());
        }
        let expected = name.to_owned();
        let presented = names::listed(leaf);
        Err(CertificateError::NotValidForNameContext { expected, presented }.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
