//! TLS between two clients of one etcd. Each end presents its client certificate, which has no
//! address in it, and accepts exactly the certificates that etcd accepts from a client.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

use crate::{Revoked, Roots, TlsError, Usage, has_name};

/// The configurations of both ends, from the CA, and this end's certificate and key, in PEM.
/// `allowed_hosts` is etcd's `--client-cert-allowed-hostname`; an empty list allows every name.
///
/// # Errors
/// If they cannot be used.
pub fn between_clients(
    ca: &[u8],
    (certificate, key): (&[u8], &[u8]),
    revoked: Revoked,
    allowed_hosts: Vec<String>,
) -> Result<(ClientConfig, ServerConfig), TlsError> {
    let verifier = Arc::new(Verifier { roots: Roots::from_pem(ca)?, revoked, allowed_hosts });
    let server = ServerConfig::builder_with_provider(Arc::new(crate::provider()))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::<Verifier>::clone(&verifier))
        .with_cert_resolver(Arc::new(crate::identity(certificate, key)?));
    Ok((crate::config(verifier, Some((certificate, key)))?, server))
}

impl Roots {
    /// Verifies a client's certificate as etcd does with `--client-cert-allowed-hostname`. An empty
    /// list allows every name.
    ///
    /// # Errors
    /// If the chain is not valid for a client, or the certificate has none of the names.
    pub fn verify_etcd_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        allowed_hosts: &[String],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify(leaf, intermediates, Usage::Client, now)?;
        if !allowed_hosts.is_empty() && !allowed_hosts.iter().any(|host| has_name(leaf, host)) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(())
    }
}

impl Revoked {
    /// Checks every certificate that a client has sent.
    ///
    /// # Errors
    /// If one of them is revoked.
    pub fn refuse_listed(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if intermediates.iter().chain([leaf]).any(|sent| self.contains(sent)) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Verifier {
    roots: Roots,
    revoked: Revoked,
    allowed_hosts: Vec<String>,
}

impl Verifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.roots.verify_etcd_client(leaf, intermediates, &self.allowed_hosts, now)?;
        self.revoked.refuse_listed(leaf, intermediates)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crate::verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    #[test]
    fn a_certificate_without_a_name_that_etcd_allows_is_refused() {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "ca");
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let params = CertificateParams::new(["backup.test".to_owned()]).unwrap();
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &ca).unwrap();
        for (allowed, is_accepted) in
            [(&[][..], true), (&["backup.test"], true), (&["api.test"], false)]
        {
            let verifier = Verifier {
                roots: Roots::from_pem(ca.pem().as_bytes()).unwrap(),
                revoked: Revoked::default(),
                allowed_hosts: allowed.iter().map(ToString::to_string).collect(),
            };
            let verified = verifier.verify(leaf.der(), &[], UnixTime::now());
            assert_eq!(verified.is_ok(), is_accepted, "{allowed:?}: {verified:?}");
        }
    }
}
