//! The controller's client certificate for a kubeadm cluster, which an agent signs.

use etcd_operator_api::EtcdMember;
use etcd_operator_etcd::client::Tls;
use etcd_operator_pki as pki;
use etcd_operator_types::Timestamp;

use crate::error::CaError;
use crate::objects::MemberExt as _;
use crate::state::{ClientKey, Connections, Credentials};

/// Takes up a certificate that was signed, and generates a key if a new one is needed. The result
/// is always an error, because the controller never has this CA.
pub(super) fn read(
    members: &[EtcdMember],
    connections: &mut Connections,
    now: Timestamp,
) -> CaError {
    let statuses = || members.iter().filter_map(|member| member.kubeadm_status());
    let signed = connections.pending_key.as_ref().and_then(|ClientKey { csr, key }| {
        statuses().find_map(|status| {
            let cert = status.client_certificates.iter().find(|cert| pki::matches(cert, csr))?;
            // A node whose clock is wrong would have the controller renew it again and again.
            (!pki::is_due(cert, now)).then(|| Tls {
                ca: status.ca.clone().into_bytes(),
                cert: cert.clone().into_bytes(),
                key: key.clone().into_bytes(),
            })
        })
    });
    if let Some(tls) = signed {
        connections.pending_key = None;
        connections.set_credentials(Credentials { version: String::new(), ca: None, tls });
    }
    let is_due = |known: &Credentials| pki::is_due(&String::from_utf8_lossy(&known.tls.cert), now);
    if connections.pending_key.is_none() && connections.credentials().is_none_or(is_due) {
        match pki::controller_request() {
            Ok((csr, key)) => connections.pending_key = Some(ClientKey { csr, key }),
            Err(error) => return error.into(),
        }
    }
    match statuses().find(|status| !status.signing_error.is_empty()) {
        _ if connections.credentials().is_some() => CaError::OnNodes,
        Some(failed) if statuses().all(|status| status.client_certificates.is_empty()) => {
            CaError::CannotSign(failed.signing_error.clone())
        }
        _ => CaError::NotSignedYet,
    }
}
