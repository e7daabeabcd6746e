//! The CA of an etcd cluster, and what it signs. Only the controller holds it.

mod issuer;
mod read;

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use etcd_operator_api::member::{Certificates, EtcdMember};
use etcd_operator_etcd::client::Tls;
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType,
};
use x509_parser::extensions::GeneralName;

use self::issuer::Issuer;
pub use self::read::CaError;
pub use self::read::Parsed;

/// How long a leaf certificate is valid. One year, as kubeadm's.
const LEAF_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long a CA of our own making is valid. Ten years, as kubeadm's.
const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How far before now a certificate begins, so that a node whose clock is behind accepts it, or all of them where the controller's is ahead.
const BACKDATE: Duration = Duration::from_secs(24 * 3600);

/// Why the CA cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// What a Secret or files hold.
    #[error("the CA in {place} cannot be used: {why}")]
    Ca {
        /// Where it is.
        place: String,
        /// What is wrong.
        why: String,
    },
    /// A CSR of a node.
    #[error("the certificate request of {node} ({usage:?}) cannot be signed: {why}")]
    Csr {
        /// Whose.
        node: String,
        /// For what.
        usage: Usage,
        /// What is wrong.
        why: String,
    },
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// etcd's peer port: both sides; SANs are the node's IPs.
    Peer,
    /// etcd's client port; needs clientAuth too, as etcd's own gateway is its client. SANs: node IPs and loopback.
    Server,
    /// A client of etcd: no SANs, or etcd would compare them with the remote address.
    Client,
}

/// What a leaf is to name.
#[derive(Clone, Copy, Debug, Default)]
pub struct Names<'a> {
    /// Addresses; none in a client's.
    pub ips: &'a [IpAddr],
    /// Names, in a server's.
    pub dns: &'a [String],
}

/// A usable CA.
pub struct Ca {
    issuer: Issuer,
    pem: String,
}

impl Ca {
    /// Reads a CA in any usual form: PEM or DER, a bundle, a key in PKCS#8, PKCS#1 or SEC1.
    ///
    /// # Errors
    /// When there is no CA certificate that belongs to the key, or the key is encrypted or of an unsupported type.
    pub fn from_pem(
        place: &str,
        cert: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, PkiError> {
        let bad = |why: CaError| PkiError::Ca { place: place.to_owned(), why: why.to_string() };
        let parsed = Parsed::new(cert.as_ref(), key.as_ref()).map_err(bad)?;
        // Another text would have the certificates of a running cluster signed again.
        let given = std::str::from_utf8(cert.as_ref()).ok().filter(|text| parsed.is_kept(text));
        let pem = given.map_or(parsed.bundle, str::to_owned);
        Ok(Self {
            issuer: Issuer::new(&parsed.der, parsed.key)
                .ok_or_else(|| bad(CaError::NoCertificate))?,
            pem,
        })
    }

    /// The CA's certificate.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Signs a node's CSR. Only the public key is taken from it: names and addresses are the controller's.
    ///
    /// # Errors
    /// When it cannot be read, or its signature is wrong.
    pub fn sign(
        &self,
        csr: &str,
        node: &str,
        usage: Usage,
        names: Names<'_>,
        now_ms: u64,
    ) -> Result<String, PkiError> {
        let bad =
            |e: rcgen::Error| PkiError::Csr { node: node.to_owned(), usage, why: e.to_string() };
        let request = CertificateSigningRequestParams::from_pem(csr).map_err(bad)?;
        self.issuer
            .sign(leaf(node, usage, names, now_ms).map_err(bad)?, &request.public_key)
            .map_err(bad)
    }

    /// A client certificate for this process; its key is never written anywhere.
    ///
    /// # Errors
    /// When no key can be made.
    pub fn own_client(&self, name: &str, now_ms: u64) -> Result<Tls, PkiError> {
        let (cert, key) = self.client(name, now_ms)?;
        Ok(Tls {
            ca: self.pem.clone().into_bytes(),
            cert: cert.into_bytes(),
            key: key.into_bytes(),
        })
    }

    /// A client certificate and its key, PEM.
    ///
    /// # Errors
    /// When no key can be made.
    pub fn client(&self, name: &str, now_ms: u64) -> Result<(String, String), PkiError> {
        let bad = |e: rcgen::Error| PkiError::Csr {
            node: name.to_owned(),
            usage: Usage::Client,
            why: e.to_string(),
        };
        let key = KeyPair::generate().map_err(bad)?;
        let cert = leaf(name, Usage::Client, Names::default(), now_ms)
            .and_then(|leaf| self.issuer.sign(leaf, &key))
            .map_err(bad)?;
        Ok((cert, key.serialize_pem()))
    }

    /// A new CA: certificate and key, PEM.
    ///
    /// # Errors
    /// When no key can be made.
    pub fn generate(name: &str, now_ms: u64) -> Result<(String, String), PkiError> {
        let bad =
            |e: rcgen::Error| PkiError::Ca { place: format!("Secret {name}"), why: e.to_string() };
        let key = KeyPair::generate().map_err(bad)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let now = std::time::UNIX_EPOCH + Duration::from_millis(now_ms);
        params.not_before = (now - BACKDATE).into();
        params.not_after = (now + CA_VALIDITY).into();
        Ok((params.self_signed(&key).map_err(bad)?.pem(), key.serialize_pem()))
    }
}

fn leaf(
    name: &str,
    usage: Usage,
    names: Names<'_>,
    now_ms: u64,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::NoCa;
    let now = std::time::UNIX_EPOCH + Duration::from_millis(now_ms);
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + LEAF_VALIDITY).into();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.subject_alt_names = match usage {
        Usage::Client => Vec::new(),
        Usage::Peer | Usage::Server => names.ips.iter().map(|ip| SanType::IpAddress(*ip)).collect(),
    };
    if usage == Usage::Server {
        for name in names.dns {
            params.subject_alt_names.push(SanType::DnsName(name.as_str().try_into()?));
        }
        let loopback = SanType::IpAddress(IpAddr::from([127, 0, 0, 1]));
        if !params.subject_alt_names.contains(&loopback) {
            params.subject_alt_names.push(loopback);
        }
    }
    params.extended_key_usages = match usage {
        Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        Usage::Peer | Usage::Server => {
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
        }
    };
    Ok(params)
}

