//! Extracts public keys from PEM files. Certificates are compared by their keys, which a renewal keeps.

use std::path::{Path, PathBuf};

use etcd_operator_tls::pem_file::{self, Pem};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;

/// A `SubjectPublicKeyInfo` in DER.
pub(super) type PublicKey = Vec<u8>;

/// The keys of a file's certificates.
pub(super) fn of_certificates(file: &[u8]) -> Vec<PublicKey> {
    let public_key = |der: &Vec<u8>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(certificate.public_key().raw.to_vec())
    };
    blocks(file, "CERTIFICATE").iter().filter_map(public_key).collect()
}

/// The public halves of a file's private keys, except for types that ring lacks, such as P-521.
pub(super) fn of_private_keys(file: &[u8]) -> Vec<PublicKey> {
    let public_key = |der: Vec<u8>| {
        let key = any_supported_type(&PrivateKeyDer::try_from(der).ok()?).ok()?;
        key.public_key().map(|public| public.to_vec())
    };
    blocks(file, "PRIVATE KEY").into_iter().filter_map(public_key).collect()
}

/// The keys of a file in any of the forms that `--service-account-key-file` takes.
pub(super) fn all(file: &[u8]) -> Vec<PublicKey> {
    [blocks(file, "PUBLIC KEY"), of_certificates(file), of_private_keys(file)].concat()
}

pub(super) fn overlap(first: &[PublicKey], second: &[PublicKey]) -> bool {
    first.iter().any(|key| second.contains(key))
}

pub(super) fn has_private_key(file: &[u8]) -> bool {
    !blocks(file, "PRIVATE KEY").is_empty()
}

pub(super) fn is_pem(file: &[u8]) -> bool {
    !blocks(file, "").is_empty()
}

/// The paths at which kubeadm and cfssl keep a certificate's private key.
pub(super) fn key_paths(certificate: &Path) -> [PathBuf; 2] {
    let stem = certificate.file_stem().unwrap_or_default().to_string_lossy();
    [certificate.with_extension("key"), certificate.with_file_name(format!("{stem}-key.pem"))]
}

/// The contents of the intact blocks whose label ends with `label`. A private key is a secret even
/// where Go would skip it.
fn blocks(file: &[u8], label: &str) -> Vec<Vec<u8>> {
    let intact = pem_file::every_block(file).into_iter().flatten();
    intact.filter(|block| block.tag().ends_with(label)).map(Pem::into_contents).collect()
}
