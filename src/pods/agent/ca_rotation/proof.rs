//! Proves that the node's ports refuse the old CA, and accept the new one. Two of them are on
//! loopback, so only the node can try them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use etcd_operator_api::member::{CaProof, EtcdMemberStatus};
use etcd_operator_client::clock;
use etcd_operator_tls as tls;
use etcd_operator_types::url::strict_address;

use crate::context::MemberContext;
use crate::host::{Answer, HostError, files};
use crate::member::certificates::FORMER_CLIENT;
use crate::problem::Problem;
use crate::task::{Outcome, Task};

#[derive(Debug, thiserror::Error)]
enum ProofError {
    #[error("{0} still accepts the old CA; check that this process reads the node's ca.crt")]
    AcceptsOld(Port),
    #[error("{0} refuses the new CA; check that this process reads the node's ca.crt")]
    RefusesNew(Port),
    #[error("{0} gives no answer ({1}), which proves nothing; check that it runs")]
    NoAnswer(Port, HostError),
    #[error("the node has no client certificate of the new CA yet")]
    NoNewCertificate,
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error("{0}")]
    Files(String),
}

#[derive(Clone, Copy, Debug)]
struct Port {
    purpose: &'static str,
    address: SocketAddr,
}

impl std::fmt::Display for Port {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {}", self.purpose, self.address)
    }
}

pub(super) fn reconcile(
    context: &MemberContext,
    task: &Task<CaProof>,
    new_ca: Option<&str>,
    status: &EtcdMemberStatus,
) -> Outcome<CaProof> {
    let Some(new_ca) = new_ca else {
        task.cancel();
        return None;
    };
    let ports = ports(context, status);
    let id = format!("{new_ca} {ports:?}");
    task.run(context, &id, prove(context.clone(), new_ca.to_owned(), ports))
}

/// The ports of this node that demand a client certificate.
fn ports(context: &MemberContext, status: &EtcdMemberStatus) -> Vec<Port> {
    let mut all = Vec::new();
    if let Some(order) = context.active_seat().map(|seat| &seat.order) {
        all.push(("client port", strict_address(&order.client_url)));
        all.push(("peer port", strict_address(&order.peer_url)));
        let is_shared = order.settings.as_ref().is_some_and(|settings| settings.client_http);
        let http = SocketAddr::from((Ipv4Addr::LOCALHOST, order.client_http_port));
        all.push(("HTTP port", (!is_shared).then_some(http)));
    }
    all.extend(status.relay.iter().map(|relay| ("relay", strict_address(&relay.endpoint))));
    let known = |(purpose, address): (_, Option<_>)| Some(Port { purpose, address: address? });
    all.into_iter().filter_map(known).collect()
}

async fn prove(
    context: MemberContext,
    new_ca: String,
    ports: Vec<Port>,
) -> Result<CaProof, ProofError> {
    let pki = context.paths().pki();
    let trusted = read(&pki, "ca.crt")?;
    let certificate = read(&pki, "client.crt")?;
    if tls::issuer_ids(&certificate, &trusted).first() != Some(&new_ca) {
        return Err(ProofError::NoNewCertificate);
    }
    let new = tls::client_config(&trusted, Some((&certificate, &read(&pki, "client.key")?)))?;
    let former = read(&pki, FORMER_CLIENT)?;
    let old_ca = valid_issuer(&former).filter(|ca| *ca != new_ca);
    let old = old_ca.as_ref().map(|_| tls::client_config(&trusted, Some((&former, &former))));
    let old = old.transpose()?;
    for port in &ports {
        let answer = async |config| {
            let answer = context.agent.host.try_certificate(port.address, config).await;
            answer.map_err(|error| ProofError::NoAnswer(*port, error))
        };
        if answer(new.clone()).await? == Answer::Refused {
            return Err(ProofError::RefusesNew(*port));
        }
        if let Some(old) = old.clone()
            && answer(old).await? == Answer::Accepted
        {
            return Err(ProofError::AcceptsOld(*port));
        }
    }
    let ports = ports.iter().map(ToString::to_string).collect();
    Ok(CaProof { accepted: new_ca, refused: old_ca, ports })
}

/// The CA that follows the certificate in its file. An expired certificate is refused whichever CAs
/// are trusted, so it has none.
fn valid_issuer(file: &[u8]) -> Option<String> {
    let issuer = tls::ca_ids(file).into_iter().nth(1)?;
    let ca = tls::ca_with_id(file, &issuer);
    let now = clock::now().as_millis() / 1000;
    tls::verify_client(file, ca.as_bytes(), now).is_ok().then_some(issuer)
}

/// A missing file is empty.
fn read(pki: &Path, name: &str) -> Result<Vec<u8>, ProofError> {
    let failed = |problem: Problem| ProofError::Files(problem.message);
    Ok(files::read(&pki.join(name)).map_err(failed)?.unwrap_or_default())
}
