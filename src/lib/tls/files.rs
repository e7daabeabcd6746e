//! Reads certificates, keys and revocation lists.

use std::collections::HashSet;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;
use x509_parser::x509::X509Version;

use crate::{TlsError, pem_file, provider};

pub(crate) fn certificates(text: &[u8]) -> Vec<CertificateDer<'static>> {
    pem_file::blocks(text, "CERTIFICATE").into_iter().map(CertificateDer::from).collect()
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let is_well_formed = |certificate: &X509Certificate| {
        certificate.signature_algorithm == certificate.signature
            && certificate.extensions_map().is_ok()
            && (certificate.version == X509Version::V3 || certificate.extensions().is_empty())
    };
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) if is_well_formed(&certificate) => Ok(certificate),
        Ok(_) | Err(_) => Err(CertificateError::BadEncoding),
    }
}

/// A certificate, any intermediates after it, and its key, in PEM. One file may hold all of them.
///
/// # Errors
/// If they cannot be used, or do not belong together.
pub fn identity(chain: &[u8], key: &[u8]) -> Result<SingleCertAndKey, TlsError> {
    let chain = certificates(chain);
    let leaf = chain.first().and_then(|leaf| parse(leaf).ok()).ok_or(TlsError::NoCertificate)?;
    let der = pem_file::first(key, "PRIVATE KEY").ok_or(TlsError::NoKey)?;
    // Go detects a key's format from its content, and not from its PEM label.
    let forms = [
        PrivateKeyDer::Pkcs8(der.clone().into()),
        PrivateKeyDer::Pkcs1(der.clone().into()),
        PrivateKeyDer::Sec1(der.into()),
    ];
    let load = |form| provider().key_provider.load_private_key(form).ok();
    let key = forms.into_iter().find_map(load).ok_or(TlsError::Key)?;
    if key.public_key().is_some_and(|public| *public != *leaf.public_key().raw) {
        return Err(TlsError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key).into())
}

/// The serial numbers in a certificate revocation list. Like etcd, this looks at neither the list's
/// signature nor its dates.
#[derive(Debug, Default)]
pub struct Revoked(HashSet<BigUint>);

impl Revoked {
    /// Reads a list in DER or PEM.
    #[must_use]
    pub fn parse(file: &[u8]) -> Option<Self> {
        let block = pem_file::first(file, "X509 CRL");
        let (_, list) = x509_parser::parse_x509_crl(block.as_deref().unwrap_or(file)).ok()?;
        Some(Self(
            list.iter_revoked_certificates().map(|revoked| revoked.serial().clone()).collect(),
        ))
    }

    /// Whether the certificate's serial number is listed.
    #[must_use]
    pub fn contains(&self, certificate: &[u8]) -> bool {
        parse(certificate).is_ok_and(|certificate| self.0.contains(&certificate.serial))
    }
}

/// When a certificate in DER expires, in seconds since 1970.
#[must_use]
pub fn expiry(certificate: &[u8]) -> Option<i64> {
    parse(certificate).ok().map(|certificate| certificate.validity().not_after.timestamp())
}

/// When each certificate in a PEM file expires, in seconds since 1970.
#[must_use]
pub fn expiries(file: &[u8]) -> Vec<i64> {
    certificates(file).iter().filter_map(|certificate| expiry(certificate)).collect()
}
