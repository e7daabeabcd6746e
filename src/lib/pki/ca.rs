//! Creates a CA, and signs certificates with it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, UNIX_EPOCH};

use etcd_operator_etcd::client::Tls;
use etcd_operator_tls as tls;
use etcd_operator_types::Timestamp;
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType,
};

use crate::issuer::Issuer;
use crate::read::{CaError, Parsed};

/// How long a leaf certificate is valid. kubeadm also uses one year.
const LEAF_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long a generated CA is valid. kubeadm also uses ten years.
const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How far a certificate is backdated, so that nodes whose clocks are behind the controller's
/// accept it.
const BACKDATE: Duration = Duration::from_secs(24 * 3600);

/// The name in the controller's client certificate.
pub const CONTROLLER: &str = "etcd-operator-controller";
/// The name in an API server's client certificate. kubeadm uses the same.
pub const API_SERVER: &str = "kube-apiserver-etcd-client";
/// How long a controller's certificate is valid if an agent signs it.
const CONTROLLER_VALIDITY: Duration = Duration::from_secs(24 * 3600);
const CONTROLLER_BACKDATE: Duration = Duration::from_secs(3600);

/// Why a CA cannot be loaded, or a certificate cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The certificate and key in a Secret or in files are not a usable CA.
    #[error("the CA in {place} cannot be used: {why}")]
    Ca {
        /// The Secret or the files.
        place: String,
        /// What is wrong.
        why: String,
    },
    /// A node's CSR cannot be signed.
    #[error("the certificate request of {node} ({usage:?}) cannot be signed: {why}")]
    Csr {
        /// The name of the node.
        node: String,
        /// The usage that was requested.
        usage: Usage,
        /// What is wrong.
        why: String,
    },
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Both ends of etcd's peer connections. The SANs are the node's IP addresses.
    Peer,
    /// etcd's client port. It also needs clientAuth, because etcd's own gateway connects with it.
    /// The SANs are the node's IP addresses and loopback.
    Server,
    /// A client of etcd. It has no SANs, because etcd would compare them with the remote address.
    Client,
    /// An API server as etcd's client. It may also serve loopback, because the relay of a joining
    /// node starts with it.
    ApiServer,
}

/// The subject alternative names of a leaf certificate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Names<'a> {
    /// IP addresses. A client certificate ignores them.
    pub ips: &'a [IpAddr],
    /// DNS names. Only a server certificate has them.
    pub dns: &'a [String],
}

/// A usable CA.
pub struct Ca {
    issuer: Issuer,
    pem: String,
    ids: Vec<String>,
}

impl Ca {
    /// Reads a CA in any usual form: PEM or DER, a bundle, a key in PKCS#8, PKCS#1 or SEC1.
    ///
    /// # Errors
    /// When there is no CA certificate that belongs to the key, or the key is encrypted or of an
    /// unsupported type.
    pub fn from_pem(
        place: &str,
        cert: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, PkiError> {
        let to_error =
            |why: CaError| PkiError::Ca { place: place.to_owned(), why: why.to_string() };
        let parsed = Parsed::new(cert.as_ref(), key.as_ref()).map_err(to_error)?;
        // The original text is kept if possible: a change would cause all certificates of a running
        // cluster to be signed again.
        let given = std::str::from_utf8(cert.as_ref()).ok().filter(|text| parsed.is_kept(text));
        let pem = given.map_or(parsed.bundle, str::to_owned);
        let ids = tls::ca_ids(pem.as_bytes());
        Ok(Self {
            issuer: Issuer::new(&parsed.der, parsed.key)
                .ok_or_else(|| to_error(CaError::NoCertificate))?,
            pem,
            ids,
        })
    }

    /// Like [`Self::from_pem`], for a bundle that is to become the members' CA file.
    ///
    /// # Errors
    /// Also when etcd could not read one of the certificates.
    pub fn for_members(place: &str, cert: &[u8], key: &[u8]) -> Result<Self, PkiError> {
        let ca = Self::from_pem(place, cert, key)?;
        match tls::first_unreadable(ca.pem.as_bytes()).map(CaError::Unreadable) {
            Some(why) => Err(PkiError::Ca { place: place.to_owned(), why: why.to_string() }),
            None => Ok(ca),
        }
    }

    /// The ID of the CA that signs: see [`tls::ca_id`].
    #[must_use]
    pub fn id(&self) -> &str {
        self.ids.first().map_or("", String::as_str)
    }

    /// The IDs of all CAs in its bundle, its own first.
    #[must_use]
    pub fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Its own ID, followed by those of the CAs in its bundle from which it descends.
    #[must_use]
    pub fn chain(&self) -> Vec<String> {
        self.extend_chain(vec![self.id().to_owned()])
    }

    /// Appends the IDs of the CAs in its bundle from which any of these CAs descends.
    #[must_use]
    pub fn extend_chain(&self, mut chain: Vec<String>) -> Vec<String> {
        let bundle = self.pem.as_bytes();
        for link in chain.clone() {
            for issuer in tls::issuer_ids(tls::ca_with_id(bundle, &link).as_bytes(), bundle) {
                if !chain.contains(&issuer) {
                    chain.push(issuer);
                }
            }
        }
        chain
    }

    /// The CA's certificate in PEM format, followed by the other CAs of its bundle.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The CA's private key in PEM format.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key_pem()
    }

