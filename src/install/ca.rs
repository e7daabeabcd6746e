//! Reads a CA in the forms that common tools write, and converts it to the one form that the controller and the agents take: PEM with
//! LF line ends, the signing certificate first, the key in PKCS#8.

use std::collections::HashSet;
use std::io::Read as _;
use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::KeyPair;
use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;
use yasna::models::ObjectIdentifier;

use super::error::InstallError;
use crate::{clock, pki};

/// Far more than any CA file; it keeps a wrong path such as a device from filling the memory.
const LARGEST_FILE: u64 = 1 << 20;
/// The agents refuse a longer bundle.
const LARGEST_BUNDLE: usize = 64 * 1024;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];

/// The content of the CA's Secret.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct CaPair {
    pub(super) cert: String,
    pub(super) key: String,
    /// The Secret's type, which cannot be changed once it exists.
    pub(super) secret_type: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CaError {
    #[error("no certificate found; expected PEM or DER (to unpack PKCS#12: openssl pkcs12 -in FILE -nodes -out ca.pem)")]
    NoCertificate,
    #[error("no private key found; name its file with --ca-key")]
    NoKey,
    #[error("the PEM data is damaged: {0}")]
    Damaged(String),
    #[error("the key is encrypted; decrypt it first: openssl pkey -in FILE -out ca-plain.key")]
    Encrypted,
    #[error(
        "the key cannot be used; expected an unencrypted RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519 private key"
    )]
    Unsupported,
    #[error("the key does not belong to the certificate {0}; name the key that this CA signs with")]
    Mismatch(String),
    #[error("the certificate {0} is not a CA; name the CA that signed boot etcd's certificates (its --trusted-ca-file)")]
    NotCa(String),
    #[error("the certificate expired on {0}; renew it with the same key: openssl x509 -in ca.crt -signkey ca.key -days 3650")]
    Expired(String),
    #[error("the bundle is larger than 64 KiB; leave out the CAs that etcd does not need to trust")]
    TooLarge,
    #[error("the operator cannot sign certificates with it: {0}")]
    CannotSign(String),
}

/// Why the CA's Secret stands in the way. The text follows the Secret's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SecretProblem {
    #[error("does not exist; pass --ca-cert and --ca-key with the CA that boot etcd trusts")]
    Missing,
    #[error(
        "holds a different CA, and members would not trust certificates of the new one; leave out --ca-cert and --ca-key to keep it. \
         To replace a CA that no member uses, see \"The CA\" in docs/install.md"
    )]
    Different,
    #[error("cannot be used (keys tls.crt and tls.key): {0}. To replace the Secret, see \"The CA\" in docs/install.md")]
    Unusable(CaError),
}

impl CaPair {
    /// Reads the files of `--ca-cert` and `--ca-key`.
    pub(super) fn read(cert_file: &Path, key_file: Option<&Path>) -> Result<Self, InstallError> {
        let cert = read_file("--ca-cert", cert_file)?;
        // A pipe can be read only once.
        let key = key_file.filter(|file| *file != cert_file).map(|file| read_file("--ca-key", file)).transpose()?;
        Self::parse(&cert, key.as_ref().unwrap_or(&cert)).and_then(Self::unexpired).map_err(|error| {
            let key_flag = key_file.map(|file| format!(" --ca-key {}", file.display())).unwrap_or_default();
            InstallError::Usage(format!("--ca-cert {}{key_flag}: {error}", cert_file.display()))
        })
    }

    fn parse(cert: &[u8], key: &[u8]) -> Result<Self, CaError> {
        let certificates = certificates(cert)?;
        let keys = keys(key)?;
        let parsed: Vec<_> = certificates.iter().filter_map(|der| Some((der, parse_x509_certificate(der).ok()?.1))).collect();
        let pairs = parsed.iter().flat_map(|(der, cert)| keys.iter().map(move |key| (*der, cert, key)));
        // A bundle may hold the CA both before and after a renewal. Of two that expire together, the first is kept.
        let own = pairs
            .rev()
            .filter(|(_, cert, key)| cert.public_key().subject_public_key.data.as_ref() == key.public_key_raw())
            .max_by_key(|(_, cert, _)| (cert.is_ca(), cert.validity().not_after.timestamp()));
        let Some((own_der, own_cert, key)) = own else {
            return Err(CaError::Mismatch(parsed.first().map(|(_, cert)| cert.subject().to_string()).unwrap_or_default()));
        };
        if !own_cert.is_ca() {
            return Err(CaError::NotCa(own_cert.subject().to_string()));
        }
        let is_own = |cert: &X509Certificate| cert.public_key() == own_cert.public_key() && cert.subject() == own_cert.subject();
        let mut seen = HashSet::new();
        let others = parsed.iter().filter(|(der, cert)| cert.is_ca() && !is_own(cert) && seen.insert(*der)).map(|(der, _)| *der);
        let cert: String = std::iter::once(own_der).chain(others).map(|der| encode("CERTIFICATE", der)).collect();
        if cert.len() > LARGEST_BUNDLE {
            return Err(CaError::TooLarge);
        }
        let pair = Self { cert, key: encode("PRIVATE KEY", key.serialized_der()), secret_type: "kubernetes.io/tls".into() };
        pair.check_signing(own_cert.subject().as_raw())?;
        Ok(pair)
    }

