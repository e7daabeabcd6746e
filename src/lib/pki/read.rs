//! Reads a CA in the forms that common tools write, and converts it to one form: PEM with LF line
//! ends, the signing certificate first, the key in PKCS#8.

use std::collections::HashSet;

use etcd_operator_tls::pem_file::{self, Pem, PemError, encode};
use rcgen::{KeyPair, PublicKeyData as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;
use yasna::models::ObjectIdentifier;

/// The agents refuse a longer bundle.
const LARGEST_BUNDLE: usize = 64 * 1024;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];

/// Why a certificate and a key are not a usable CA.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum CaError {
    #[error(
        "no certificate found; expected PEM or DER (to unpack PKCS#12: openssl pkcs12 -in FILE \
         -nodes -out ca.pem)"
    )]
    NoCertificate,
    #[error(
        "no private key found; name its file with --ca-key, or store it as tls.key in the Secret"
    )]
    NoKey,
    #[error("the PEM data is damaged: {0}")]
    Damaged(String),
    #[error("the key is encrypted; decrypt it first: openssl pkey -in FILE -out ca-plain.key")]
    Encrypted,
    #[error(
        "the key cannot be used; expected an unencrypted RSA (2048 to 4096 bits), ECDSA (P-256, \
         P-384) or Ed25519 private key"
    )]
    Unsupported,
    #[error("the key does not belong to the certificate {0}; name the key that this CA signs with")]
    Mismatch(String),
    #[error(
        "the certificate {0} is not a CA; name the CA that signed boot etcd's certificates (its \
         --trusted-ca-file)"
    )]
    NotCa(String),
    #[error(
        "the extended key usage of the CA {0} rules out servers or clients, and etcd needs both; \
         use a CA with serverAuth and clientAuth, or without that extension"
    )]
    Restricted(String),
    #[error(
        "the key usage of the CA {0} lacks keyCertSign, so etcd would refuse what it signs; use a \
         CA with that key usage, or without that extension"
    )]
    MayNotSign(String),
    #[error(
        "etcd cannot read the certificate {0}, and would not start; create that certificate again \
         with a positive serial number, and with no extension twice (in OpenSSL 1.1.1, -addext \
         repeats the default extensions)"
    )]
    Unreadable(String),
    #[error(
        "the certificate expired on {0}; renew it with the same key: openssl x509 -in ca.crt \
         -signkey ca.key -days 3650"
    )]
    Expired(String),
    #[error("the bundle is larger than 64 KiB; leave out the CAs that etcd does not need to trust")]
    TooLarge,
}

/// A CA in normalized form.
pub struct Parsed {
    /// The signing certificate, followed by the other CAs of the bundle.
    pub bundle: String,
    /// The signing certificate in DER.
    pub(super) der: Vec<u8>,
    pub(super) key: KeyPair,
}

impl Parsed {
    /// Reads the certificates and the key.
    ///
    /// # Errors
    /// When they are not a usable CA.
    pub fn new(cert: &[u8], key: &[u8]) -> Result<Self, CaError> {
        let certificates = certificates(cert)?;
        let mut keys = keys(key)?;
        let parsed: Vec<_> = certificates
            .iter()
            .filter_map(|der| Some((der, parse_x509_certificate(der).ok()?.1)))
            .collect();
        let pairs = parsed
            .iter()
            .flat_map(|(der, cert)| keys.iter().enumerate().map(move |key| (*der, cert, key)));
        // A bundle may hold the CA both before and after a renewal. Of two that expire together,
        // the first is kept.
        let own = pairs
            .rev()
            .filter(|(_, cert, (_, key))| {
                cert.public_key().subject_public_key.data.as_ref() == key.public_key_raw()
            })
            .max_by_key(|(_, cert, _)| (is_ca(cert), cert.validity().not_after.timestamp()));
        let Some((own_der, own_cert, (key, _))) = own else {
            return Err(CaError::Mismatch(
                parsed.first().map(|(_, cert)| cert.subject().to_string()).unwrap_or_default(),
            ));
        };
        if !is_ca(own_cert) {
            return Err(CaError::NotCa(own_cert.subject().to_string()));
        }
        if !signs_for_servers_and_clients(own_cert) {
            return Err(CaError::Restricted(own_cert.subject().to_string()));
        }
        if !may_sign_certificates(own_cert) {
            return Err(CaError::MayNotSign(own_cert.subject().to_string()));
        }
        let is_own = |cert: &X509Certificate| {
            cert.public_key() == own_cert.public_key() && cert.subject() == own_cert.subject()
        };
        let mut seen = HashSet::new();
        let others = parsed
            .iter()
            .filter(|(der, cert)| is_ca(cert) && !is_own(cert) && seen.insert(*der))
            .map(|(der, _)| *der);
        let bundle: String =
            std::iter::once(own_der).chain(others).map(|der| encode("CERTIFICATE", der)).collect();
        if bundle.len() > LARGEST_BUNDLE {
            return Err(CaError::TooLarge);
        }
        Ok(Self { bundle, der: own_der.clone(), key: keys.swap_remove(key) })
    }

    /// The key in PKCS#8 form.
    pub fn key_pem(&self) -> String {
        encode("PRIVATE KEY", self.key.serialized_der())
    }

