//! Signs the controller's client certificates, so that the CA's key need not leave the node.

use std::path::Path;

use etcd_operator_api::member::{KubeadmSpec, KubeadmStatus};
use etcd_operator_client::clock;
use etcd_operator_pki::{self as pki, Ca, PkiError};

#[derive(Debug, thiserror::Error)]
enum SignError {
    #[error("cannot read the CA's key: {0}")]
    Key(#[from] std::io::Error),
    #[error(transparent)]
    Pki(#[from] PkiError),
}

/// Reports the CA, and a certificate for each request. A request is signed only once, so that one
/// that stays in the spec is not renewed for ever.
pub(super) fn sign(
    ca: &Path,
    spec: &KubeadmSpec,
    previous: Option<&KubeadmStatus>,
    status: &mut KubeadmStatus,
) {
    status.ca = std::fs::read_to_string(ca).unwrap_or_default();
    let previous = previous.filter(|previous| previous.ca == status.ca);
    for request in &spec.client_requests {
        let mut signed = previous.iter().flat_map(|previous| &previous.client_certificates);
        let known = signed.find(|certificate| pki::matches(certificate, &request.csr)).cloned();
        match known.map_or_else(|| issue(ca, &status.ca, &request.csr), Ok) {
            Ok(certificate) => status.client_certificates.push(certificate),
            Err(error) => status.signing_error = error.to_string(),
        }
    }
}

fn issue(path: &Path, certificate: &str, csr: &str) -> Result<String, SignError> {
    // kubeadm writes ca.key beside ca.crt, and cfssl ca-key.pem beside ca.pem.
    let stem = path.file_stem().unwrap_or_default().display();
    let cfssl_key =
        Some(path.with_file_name(format!("{stem}-key.pem"))).filter(|file| file.exists());
    let key = pki::read_file(&cfssl_key.unwrap_or_else(|| path.with_extension("key")))?;
    let ca = Ca::from_pem(&path.to_string_lossy(), certificate, key)?;
    Ok(ca.sign_controller(csr, clock::now())?)
}
