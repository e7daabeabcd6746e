//! The CAs in a CA file: their IDs, what they have signed, and how the file has changed.

use std::time::Duration;

use etcd_operator_types::Sha256;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::certificate::X509Certificate;

use crate::files::{certificates, parse};
use crate::{Roots, Usage, chain, pem_file, signature};

/// The ID of a certificate in DER: the first 16 hexadecimal digits of the SHA-256 of its public
/// key. A CA keeps its ID when it is renewed. Subjects would not do, because a new CA often has the
/// subject of the old one.
#[must_use]
pub fn ca_id(der: &[u8]) -> Option<String> {
    parse(der).ok().as_ref().map(id)
}

fn id(certificate: &X509Certificate<'_>) -> String {
    public_key_id(certificate.public_key().raw)
}

/// The ID of the CA that has this SubjectPublicKeyInfo in DER: see [`ca_id`].
#[must_use]
pub fn public_key_id(public_key: &[u8]) -> String {
    let hash = Sha256::digest(public_key);
    let leading = hash.first_chunk().copied().unwrap_or_default();
    format!("{:016x}", u64::from_be_bytes(leading))
}

/// The IDs of the certificates in a PEM file, in their order, and each ID once.
#[must_use]
pub fn ca_ids(file: &[u8]) -> Vec<String> {
    let mut ids = Vec::new();
    for id in certificates(file).iter().filter_map(|der| ca_id(der)) {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    ids
}

/// The certificates of a PEM file that have this ID, in PEM.
#[must_use]
pub fn ca_with_id(file: &[u8], wanted: &str) -> String {
    certificates(file)
        .iter()
        .filter(|der| ca_id(der).is_some_and(|id| id == wanted))
        .map(|der| pem_file::encode("CERTIFICATE", der))
        .collect()
}

/// The IDs of the CAs in `ca_file` from which the first certificate of `file` descends, beginning
/// with the CA that has signed it. Only names and signatures count, so an expired certificate has
/// issuers too.
#[must_use]
pub fn issuer_ids(file: &[u8], ca_file: &[u8]) -> Vec<String> {
    let first = certificates(file).into_iter().next();
    let all = certificates(ca_file);
    let mut candidates = Vec::from_iter(all.iter().filter_map(|der| parse(der).ok()));
    let mut chain = Vec::from_iter(first.iter().filter_map(|der| parse(der).ok()));
    let has_signed = |issuer: &X509Certificate<'_>, signed: &X509Certificate<'_>| {
        issuer.subject().as_raw() == signed.issuer().as_raw()
            && signature::verify_issued(signed, issuer).is_ok()
    };
    let mut ids = Vec::new();
    while let Some(next) =
        candidates.iter().position(|issuer| chain.iter().any(|link| has_signed(issuer, link)))
    {
        let issuer = candidates.remove(next);
        if !ids.contains(&id(&issuer)) {
            ids.push(id(&issuer));
        }
        chain.push(issuer);
    }
    ids
}

/// The subject of the first certificate in a PEM file that Go 1.23 and later cannot parse. etcd
/// does not start with such a certificate in its CA file.
#[must_use]
pub fn first_unreadable(file: &[u8]) -> Option<String> {
    let has_negative_serial = |certificate: &X509Certificate<'_>| {
        certificate.raw_serial().first().is_some_and(|byte| byte & 0x80 != 0)
    };
    let is_readable = |der: &[u8]| chain::parse(der).is_ok_and(|read| !has_negative_serial(&read));
    let unreadable = certificates(file).into_iter().find(|der| !is_readable(der))?;
    let leniently = x509_parser::parse_x509_certificate(&unreadable);
    Some(leniently.map(|(_, read)| read.subject().to_string()).unwrap_or_default())
}

/// Verifies a client's certificate in PEM as etcd would, at `now` in seconds since 1970.
///
/// # Errors
/// If no valid chain leads to a CA in `ca_file`.
pub fn verify_client(file: &[u8], ca_file: &[u8], now: u64) -> Result<(), CertificateError> {
    let leaf = certificates(file).into_iter().next().ok_or(CertificateError::BadEncoding)?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    Roots(certificates(ca_file)).verify(&leaf, &[], Usage::Client, now)
}

/// Whether a CA file was renewed or extended: it has other certificates than `old`, and for each of
/// those one with the same subject and key that is valid at `now`. Whatever `old` verifies at that
/// time, `new` verifies too.
#[must_use]
pub fn is_renewal(old: &[u8], new: &[u8], now: i64) -> bool {
    let known = certificates(old);
    removed_count(old, new, now) == Some(0)
        && certificates(new).iter().any(|der| !known.contains(der))
}

/// Whether a CA file has lost some of its CAs, but not all.
#[must_use]
pub fn is_removal(old: &[u8], new: &[u8], now: i64) -> bool {
    removed_count(old, new, now).is_some_and(|count| count > 0)
}

/// The number of certificates whose key `new` lacks. `None` if no CA stays, or if one that stays has
/// neither its old certificate nor a valid one with the same subject.
fn removed_count(old: &[u8], new: &[u8], now: i64) -> Option<usize> {
    let new_ids = ca_ids(new);
    let old = certificates(old);
    let new = certificates(new);
    let has_successor = |der: &[u8]| {
        let succeeds = |next: X509Certificate<'_>| {
            let from = next.validity().not_before;
            let to = next.validity().not_after;
            (from.timestamp()..to.timestamp()).contains(&now)
                && parse(der).is_ok_and(|previous| {
                    previous.subject().as_raw() == next.subject().as_raw()
                        && previous.public_key().raw == next.public_key().raw
                        && previous.is_ca() == next.is_ca()
                })
        };
        new.iter().any(|next| **next == *der || parse(next).is_ok_and(succeeds))
    };
    let readable = old.iter().filter_map(|der| Some((der, ca_id(der)?)));
    let (kept, removed): (Vec<_>, Vec<_>) = readable.partition(|(_, id)| new_ids.contains(id));
    (!kept.is_empty() && kept.iter().all(|(der, _)| has_successor(der))).then_some(removed.len())
}
