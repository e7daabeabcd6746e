//! The CAs in the Secret and on the nodes, as the input of the rotation's rules.

use std::sync::Arc;

use etcd_operator_api::cluster::{API_SERVERS_TRUST, CaStatus};
use etcd_operator_api::member::{EtcdMember, Role, TrustStatus};
use etcd_operator_pki::{self as pki, Ca};
use etcd_operator_plan::Readiness;
use etcd_operator_plan::lifecycle::ca_rotation::{self as rule, Report, Rotation};
use kube::ResourceExt as _;

use super::ca::Subject;
use crate::cluster::view::CaRotation;
use crate::nodes;
use crate::objects::MemberExt as _;

/// The nodes are in the order of the subject's EtcdMembers.
pub(super) fn observe(subject: &Subject<'_>, secret: Arc<Ca>) -> CaRotation {
    let current =
        CaStatus { chain: secret.chain(), trusted: secret.ids().to_vec(), ..CaStatus::default() };
    let recorded = subject.cluster.status.as_ref().and_then(|status| status.ca.clone());
    let settled = recorded.unwrap_or_else(|| current.clone());
    let now = i64::try_from(subject.now.as_millis() / 1000).unwrap_or(i64::MAX);
    let nodes = Vec::from_iter(subject.members.iter().map(|member| node(subject, member)));
    let reports = nodes.iter().filter_map(|node| node.report.as_ref());
    let issuers = reports.flat_map(|report| &report.issuers);
    let facts = Rotation {
        signer: secret.id().to_owned(),
        is_signer_valid: pki::validity(secret.pem()).is_some_and(|valid| valid.contains(&now)),
        bundle: current.trusted,
        settled_chain: replaced_chain(&secret, settled.chain, issuers),
        settled_bundle: settled.trusted,
        nodes,
        needs_confirmation: subject.mode.serves_api && has_foreign_api_server(subject),
        confirmed: subject.cluster.annotations().get(API_SERVERS_TRUST).cloned(),
    };
    let names = subject.members.iter().map(|member| member.name_any()).collect();
    CaRotation { secret, is_key_in_secret: false, facts, names }
}

/// The recorded chain, with the further CAs that must leave the Secret: the signer of a rotation
/// that was begun again before it was done, and a root that has come with a new intermediate CA and
/// has signed an old CA too.
fn replaced_chain<'a>(
    secret: &Ca,
    mut chain: Vec<String>,
    issuers: impl Iterator<Item = &'a String>,
) -> Vec<String> {
    if chain.first().is_some_and(|signer| signer == secret.id()) {
        return secret.chain();
    }
    for issuer in issuers {
        if issuer != secret.id() && !chain.contains(issuer) {
            chain.push(issuer.clone());
        }
    }
    secret.extend_chain(chain)
}

fn node(subject: &Subject<'_>, member: &EtcdMember) -> rule::Node {
    let object = subject.node(member);
    let status = member.status.as_ref();
    let role = match member.seated_order() {
        Some(order) if order.member_id.is_some() => rule::Role::Member,
        Some(_) => rule::Role::Client,
        None if member.spec.role == Role::Boot || object.is_none() => rule::Role::Idle,
        None if subject.mode.serves_api => rule::Role::Client,
        None => rule::Role::Idle,
    };
    let relay = status.and_then(|status| status.relay.as_ref());
    let ordered = member.spec.certificates.as_ref().map(|issued| issued.ca.as_bytes());
    rule::Node {
        name: member.node(),
        role,
        is_present: object.is_some_and(|node| nodes::readiness(node) != Readiness::NotReady),
        has_relay: relay.is_some_and(|relay| !relay.endpoint.is_empty()),
        ordered: ordered.map(etcd_operator_tls::ca_ids).unwrap_or_default(),
        report: status.and_then(|status| status.trust.clone()).map(report),
    }
}

fn report(trust: TrustStatus) -> Report {
    let TrustStatus { signer, installed, mut issuers, etcd, relay, api_server, .. } = trust;
    let has_unknown_issuer = issuers.iter().any(|ca| ca == TrustStatus::UNKNOWN);
    issuers.retain(|ca| ca != TrustStatus::UNKNOWN);
    Report { signer, installed, issuers, has_unknown_issuer, etcd, relay, api_server }
}

/// An API server on a machine without an agent shows only as a direct client, or not at all.
fn has_foreign_api_server(subject: &Subject<'_>) -> bool {
    let on_nodes = subject.members.iter().filter(|member| subject.node(member).is_some());
    let statuses = Vec::from_iter(on_nodes.filter_map(|member| member.status.as_ref()));
    statuses.iter().all(|status| status.api_servers.is_empty())
        || statuses.iter().any(|status| {
            status.trust.as_ref().is_some_and(|trust| trust.foreign_api_server)
                || status.direct_clients.as_ref().is_some_and(|clients| !clients.is_empty())
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing;

    #[test]
    fn the_signer_of_an_unfinished_rotation_is_replaced_too_unless_that_rotation_is_undone() {
        let secret = testing::ca();
        let issuers = ["between".to_owned(), secret.id().to_owned()];
        let begun_again = replaced_chain(&secret, vec!["old".to_owned()], issuers.iter());
        assert_eq!(begun_again, ["old", "between"]);

        let recorded = vec![secret.id().to_owned(), "between".to_owned()];
        assert_eq!(replaced_chain(&secret, recorded, issuers.iter()), [secret.id()]);
    }
}