    /// Whether `text` can be kept unchanged: the agents and etcd accept it, and it starts with the
    /// signing certificate.
    pub fn is_kept(&self, text: &str) -> bool {
        text.len() <= LARGEST_BUNDLE
            && text.trim_start().starts_with("-----BEGIN CERTIFICATE-----")
            && text.chars().all(|c| c == '\n' || (' '..='~').contains(&c))
            && text.lines().all(is_readable_by_go)
            // The text is copied into every EtcdMember.
            && !text.contains("PRIVATE KEY")
            && pem_file::first(text.as_bytes(), "CERTIFICATE").is_some_and(|first| first == self.der)
    }
}

/// Go skips a certificate whose BEGIN or END is not alone on its line, as after `cat` of a file
/// without a final newline.
fn is_readable_by_go(line: &str) -> bool {
    let is_boundary = line.contains("-----BEGIN") || line.contains("-----END");
    !is_boundary
        || matches!(line.trim_end(), "-----BEGIN CERTIFICATE-----" | "-----END CERTIFICATE-----")
}

fn may_sign_certificates(cert: &X509Certificate<'_>) -> bool {
    let usage = cert.key_usage().ok().flatten().map(|extension| extension.value);
    usage.is_none_or(|usage| usage.flags == 0 || usage.key_cert_sign())
}

/// A self-issued certificate of X.509 version 1 counts as a CA. That version has no CA flag, and
/// etcd trusts such a certificate in its CA file.
fn is_ca(cert: &X509Certificate<'_>) -> bool {
    cert.is_ca() || cert.version == X509Version::V1 && cert.subject() == cert.issuer()
}

/// Go applies the extended key usage of a CA to all that it has signed.
fn signs_for_servers_and_clients(cert: &X509Certificate<'_>) -> bool {
    let usage = cert.extended_key_usage().ok().flatten().map(|extension| extension.value);
    usage.is_none_or(|usage| usage.any || usage.server_auth && usage.client_auth)
}

/// The PEM blocks of a file; none if it is DER.
fn blocks(bytes: &[u8]) -> Result<Vec<Pem>, CaError> {
    let blocks: Result<_, _> = pem_file::every_block(bytes).into_iter().collect();
    blocks.map_err(|error| match error {
        PemError::MalformedFraming => CaError::Damaged("a block has no END line".into()),
        // The library's messages quote the block, which may be a private key.
        _ => CaError::Damaged("a block has an invalid line; copy the file again".into()),
    })
}

fn certificates(bytes: &[u8]) -> Result<Vec<Vec<u8>>, CaError> {
    // OpenSSL's TRUSTED CERTIFICATE has trust settings after the certificate.
    let leading =
        |der: &[u8]| Some(der.strip_suffix(parse_x509_certificate(der).ok()?.0)?.to_vec());
    let blocks = blocks(bytes)?;
    let found: Vec<Vec<u8>> = if blocks.is_empty() {
        leading(bytes).into_iter().collect()
    } else {
        let each = blocks
            .iter()
            .filter(|block| block.tag().ends_with("CERTIFICATE"))
            .map(|block| leading(block.contents()));
        each.collect::<Option<_>>()
            .ok_or_else(|| CaError::Damaged("a certificate cannot be parsed".into()))?
    };
    if found.is_empty() { Err(CaError::NoCertificate) } else { Ok(found) }
}

fn keys(bytes: &[u8]) -> Result<Vec<KeyPair>, CaError> {
    let blocks = blocks(bytes)?;
    if blocks.is_empty() {
        let error = if certificates(bytes).is_ok() { CaError::NoKey } else { CaError::Unsupported };
        return key_pair(bytes).map(|key| vec![key]).ok_or(error);
    }
    let keys = blocks.iter().filter(|block| block.tag().ends_with("PRIVATE KEY")).map(|block| {
        if block.tag().starts_with("ENCRYPTED") || block.headers().get("DEK-Info").is_some() {
            return Err(CaError::Encrypted);
        }
        key_pair(block.contents()).ok_or(CaError::Unsupported)
    });
    let keys: Vec<KeyPair> = keys.collect::<Result<_, _>>()?;
    if keys.is_empty() { Err(CaError::NoKey) } else { Ok(keys) }
}

/// The ID of the CA to which a private key belongs, if the file has a usable key.
#[must_use]
pub fn key_id(key: &[u8]) -> Option<String> {
    Some(etcd_operator_tls::public_key_id(&keys(key).ok()?.first()?.subject_public_key_info()))
}

/// Tries the key as PKCS#8, and wrapped as PKCS#1 and SEC1 keys are in PKCS#8. DER has no label
/// that would tell which it is.
fn key_pair(der: &[u8]) -> Option<KeyPair> {
    let wrapped = [(RSA, None), (EC, Some(P256)), (EC, Some(P384))].map(|(algorithm, curve)| {
        yasna::construct_der(|writer| {
            writer.write_sequence(|info| {
                info.next().write_u8(0);
                info.next().write_sequence(|identifier| {
                    identifier.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                    match curve {
                        Some(curve) => {
                            identifier.next().write_oid(&ObjectIdentifier::from_slice(curve))
                        }
                        None => identifier.next().write_null(),
                    }
                });
                info.next().write_bytes(der);
            });
        })
    });
    std::iter::once(der)
        .chain(wrapped.iter().map(Vec::as_slice))
        .find_map(|pkcs8| KeyPair::try_from(pkcs8).ok())
}

/// Reads a certificate or key file. The limit keeps a wrong path, such as a device, from filling
/// the memory.
pub fn read_file(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}