/// From when until when a certificate is valid, s since 1970; `None` = it cannot be read.
#[must_use]
pub fn validity(cert: &str) -> Option<Range<i64>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(cert.as_bytes()).ok()?;
    let cert = pem.parse_x509().ok()?;
    Some(cert.validity().not_before.timestamp()..cert.validity().not_after.timestamp())
}

/// Whether a leaf is due for renewal: two thirds of its life are over, it has not begun, or it cannot be read.
#[must_use]
pub fn is_due(cert: &str, now_ms: u64) -> bool {
    let Some(valid) = validity(cert) else { return true };
    let now = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
    now < valid.start || now >= valid.start + (valid.end - valid.start) / 3 * 2
}

/// The addresses and DNS names that a leaf is for; none if it cannot be read.
#[must_use]
pub fn names(cert: &str) -> (Vec<IpAddr>, Vec<String>) {
    let parsed = x509_parser::pem::parse_x509_pem(cert.as_bytes()).ok();
    let cert = parsed.as_ref().and_then(|(_, pem)| pem.parse_x509().ok());
    let names = cert.as_ref().and_then(|cert| cert.subject_alternative_name().ok().flatten());
    let (mut ips, mut dns) = (Vec::new(), Vec::new());
    for name in names.map(|names| names.value.general_names.as_slice()).unwrap_or_default() {
        match name {
            GeneralName::IPAddress(bytes) => ips.extend(
                <[u8; 4]>::try_from(*bytes)
                    .map(IpAddr::from)
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .ok(),
            ),
            GeneralName::DNSName(name) => dns.push((*name).to_owned()),
            // Nothing that we sign has others.
            _ => {}
        }
    }
    (ips, dns)
}

/// When a node's certificates end, by their use, in seconds since 1970; one that cannot be read is left out. What was signed counts as soon as the node has it.
#[must_use]
pub fn ends(member: &EtcdMember) -> Vec<(&'static str, i64)> {
    let Some(Certificates { ca, peer, server, client }) = &member.spec.certificates else {
        return Vec::new();
    };
    let there =
        member.status.as_ref().and_then(|status| status.certificates_end).unwrap_or(i64::MAX);
    // With the CA's own all of them end.
    let each = [
        ("ca", Some(ca)),
        ("peer", peer.as_ref()),
        ("server", server.as_ref()),
        ("client", Some(client)),
    ];
    each.into_iter()
        .filter_map(|(usage, pem)| Some((usage, validity(pem?)?.end.min(there))))
        .collect()
}

/// Whether a leaf names all of these addresses.
#[must_use]
pub fn covers(cert: &str, ips: &[IpAddr]) -> bool {
    let (there, _) = names(cert);
    validity(cert).is_some() && ips.iter().all(|ip| there.contains(ip))
}

