//! Installs the certificates from the spec beside the node's keys.

use std::fmt::Display;
use std::path::Path;
use std::sync::LazyLock;

use etcd_operator_api::member::{Certificates, TrustStatus};
use etcd_operator_client::clock;
use etcd_operator_tls::{self as tls, pem_file};
use x509_parser::parse_x509_certificate;

use super::{key_switch, keys, trust};
use crate::host::file_cache::FileCache;
use crate::host::files;
use crate::problem::{Problem, ProblemReason};

/// The node's client certificate from before the last change of the CA, followed by that CA's
/// certificate and the client's key. With it the agent proves that the old CA is refused.
pub(crate) const FORMER_CLIENT: &str = "former-client.pem";

static CACHE: LazyLock<FileCache<Certificate>> = LazyLock::new(FileCache::default);

/// Whether a CA file may be installed that lacks the CA of the node's certificates. etcd reloads its
/// own certificates, but not the CAs that it trusts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CaChange {
    Allowed,
    /// etcd may be running, or an API server may depend on the relay, which uses the same files.
    Refused,
}

/// Writes the certificates if all of them match the node's keys, or all match its next keys. The CAs
/// come first, so that a partly written set is at worst rejected.
pub(crate) fn install(
    pki: &Path,
    certificates: &Certificates,
    ca_change: CaChange,
) -> Result<(), Problem> {
    let leaves = [
        ("peer", certificates.peer.as_deref()),
        ("server", certificates.server.as_deref()),
        ("client", Some(certificates.client.as_str()).filter(|pem| !pem.is_empty())),
    ];
    let leaves = Vec::from_iter(leaves.into_iter().filter_map(|(kind, pem)| Some((kind, pem?))));
    offered(pki, "ca", &certificates.ca)?;
    let on_node = trust::of_files(pki)?;
    let offered_ids = trust::ids(&pki.join("cas"), certificates.ca.as_bytes());
    let is_same_ca = continues(&on_node, &offered_ids);
    if ca_change == CaChange::Refused && !on_node.installed.is_empty() && !is_same_ca {
        return Err(Problem::new(
            ProblemReason::CertificateMismatch,
            "spec.certificates.ca differs from the CA that this node uses; it was not installed, \
             because that would cut the node's member or relay off from etcd",
        ));
    }
    let next = key_switch::next_dir(pki);
    let is_for_next_keys = next.is_dir()
        && !leaves.is_empty()
        && leaves.iter().all(|(kind, pem)| has_key_of(&next, kind, pem));
    let dir = if is_for_next_keys { &next } else { pki };
    for (kind, pem) in &leaves {
        check_usable(dir, kind, pem)?;
        if is_for_next_keys {
            check_accepted(kind, pem, &certificates.ca)?;
        }
    }
    // The CA's own certificate may be newer too: an expired one is renewed on the node, without
    // the API.
    if !is_same_ca || !has_newer(pki, "ca", &certificates.ca) {
        files::write_if_changed(&pki.join("ca.crt"), certificates.ca.as_bytes(), files::PUBLIC)?;
    } else if offered_ids != on_node.installed {
        install_other_cas(pki, &certificates.ca, &offered_ids)?;
    }
    for (kind, pem) in &leaves {
        if is_for_next_keys || !is_same_ca || !has_newer(pki, kind, pem) {
            let file = dir.join(format!("{kind}.crt"));
            files::write_if_changed(&file, pem.as_bytes(), files::PUBLIC)?;
        }
    }
    if is_for_next_keys {
        // The API server's directory has no peer certificate, and no proof needs its key.
        if certificates.peer.is_some() {
            keep_former_client(pki)?;
        }
        key_switch::switch(pki, &Vec::from_iter(leaves.iter().map(|(kind, _)| *kind)))?;
        tracing::info!(dir = %pki.display(), "installed new keys, with certificates of a new CA");
    }
    Ok(())
}

fn keep_former_client(pki: &Path) -> Result<(), Problem> {
    let read = |name| files::read(&pki.join(name)).map(Option::unwrap_or_default);
    let (certificate, bundle) = (read("client.crt")?, read("ca.crt")?);
    let Some(issuer) = tls::issuer_ids(&certificate, &bundle).into_iter().next() else {
        return files::remove(&pki.join(FORMER_CLIENT)).map(drop);
    };
    let parts = [certificate, tls::ca_with_id(&bundle, &issuer).into_bytes(), read("client.key")?];
    files::write(&pki.join(FORMER_CLIENT), &parts.join(&b'\n'), files::SECRET)
}

/// Keeps the installed certificate of the first CA, and replaces the other CAs with those offered.
fn install_other_cas(pki: &Path, offered: &str, ids: &[String]) -> Result<(), Problem> {
    let Some((first, others)) = ids.split_first() else { return Ok(()) };
    let file = pki.join("ca.crt");
    let mut bundle = tls::ca_with_id(&files::read(&file)?.unwrap_or_default(), first);
    bundle.extend(others.iter().map(|id| tls::ca_with_id(offered.as_bytes(), id)));
    files::write(&file, bundle.as_bytes(), files::PUBLIC)
}

/// Whether the node's certificates go on working with the offered CAs.
fn continues(on_node: &TrustStatus, offered: &[String]) -> bool {
    let mut issuers = on_node.issuers.iter().filter(|ca| *ca != TrustStatus::UNKNOWN).peekable();
    match issuers.peek() {
        Some(_) => issuers.all(|ca| offered.contains(ca)),
        None => on_node.installed.iter().any(|ca| offered.contains(ca)),
    }
}