    /// Signs a node's CSR. Only the public key is taken from it; the caller chooses the SANs.
    ///
    /// # Errors
    /// When the CSR cannot be parsed, or its signature is wrong.
    pub fn sign(
        &self,
        csr: &str,
        node: &str,
        usage: Usage,
        names: Names<'_>,
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let to_error =
            |e: rcgen::Error| PkiError::Csr { node: node.to_owned(), usage, why: e.to_string() };
        let request = CertificateSigningRequestParams::from_pem(csr).map_err(to_error)?;
        // Tools on a node use `localhost:2379`. A name that the CA may not issue would make the
        // whole certificate invalid.
        let mut dns = names.dns.to_vec();
        if !self.issuer.has_name_constraints && !dns.iter().any(|name| name == "localhost") {
            dns.push("localhost".to_owned());
        }
        let names = Names { ips: names.ips, dns: &dns };
        self.issuer
            .sign(leaf(node, usage, names, now).map_err(to_error)?, &request.public_key)
            .map_err(to_error)
    }

    /// Signs a leaf again with its public key and its names, and without its private key. Returns
    /// `None` unless this CA has signed that leaf.
    #[must_use]
    pub fn renew(&self, cert: &str, usage: Usage, now: Timestamp) -> Option<String> {
        let issuers = tls::issuer_ids(cert.as_bytes(), self.pem.as_bytes());
        issuers.first().filter(|issuer| *issuer == self.id())?;
        let der = tls::pem_file::first(cert.as_bytes(), "CERTIFICATE")?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
        let key = rcgen::SubjectPublicKeyInfo::from_der(parsed.public_key().raw).ok()?;
        let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
        let (ips, dns) = crate::names(cert);
        self.issuer.sign(leaf(name, usage, Names { ips: &ips, dns: &dns }, now).ok()?, &key).ok()
    }

    /// Whether the CA may issue only certain names.
    #[must_use]
    pub fn has_name_constraints(&self) -> bool {
        self.issuer.has_name_constraints
    }

    /// Signs the CSR of a controller that has no access to this CA's key, for one day.
    ///
    /// # Errors
    /// When the CSR cannot be parsed, or its signature is wrong.
    pub fn sign_controller(&self, csr: &str, now: Timestamp) -> Result<String, PkiError> {
        let sign = || {
            let mut params = leaf(CONTROLLER, Usage::Client, Names::default(), now)?;
            let now = UNIX_EPOCH + now.since(Timestamp::EPOCH);
            params.not_before = (now - CONTROLLER_BACKDATE).into();
            params.not_after = (now + CONTROLLER_VALIDITY).into();
            self.issuer.sign(params, &CertificateSigningRequestParams::from_pem(csr)?.public_key)
        };
        sign().map_err(controller_error)
    }

    /// Issues a client certificate for this process. Its key stays in memory.
    ///
    /// # Errors
    /// When key generation fails.
    pub fn own_client(&self, name: &str, now: Timestamp) -> Result<Tls, PkiError> {
        let (cert, key) = self.client(name, now)?;
        Ok(Tls {
            ca: self.pem.clone().into_bytes(),
            cert: cert.into_bytes(),
            key: key.into_bytes(),
        })
    }

    /// Issues a client certificate, and returns it and its key in PEM format.
    ///
    /// # Errors
    /// When key generation fails.
    pub fn client(&self, name: &str, now: Timestamp) -> Result<(String, String), PkiError> {
        self.issue(name, Usage::Client, Names::default(), now)
    }

