//! Reads the validity, names and keys of certificates in PEM format.

use std::net::IpAddr;
use std::ops::Range;

use etcd_operator_api::member::{Certificates, EtcdMember};
use etcd_operator_tls::pem_file;
use etcd_operator_types::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

/// The validity period in seconds since 1970, or `None` if the certificate cannot be parsed.
#[must_use]
pub fn validity(cert: &str) -> Option<Range<i64>> {
    read(cert, |cert| cert.validity().not_before.timestamp()..cert.validity().not_after.timestamp())
}

/// Whether a leaf is due for renewal: two thirds of its validity period have passed, it is not
/// valid yet, or it cannot be parsed.
#[must_use]
pub fn is_due(cert: &str, now: Timestamp) -> bool {
    let Some(valid) = validity(cert) else { return true };
    let now = i64::try_from(now.since(Timestamp::EPOCH).as_secs()).unwrap_or(i64::MAX);
    now < valid.start || now >= valid.start + (valid.end - valid.start) / 3 * 2
}

/// When the certificates on a node expire, by usage: those of its member, of its API server and of
/// kubeadm. Where a process has loaded another certificate than its file has, the earlier date counts.
#[must_use]
pub fn expiries(member: &EtcdMember) -> Vec<(&str, Timestamp)> {
    let mut all: Vec<(&str, Timestamp)> = installed_expiries(member);
    let Some(status) = &member.status else { return all };
    for (name, seconds) in status.kubeadm.iter().flat_map(|node| &node.certificates_expire_at) {
        // The usage `ca` means etcd's CA in every kind of cluster.
        let usage = if name == "ca" { "kubernetes-ca" } else { name.as_str() };
        all.push((usage, Timestamp::from_seconds(*seconds)));
    }
    let in_use = status.certificates_in_use;
    for (usage, seconds) in [
        ("ca", in_use.ca_expires_at),
        ("apiserver", in_use.api_server_expires_at),
        ("apiserver-etcd-client", in_use.etcd_client_expires_at),
    ] {
        let Some(loaded) = seconds.map(Timestamp::from_seconds) else { continue };
        match all.iter_mut().find(|(known, _)| *known == usage) {
            Some((_, installed)) => *installed = loaded.min(*installed),
            None => all.push((usage, loaded)),
        }
    }
    all
}

/// A renewed leaf counts only once the node reports that it has installed it. Certificates that
/// cannot be parsed are left out.
fn installed_expiries(member: &EtcdMember) -> Vec<(&'static str, Timestamp)> {
    let Some(Certificates { ca, peer, server, client, api_server }) = &member.spec.certificates
    else {
        // kubeadm's certificates are only on the node.
        let status = member.status.as_ref().filter(|status| status.kubeadm.is_some());
        let seconds = status.and_then(|status| u64::try_from(status.certificates_expire_at?).ok());
        let expiry = seconds.map(|seconds| Timestamp::from_millis(seconds.saturating_mul(1000)));
        return expiry.map(|expiry| ("server", expiry)).into_iter().collect();
    };
    let mut all = Vec::new();
    // The CA is included because its expiry invalidates all the others.
    if let Some(valid) = validity(ca) {
        all.push(("ca", Timestamp::from_seconds(valid.end)));
    }
    // The node reports only the first expiry among its files. That is normally a leaf's date, so it
    // limits the leaves and not the CA.
    let first_on_node =
        member.status.as_ref().and_then(|status| status.certificates_expire_at).unwrap_or(i64::MAX);
    let leaves = [
        ("peer", peer.as_ref()),
        ("server", server.as_ref()),
        ("client", Some(client)),
        ("apiserver-etcd-client", api_server.as_ref()),
    ];
    for (usage, pem) in leaves {
        if let Some(valid) = pem.and_then(|pem| validity(pem)) {
            all.push((usage, Timestamp::from_seconds(valid.end.min(first_on_node))));
        }
    }
    all
}

/// The IP addresses and DNS names in a leaf's SANs. Both are empty if it cannot be parsed.
#[must_use]
pub fn names(cert: &str) -> (Vec<IpAddr>, Vec<String>) {
    read(cert, alternative_names).unwrap_or_default()
}

fn alternative_names(cert: &X509Certificate<'_>) -> (Vec<IpAddr>, Vec<String>) {
    let names = cert.subject_alternative_name().ok().flatten();
    let mut ips = Vec::new();
    let mut dns = Vec::new();
    for name in names.map(|names| names.value.general_names.as_slice()).unwrap_or_default() {
        match name {
            GeneralName::IPAddress(bytes) => ips.extend(
                <[u8; 4]>::try_from(*bytes)
                    .map(IpAddr::from)
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok(),
            ),
            GeneralName::DNSName(name) => dns.push((*name).to_owned()),
            // The operator signs no other kinds of names.
            _ => {}
        }
    }
    (ips, dns)
}

/// Whether a leaf's SANs include all of these addresses.
#[must_use]
pub fn covers(cert: &str, ips: &[IpAddr]) -> bool {
    read(cert, alternative_names).is_some_and(|(named, _)| ips.iter().all(|ip| named.contains(ip)))
}

/// Whether two certificates have the same public key, as a CA has before and after a renewal.
#[must_use]
pub fn same_key(one: &str, other: &str) -> bool {
    public_key(one).is_some_and(|key| Some(key) == public_key(other))
}

/// Whether two certificates have the same key and, byte for byte, the same subject. TLS peers find
/// an issuer by its subject.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    same_key(one, other) && subject(one) == subject(other)
}

/// Whether a leaf names this CA as its issuer, byte for byte.
#[must_use]
pub fn names_issuer(cert: &str, ca: &str) -> bool {
    read(cert, |cert| cert.issuer().as_raw().to_vec()) == subject(ca)
}

/// Whether a leaf was issued for the key of this CSR.
#[must_use]
pub fn matches(cert: &str, csr: &str) -> bool {
    public_key(cert).is_some_and(|key| Some(key) == requested_key(csr))
}

fn public_key(cert: &str) -> Option<Vec<u8>> {
    read(cert, |cert| cert.public_key().raw.to_vec())
}

fn subject(cert: &str) -> Option<Vec<u8>> {
    read(cert, |cert| cert.subject().as_raw().to_vec())
}

fn requested_key(csr: &str) -> Option<Vec<u8>> {
    let der = pem_file::first(csr.as_bytes(), "CERTIFICATE REQUEST")?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
    Some(request.certification_request_info.subject_pki.raw.to_vec())
}

/// Extracts a field of the first certificate in `pem`.
fn read<T>(pem: &str, field: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
    let der = pem_file::first(pem.as_bytes(), "CERTIFICATE")?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    Some(field(&certificate))
}