    /// Signs a certificate as the controller will. Peers find the CA by the issuer's name, byte for byte.
    fn check_signing(&self, subject: &[u8]) -> Result<(), CaError> {
        let signed = pki::Ca::from_pem("the files", &self.cert, &self.key).and_then(|ca| ca.client("check", clock::now_ms()));
        let (leaf, _) = signed.map_err(|error| CaError::CannotSign(error.to_string()))?;
        let leaf = certificates(leaf.as_bytes())?;
        if leaf.iter().any(|der| parse_x509_certificate(der).is_ok_and(|(_, leaf)| leaf.issuer().as_raw() == subject)) {
            return Ok(());
        }
        Err(CaError::CannotSign(
            "its subject repeats an attribute, such as DC or OU; give boot etcd a CA with a simple subject".into(),
        ))
    }

    fn expires(&self) -> i64 {
        pki::validity(&self.cert).map_or(0, |validity| validity.end)
    }

    fn unexpired(self) -> Result<Self, CaError> {
        let expires_ms = u64::try_from(self.expires()).unwrap_or(0).saturating_mul(1000);
        if expires_ms < clock::now_ms() { Err(CaError::Expired(clock::rfc3339(expires_ms))) } else { Ok(self) }
    }
}

/// What to write into the Secret, if anything. An existing CA is only ever renewed or converted, never replaced by another one.
pub(super) fn to_write(given: Option<CaPair>, secret: Option<&Value>) -> Result<Option<CaPair>, SecretProblem> {
    let Some(secret) = secret else { return given.map(Some).ok_or(SecretProblem::Missing) };
    let secret: Secret = serde_json::from_value(secret.clone()).unwrap_or_default();
    let field =
        |name: &str| secret.data.as_ref().and_then(|data| data.get(name)).map(|bytes| bytes.0.as_slice()).unwrap_or_default();
    let (cert, key) = (field("tls.crt"), field("tls.key"));
    let existing = CaPair::parse(cert, key).map_err(SecretProblem::Unusable)?;
    let merged = match given {
        Some(given) if !pki::is_same(&given.cert, &existing.cert) => return Err(SecretProblem::Different),
        // Reading both as one bundle picks the certificate that expires later, and keeps every other CA that etcd trusts.
        Some(given) => {
            CaPair::parse(format!("{}{}", existing.cert, given.cert).as_bytes(), key).map_err(SecretProblem::Unusable)?
        }
        None => existing.clone(),
    };
    if merged == existing && is_usable_as_it_is(cert, key) {
        return Ok(None);
    }
    Ok(Some(CaPair { secret_type: secret.type_.clone().unwrap_or(merged.secret_type), ..merged }))
}

/// Whether both the controller and the agents take these bytes.
fn is_usable_as_it_is(cert: &[u8], key: &[u8]) -> bool {
    let (cert, key) = (String::from_utf8_lossy(cert), String::from_utf8_lossy(key));
    cert.trim_start().starts_with("-----BEGIN CERTIFICATE-----")
        && cert.chars().all(|c| c == '\n' || (' '..='~').contains(&c))
        // The certificate is copied into every EtcdMember.
        && !cert.contains("PRIVATE KEY")
        && pki::Ca::from_pem("the Secret", &cert, &key).is_ok()
}

fn read_file(flag: &str, path: &Path) -> Result<Vec<u8>, InstallError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(LARGEST_FILE).read_to_end(&mut bytes))
        .map_err(|error| InstallError::Usage(format!("{flag} {}: {error}", path.display())))?;
    Ok(bytes)
}

/// The PEM blocks of a file; none if it is DER.
fn blocks(bytes: &[u8]) -> Result<Vec<Pem>, CaError> {
    // Dropping what is not ASCII text takes care of byte order marks, UTF-16 and CRLF at once.
    let text: String = bytes.iter().filter(|byte| matches!(byte, b'\n' | b' '..=b'~')).map(|byte| char::from(*byte)).collect();
    let text: String = text.lines().map(|line| format!("{}\n", line.trim())).collect();
    let blocks = pem::parse_many(&text).map_err(|error| CaError::Damaged(error.to_string()))?;
    if blocks.len() < text.matches("-----BEGIN ").count() {
        return Err(CaError::Damaged("a block has no END line".into()));
    }
    Ok(blocks)
}

fn certificates(bytes: &[u8]) -> Result<Vec<Vec<u8>>, CaError> {
    // OpenSSL's TRUSTED CERTIFICATE has trust settings after the certificate.
    let leading = |der: &[u8]| Some(der.strip_suffix(parse_x509_certificate(der).ok()?.0)?.to_vec());
    let blocks = blocks(bytes)?;
    let found: Vec<Vec<u8>> = if blocks.is_empty() {
        leading(bytes).into_iter().collect()
    } else {
        let each = blocks.iter().filter(|block| block.tag().ends_with("CERTIFICATE")).map(|block| leading(block.contents()));
        each.collect::<Option<_>>().ok_or_else(|| CaError::Damaged("a certificate cannot be parsed".into()))?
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

/// Tries the key as PKCS#8, and wrapped as PKCS#1 and SEC1 keys are in PKCS#8. DER has no label that would tell which it is.
fn key_pair(der: &[u8]) -> Option<KeyPair> {
    let wrapped = [(RSA, None), (EC, Some(P256)), (EC, Some(P384))].map(|(algorithm, curve)| {
        yasna::construct_der(|writer| {
            writer.write_sequence(|info| {
                info.next().write_u8(0);
                info.next().write_sequence(|identifier| {
                    identifier.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                    match curve {
                        Some(curve) => identifier.next().write_oid(&ObjectIdentifier::from_slice(curve)),
                        None => identifier.next().write_null(),
                    }
                });
                info.next().write_bytes(der);
            });
        })
    });
    std::iter::once(der).chain(wrapped.iter().map(Vec::as_slice)).find_map(|pkcs8| KeyPair::try_from(pkcs8).ok())
}

fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