fn has_key_of(dir: &Path, kind: &str, pem: &str) -> bool {
    let key = keys::public_key(dir, kind);
    offered(dir, kind, pem).is_ok_and(|certificate| key.is_ok_and(|key| key == certificate.key))
}

/// A new CA may not be valid yet by this node's clock, or may not be allowed to issue these names.
fn check_accepted(kind: &str, pem: &str, ca: &str) -> Result<(), Problem> {
    let now = clock::now().as_millis() / 1000;
    tls::verify_client(pem.as_bytes(), ca.as_bytes(), now).map_err(|error| {
        Problem::new(
            ProblemReason::CertificateMismatch,
            format!(
                "etcd would refuse spec.certificates.{kind} of the new CA ({error}), so the \
                 installed certificates stay; check that CA's validity and constraints, and this \
                 node's clock"
            ),
        )
    })
}

/// When the first of the installed certificates expires, in seconds since 1970.
pub(crate) fn first_expiry(pki: &Path) -> Option<i64> {
    let expiry = |kind| Some(installed(pki, kind).ok()??.not_after);
    ["ca", "peer", "server", "client"].into_iter().filter_map(expiry).min()
}

/// Whether the installed certificate is valid, for the same key, and newer than `pem`. An
/// EtcdMember from a backup has old certificates, which may have expired or lack an address that
/// the node has now.
fn has_newer(pki: &Path, kind: &str, pem: &str) -> bool {
    let (Ok(Some(installed)), Ok(offered)) = (installed(pki, kind), offered(pki, kind, pem)) else {
        return false;
    };
    let is_valid = (installed.not_before..installed.not_after).contains(&unix_seconds());
    let is_newer =
        installed.not_before > offered.not_before && installed.not_after > offered.not_after;
    // A certificate that only looks newer, because a clock was ahead, must not cost an address.
    let covers = offered.names.iter().all(|name| installed.names.contains(name));
    installed.key == offered.key && is_newer && is_valid && covers
}

/// Checks that a certificate is already valid, and matches the node's key.
fn check_usable(pki: &Path, kind: &str, pem: &str) -> Result<(), Problem> {
    let key = keys::public_key(pki, kind)?;
    let certificate = offered(pki, kind, pem)?;
    let is_installed =
        files::read(&pki.join(format!("{kind}.crt")))?.as_deref() == Some(pem.as_bytes());
    if certificate.not_before > unix_seconds() && !is_installed {
        // Peers would reject it, so the installed certificate stays.
        return Err(Problem::new(
            ProblemReason::CertificateMismatch,
            format!(
                "spec.certificates.{kind} is not valid yet by this node's clock, for another {} s; \
                 set up time synchronisation (chrony) on this node and on the controller's",
                certificate.not_before - unix_seconds()
            ),
        ));
    }
    if certificate.key == key {
        return Ok(());
    }
    Err(Problem::new(
        ProblemReason::CertificateMismatch,
        format!(
            "spec.certificates.{kind} does not match the key on this node; waiting for the \
             controller to sign a new certificate from status.csr"
        ),
    ))
}

/// The fields of a certificate that the agent compares.
#[derive(Clone)]
struct Certificate {
    /// The public key, as a DER SubjectPublicKeyInfo.
    key: Vec<u8>,
    /// The validity, in seconds since 1970. X.509 times may be before 1970.
    not_before: i64,
    not_after: i64,
    /// The subject alternative names.
    names: Vec<String>,
}

fn unix_seconds() -> i64 {
    i64::try_from(clock::now().as_millis() / 1000).unwrap_or(i64::MAX)
}

/// A certificate from the spec.
fn offered(pki: &Path, kind: &str, pem: &str) -> Result<Certificate, Problem> {
    CACHE.get_or_parse(&pki.join(kind), pem.as_bytes(), || parse(kind, pem))
}

/// A certificate on disk, or `None` if it is missing or invalid.
fn installed(pki: &Path, kind: &str) -> Result<Option<Certificate>, Problem> {
    let file = pki.join(format!("{kind}.crt"));
    let pem = files::read(&file)?.unwrap_or_default();
    Ok(CACHE.get_or_parse(&file, &pem, || parse(kind, &String::from_utf8_lossy(&pem))).ok())
}

/// Parses the first certificate of a bundle.
fn parse(kind: &str, pem: &str) -> Result<Certificate, Problem> {
    let invalid = |error: &dyn Display| {
        Problem::new(
            ProblemReason::CertificateMismatch,
            format!("spec.certificates.{kind} is not a valid certificate: {error}"),
        )
    };
    let der = pem_file::first(pem.as_bytes(), "CERTIFICATE")
        .ok_or_else(|| invalid(&"no intact PEM block"))?;
    let (_, certificate) = parse_x509_certificate(&der).map_err(|error| invalid(&error))?;
    let names = certificate
        .subject_alternative_name()
        .ok()
        .flatten()
        .map(|names| &names.value.general_names);
    Ok(Certificate {
        key: certificate.public_key().raw.to_vec(),
        not_before: certificate.validity().not_before.timestamp(),
        not_after: certificate.validity().not_after.timestamp(),
        names: names.into_iter().flatten().map(|name| format!("{name:?}")).collect(),
    })
}

#[cfg(test)]
mod tests;
