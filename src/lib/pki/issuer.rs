//! Signs certificates with the CA's subject as their issuer, byte for byte.
//!
//! Peers find the CA by comparing those bytes. rcgen takes the name apart into a map, which loses a
//! repeated attribute (`DC=com, DC=example`) and rejects multi-valued ones. So rcgen signs under a
//! placeholder, which is then replaced.

use etcd_operator_tls::pem_file::encode;
use rcgen::{Certificate, CertificateParams, KeyIdMethod, KeyPair, PublicKeyData, SigningKey as _};
use x509_parser::extensions::ParsedExtension;

/// The issuer's place in a TBSCertificate, after version, serial number and signature algorithm.
const ISSUER: usize = 3;

pub(super) struct Issuer {
    placeholder: rcgen::Issuer<'static, KeyPair>,
    subject: Vec<u8>,
    has_key_id: bool,
    pub(super) has_name_constraints: bool,
}

impl Issuer {
    pub(super) fn new(der: &[u8], key: KeyPair) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let key_id = certificate.iter_extensions().find_map(|extension| {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                _ => None,
            }
        });
        let mut params = CertificateParams::default();
        let has_key_id = key_id.is_some();
        params.key_identifier_method = KeyIdMethod::PreSpecified(key_id.unwrap_or_default());
        Some(Self {
            placeholder: rcgen::Issuer::new(params, key),
            subject: certificate.subject().as_raw().to_vec(),
            has_key_id,
            has_name_constraints: !matches!(certificate.name_constraints(), Ok(None)),
        })
    }

    pub(super) fn key_pem(&self) -> String {
        encode("PRIVATE KEY", self.placeholder.key().serialized_der())
    }

    /// The certificate in PEM format.
    pub(super) fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, rcgen::Error> {
        params.use_authority_key_identifier_extension = self.has_key_id;
        let (mut fields, algorithm) = parts(&params.signed_by(key, &self.placeholder)?)
            .ok_or(rcgen::Error::CouldNotParseCertificate)?;
        fields
            .get_mut(ISSUER)
            .ok_or(rcgen::Error::CouldNotParseCertificate)?
            .clone_from(&self.subject);
        let signed = sequence(&fields);
        let signature = self.placeholder.key().sign(&signed)?;
        let signature = yasna::construct_der(|writer| {
            writer.write_bitvec_bytes(&signature, signature.len() * 8)
        });
        Ok(encode("CERTIFICATE", &sequence(&[signed, algorithm, signature])))
    }
}

/// The fields of the TBSCertificate, and the signature algorithm.
fn parts(certificate: &Certificate) -> Option<(Vec<Vec<u8>>, Vec<u8>)> {
    let mut outer = elements(certificate.der())?.into_iter();
    Some((elements(&outer.next()?)?, outer.next()?))
}

fn elements(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|element| element.read_der()))
        .ok()
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| elements.iter().for_each(|der| writer.next().write_der(der)))
    })
}
