//! Verifies the signatures of certificates and handshakes. rustls's own functions parse the
//! certificate again, and refuse version 1.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::certificate::X509Certificate;

use crate::files::parse;
use crate::provider;

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

/// The schemes with which a peer may sign a handshake.
#[must_use]
pub fn schemes() -> Vec<SignatureScheme> {
    algorithms().supported_schemes()
}

/// Verifies that the peer of a TLS 1.3 handshake has the certificate's key.
///
/// # Errors
/// If the signature cannot be verified with that key.
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse(certificate)?.tbs_certificate.subject_pki.raw;
    verify_tls13_signature_with_raw_key(message, &key.into(), signed, &algorithms())
}

/// The same for TLS 1.2, in which a scheme does not name the curve.
///
/// # Errors
/// If the signature cannot be verified with that key.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let of_scheme = algorithms().mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let candidates = of_scheme.flat_map(|(_, algorithms)| *algorithms);
    verify(candidates, &parse(certificate)?, message, signed.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

pub(crate) fn verify_issued(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let named = field(certificate.as_raw(), 1)?;
    let candidates = algorithms().all.iter().filter(|known| *known.signature_alg_id() == *named);
    let signed = &certificate.tbs_certificate;
    let signature = &certificate.signature_value;
    verify(candidates, issuer, signed.as_ref(), &signature.data)
}

/// Verifies with the first of the algorithms that is for the signer's kind of key.
fn verify(
    mut algorithms: impl Iterator<Item = &'static &'static dyn SignatureVerificationAlgorithm>,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = signer.public_key();
    let kind = field(key.raw, 0)?;
    #[allow(deprecated, reason = "its successor prints every supported algorithm in hex")]
    let algorithm = algorithms
        .find(|algorithm| *algorithm.public_key_alg_id() == *kind)
        .ok_or(CertificateError::UnsupportedSignatureAlgorithm)?;
    let result = algorithm.verify_signature(&key.subject_public_key.data, message, signature);
    result.map_err(|_| CertificateError::BadSignature)
}

/// The contents of a field of a DER sequence.
fn field(sequence: &[u8], index: usize) -> Result<&[u8], CertificateError> {
    let next = |der| Any::from_der(der).map_err(|_| CertificateError::BadEncoding);
    let mut rest = next(sequence)?.1.data;
    for _ in 0..index {
        rest = next(rest)?.0;
    }
    Ok(next(rest)?.1.data)
}
