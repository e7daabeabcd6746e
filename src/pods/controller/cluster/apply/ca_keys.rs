//! Passes the CAs' keys to the control-plane nodes that lack them. A controller that has no key
//! does this too: it only copies what the agents have encrypted for each other.

use etcd_operator_api::member::{CaKeysSpec, EncryptedKey, EtcdMember, KeyRequest};
use etcd_operator_plan::lifecycle::ca_keys::Cluster;

use crate::cluster::observe::ca_keys;
use crate::cluster::view::View;
use crate::context::Context;
use crate::error::Result;
use crate::objects::members;

/// Returns whether anything was written.
pub(crate) async fn distribute(context: &Context, view: &View) -> Result<bool> {
    let Some(cluster) = ca_keys::cluster(view) else { return Ok(false) };
    let mut is_changed = false;
    for (member, _) in ca_keys::reports(view) {
        let wanted = spec(view, &cluster, member);
        is_changed |=
            members::update(context, member, |spec| spec.ca_keys.clone_from(&wanted)).await?;
    }
    Ok(is_changed)
}

fn spec(view: &View, cluster: &Cluster<'_>, member: &EtcdMember) -> Option<CaKeysSpec> {
    let node = member.spec.node_name.as_str();
    let order = cluster.order(node)?;
    let request = |(ca, node): (&str, &str)| {
        let recipient = view.member_of(node)?.status.as_ref()?.agent_recipient.clone()?;
        Some(KeyRequest { ca: ca.to_owned(), recipient })
    };
    let own_requests = order.lacks.into_iter().filter_map(|ca| request((ca, node)));
    Some(CaKeysSpec {
        wanted: order.wanted.into_iter().map(str::to_owned).collect(),
        incoming: own_requests.filter_map(|request| encrypted(view, member, request)).collect(),
        requests: order.sends.into_iter().filter_map(request).collect(),
        generate: cluster.request.filter(|_| order.generates).map(str::to_owned),
    })
}

/// Each encryption gives another text, so the one in the spec is kept.
fn encrypted(view: &View, member: &EtcdMember, request: KeyRequest) -> Option<EncryptedKey> {
    let sent = member.spec.ca_keys.iter().flat_map(|keys| &keys.incoming);
    let offered = ca_keys::reports(view).flat_map(|(_, keys)| &keys.outgoing);
    let is_requested = |key: &&EncryptedKey| key.request == request;
    sent.chain(offered).find(is_requested).cloned().or_else(|| {
        let ca = ca_keys::secret_ca(view).filter(|ca| ca.id() == request.ca)?;
        let recipients = std::slice::from_ref(&request.recipient);
        let ciphertext = etcd_operator_backup::seal(recipients, ca.key_pem().as_bytes()).ok()?;
        Some(EncryptedKey { request, ciphertext })
    })
}