    /// Issues a certificate for a new key, and returns both in PEM format.
    ///
    /// # Errors
    /// When key generation fails.
    pub fn issue(
        &self,
        name: &str,
        usage: Usage,
        names: Names<'_>,
        now: Timestamp,
    ) -> Result<(String, String), PkiError> {
        let to_error = |error: rcgen::Error| PkiError::Csr {
            node: name.to_owned(),
            usage,
            why: error.to_string(),
        };
        let key = KeyPair::generate().map_err(to_error)?;
        let cert = leaf(name, usage, names, now)
            .and_then(|leaf| self.issuer.sign(leaf, &key))
            .map_err(to_error)?;
        Ok((cert, key.serialize_pem()))
    }

    /// Generates a CA, and returns its certificate and key in PEM format.
    ///
    /// # Errors
    /// When key generation fails.
    pub fn generate(name: &str, now: Timestamp) -> Result<(String, String), PkiError> {
        let to_error =
            |e: rcgen::Error| PkiError::Ca { place: format!("Secret {name}"), why: e.to_string() };
        let key = KeyPair::generate().map_err(to_error)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let now = UNIX_EPOCH + now.since(Timestamp::EPOCH);
        params.not_before = (now - BACKDATE).into();
        params.not_after = (now + CA_VALIDITY).into();
        Ok((params.self_signed(&key).map_err(to_error)?.pem(), key.serialize_pem()))
    }
}

/// Generates a controller's key, and returns its CSR and the key in PEM format.
///
/// # Errors
/// When key generation fails.
pub fn controller_request() -> Result<(String, String), PkiError> {
    let key = KeyPair::generate().map_err(controller_error)?;
    let request = CertificateParams::default().serialize_request(&key);
    Ok((request.and_then(|request| request.pem()).map_err(controller_error)?, key.serialize_pem()))
}

fn controller_error(error: rcgen::Error) -> PkiError {
    PkiError::Csr { node: CONTROLLER.to_owned(), usage: Usage::Client, why: error.to_string() }
}