/// Whether two certificates are of one key: a CA whose certificate was renewed is the same CA.
#[must_use]
pub fn same_key(one: &str, other: &str) -> bool {
    let key = |pem: &str| {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
        pem.parse_x509().ok().map(|c| c.public_key().raw.to_vec())
    };
    key(one).is_some() && key(one) == key(other)
}

/// The same with the same subject, byte by byte: whoever trusts the one looks for issuers by that.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    let subject = |pem: &str| {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
        pem.parse_x509().ok().map(|c| c.subject().as_raw().to_vec())
    };
    same_key(one, other) && subject(one) == subject(other)
}

/// Whether a leaf names this CA as its issuer, byte for byte.
#[must_use]
pub fn names_issuer(cert: &str, ca: &str) -> bool {
    let name = |pem: &str, of: fn(&x509_parser::certificate::X509Certificate<'_>) -> Vec<u8>| {
        x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?.1.parse_x509().ok().as_ref().map(of)
    };
    name(cert, |cert| cert.issuer().as_raw().to_vec())
        == name(ca, |ca| ca.subject().as_raw().to_vec())
}

/// Whether a leaf was made for the key of this CSR.
#[must_use]
pub fn matches(cert: &str, csr: &str) -> bool {
    let key_of_cert = x509_parser::pem::parse_x509_pem(cert.as_bytes())
        .ok()
        .and_then(|(_, p)| p.parse_x509().ok().map(|c| c.public_key().raw.to_vec()));
    let key_of_csr = x509_parser::pem::parse_x509_pem(csr.as_bytes()).ok().and_then(|(_, p)| {
        use x509_parser::prelude::FromDer;
        x509_parser::certification_request::X509CertificationRequest::from_der(&p.contents)
            .ok()
            .map(|(_, r)| r.certification_request_info.subject_pki.raw.to_vec())
    });
    key_of_cert.is_some() && key_of_cert == key_of_csr
}

/// Reads a certificate or key file. The limit keeps a wrong path, such as a device, from filling the memory.
pub fn read_file(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn ca() -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn a_csr_cannot_choose_its_own_names() {
        let (cert, key) = ca();
        let ca = Ca::from_pem("s", &cert, &key).unwrap();
        let node_key = KeyPair::generate().unwrap();
        let asked = CertificateParams::new(vec!["evil.example".to_owned()]).unwrap();
        let csr = asked.serialize_request(&node_key).unwrap().pem().unwrap();
        let signed = ca
            .sign(
                &csr,
                "cp1",
                Usage::Peer,
                Names { ips: &["10.0.0.1".parse().unwrap()], dns: &[] },
                NOW,
            )
            .unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(signed.as_bytes()).unwrap();
        let text = format!("{:?}", pem.parse_x509().unwrap().subject_alternative_name());
        assert!(!text.contains("evil"), "{text}");
        let ips = |all: &[&str]| all.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        assert!(covers(&signed, &ips(&["10.0.0.1"])) && covers(&signed, &[]));
        assert!(
            !covers(&signed, &ips(&["10.0.0.1", "10.0.0.2"]))
                && !covers(&signed, &ips(&["::ffff:10.0.0.1"]))
        );
        assert!(!covers("nonsense", &[]));
        assert!(matches(&signed, &csr));
        assert!(!is_due(&signed, NOW) && !is_due(&signed, NOW - 23 * 3_600_000));
        assert!(is_due(&signed, NOW - 25 * 3_600_000), "signed by a clock that was ahead");
        assert!(is_due(&signed, NOW + 300 * 24 * 3_600_000));
    }

    #[test]
    fn a_ca_is_the_same_by_its_key() {
        let key = KeyPair::generate().unwrap();
        let of = |key: &KeyPair| CertificateParams::default().self_signed(key).unwrap().pem();
        assert!(same_key(&of(&key), &of(&key)), "renewed");
        assert!(!same_key(&of(&key), &of(&KeyPair::generate().unwrap())) && !same_key("", ""));
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let ((cert, _), (_, other)) = (ca(), ca());
        assert!(
            Ca::from_pem("etcd-ca", &cert, &other)
                .err()
                .unwrap()
                .to_string()
                .contains("does not belong")
        );
        assert!(Ca::from_pem("etcd-ca", "nonsense", &other).is_err());
        assert!(Ca::from_pem("etcd-ca", &cert, "nonsense").is_err());
    }
}