fn leaf(
    name: &str,
    usage: Usage,
    names: Names<'_>,
    now: Timestamp,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::NoCa;
    let now = UNIX_EPOCH + now.since(Timestamp::EPOCH);
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + LEAF_VALIDITY).into();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    params.subject_alt_names = match usage {
        Usage::Client => Vec::new(),
        Usage::ApiServer => loopback.map(SanType::IpAddress).into(),
        Usage::Peer | Usage::Server => names.ips.iter().map(|ip| SanType::IpAddress(*ip)).collect(),
    };
    if usage == Usage::Server {
        for name in names.dns {
            params.subject_alt_names.push(SanType::DnsName(name.as_str().try_into()?));
        }
        let missing = loopback.into_iter().filter(|ip| !names.ips.contains(ip));
        params.subject_alt_names.extend(missing.map(SanType::IpAddress));
    }
    params.extended_key_usages = match usage {
        Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        Usage::Peer | Usage::Server | Usage::ApiServer => {
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
        }
    };
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{covers, is_due, matches, same_key};

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
    const HOUR: Duration = Duration::from_secs(3600);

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
        let requested = CertificateParams::new(vec!["evil.example".to_owned()]).unwrap();
        let csr = requested.serialize_request(&node_key).unwrap().pem().unwrap();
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
        assert!(!is_due(&signed, NOW) && !is_due(&signed, NOW - 23 * HOUR));
        assert!(is_due(&signed, NOW - 25 * HOUR), "signed by a clock that was ahead");
        assert!(is_due(&signed, NOW + 300 * 24 * HOUR));
    }

    #[test]
    fn a_server_is_named_localhost_unless_the_ca_constrains_names() {
        let key = KeyPair::generate().unwrap();
        let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let corporate = rcgen::NameConstraints {
            permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName("corp.example".into())],
            excluded_subtrees: Vec::new(),
        };
        for (constraints, expected) in [(None, "localhost"), (Some(corporate), "")] {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.name_constraints = constraints;
            let cert = params.self_signed(&key).unwrap().pem();
            let ca = Ca::from_pem("s", cert, key.serialize_pem()).unwrap();
            let signed = ca.sign(&csr, "cp1", Usage::Server, Names::default(), NOW).unwrap();
            assert_eq!(crate::names(&signed).1.concat(), expected);
        }
    }

    #[test]
    fn a_bundle_that_go_could_not_read_is_written_again() {
        let (cert, key) = ca();
        let (other, _) = ca();
        let clean = format!("{cert}{other}");
        let glued = format!("{}{other}", cert.trim_end());
        let indented = format!("{cert}  {other}");
        for bundle in [glued, indented] {
            assert_eq!(Ca::from_pem("s", &bundle, &key).unwrap().pem(), clean, "{bundle}");
        }
    }

    #[test]
    fn a_ca_that_may_not_sign_certificates_is_refused() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
        let cert = params.self_signed(&key).unwrap().pem();
        let refusal = Ca::from_pem("s", cert, key.serialize_pem()).err().unwrap();
        assert!(refusal.to_string().contains("keyCertSign"), "{refusal}");
    }

    #[test]
    fn a_bundle_with_which_etcd_would_not_start_is_not_for_members() {
        let (cert, key) = ca();
        let other_key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.serial_number = Some(vec![0x7a, 0x7b, 0x7c, 0x7d].into());
        let valid = params.self_signed(&other_key).unwrap();

        let mut negative = valid.der().to_vec();
        let serial = negative.windows(4).position(|bytes| bytes == [0x7a, 0x7b, 0x7c, 0x7d]);
        negative[serial.unwrap()] = 0x8a;
        let is_ca = vec![0x30, 0x03, 0x01, 0x01, 0xff];
        params.custom_extensions =
            vec![rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 19], is_ca)];
        let repeated = params.self_signed(&other_key).unwrap().pem();

        let with = |other: &str| {
            Ca::for_members("s", format!("{cert}{other}").as_bytes(), key.as_bytes()).map(drop)
        };
        with(&valid.pem()).unwrap();
        for other in [tls::pem_file::encode("CERTIFICATE", &negative), repeated] {
            assert!(with(&other).unwrap_err().to_string().contains("etcd cannot read"), "{other}");
        }
    }

    #[test]
    fn a_ca_is_the_same_by_its_key() {
        let key = KeyPair::generate().unwrap();
        let self_signed =
            |key: &KeyPair| CertificateParams::default().self_signed(key).unwrap().pem();
        assert!(same_key(&self_signed(&key), &self_signed(&key)), "renewed");
        assert!(
            !same_key(&self_signed(&key), &self_signed(&KeyPair::generate().unwrap()))
                && !same_key("", "")
        );
    }

    #[test]
    fn cas_with_one_subject_are_told_apart_and_a_chain_is_followed() {
        let issuer = |parent: Option<&rcgen::CertifiedIssuer<'_, KeyPair>>| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            let key = KeyPair::generate().unwrap();
            match parent {
                Some(parent) => rcgen::CertifiedIssuer::signed_by(params, key, parent).unwrap(),
                None => rcgen::CertifiedIssuer::self_signed(params, key).unwrap(),
            }
        };
        let root = issuer(None);
        let middle = issuer(Some(&root));
        let own = issuer(Some(&middle));
        let other = issuer(None);
        let all = [&other, &root, &own, &middle].map(|ca| ca.pem());
        let [other_id, root_id, own_id, middle_id] =
            all.each_ref().map(|pem| tls::ca_ids(pem.as_bytes()).remove(0));
        let ca = Ca::from_pem("s", all.concat(), own.key().serialize_pem()).unwrap();
        assert_eq!(ca.chain(), [own_id.clone(), middle_id.clone(), root_id.clone()]);
        // The next CA's bundle may bring the root of a CA that was in the Secret alone.
        assert_eq!(ca.extend_chain(vec![middle_id.clone()]), [middle_id, root_id]);
        assert_eq!(ca.extend_chain(vec!["removed".to_owned()]), ["removed"]);
        assert_eq!((ca.id(), ca.ids().len()), (own_id.as_str(), 4));
        let (leaf, _) = ca.client("client", NOW).unwrap();
        assert_eq!(tls::issuer_ids(leaf.as_bytes(), all.concat().as_bytes()), ca.chain());
        assert_eq!(tls::ca_with_id(ca.pem().as_bytes(), &other_id), other.pem());

        let is_removal =
            |new: &str| tls::is_removal(ca.pem().as_bytes(), new.as_bytes(), 1_800_000_000);
        assert!(is_removal(&own.pem()));
        for new in [all.concat(), issuer(None).pem(), String::new()] {
            assert!(!is_removal(&new), "{new}");
        }
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let (cert, _) = ca();
        let (_, other) = ca();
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
