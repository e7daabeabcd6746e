//! The CAs' keys on the nodes, as the input of the rule that passes them on.

use etcd_operator_api::cluster::{CONTROL_PLANE_LABEL, NEW_CA, NextCa};
use etcd_operator_api::member::{CaKeysStatus, EtcdMember, Role};
use etcd_operator_pki::Ca;
use etcd_operator_plan::lifecycle::ca_keys::{Cluster, Node};
use etcd_operator_plan::mode::CaSource;
use kube::ResourceExt as _;

use crate::cluster::view::View;
use crate::error::CaError;

/// The rule's input. It is `None` unless the cluster's CA is certain: a wrong one in the Secret may
/// still be corrected until the controller has reached etcd with it.
pub(crate) fn cluster(view: &View) -> Option<Cluster<'_>> {
    let trusted = match (secret_ca(view), view.ca.as_ref().map_err(AsRef::as_ref)) {
        _ if view.mode.ca != CaSource::BootEtcd => return None,
        (Some(ca), _) if view.status.cluster_id.is_some() => ca.ids(),
        (_, Err(CaError::KeyNotOnNode { trusted, .. })) => trusted,
        _ => return None,
    };
    let node = |(member, keys)| node(view, member, keys);
    Some(Cluster {
        trusted: trusted.iter().map(String::as_str).collect(),
        loaded: secret_ca(view).map(Ca::id),
        request: request(view),
        announced: announced(view).map(|next| next.id.as_str()),
        nodes: reports(view).map(node).collect(),
    })
}

/// The CA that signs by the Secret, with its key.
pub(crate) fn secret_ca(view: &View) -> Option<&Ca> {
    let of_rotation = view.rotation.as_ref().map(|rotation| &*rotation.secret);
    of_rotation.or(view.ca.as_deref().ok())
}

/// The EtcdMembers whose agents report their keys. An older agent or CRD has no such field.
pub(crate) fn reports(view: &View) -> impl Iterator<Item = (&EtcdMember, &CaKeysStatus)> {
    let of_nodes = view.members.iter().filter(|member| member.spec.role != Role::Boot);
    of_nodes.filter_map(|member| Some((member, member.status.as_ref()?.ca_keys.as_ref()?)))
}

/// The value of `status.ca.next`.
pub(crate) fn next_ca(view: &View) -> Option<NextCa> {
    let generated = || {
        let id = cluster(view)?.ready()?;
        let mut all = reports(view).filter(|(member, _)| is_control_plane(view, member));
        all.find_map(|(_, keys)| keys.generated.as_ref().filter(|next| next.id == id))
    };
    announced(view).or_else(generated).cloned()
}

fn request(view: &View) -> Option<&str> {
    view.cluster.annotations().get(NEW_CA).map(String::as_str)
}

fn announced(view: &View) -> Option<&NextCa> {
    let next = view.status.ca.as_ref()?.next.as_ref();
    next.filter(|next| Some(next.request.as_str()) == request(view))
}

fn node<'a>(view: &View, member: &'a EtcdMember, keys: &'a CaKeysStatus) -> Node<'a> {
    let name = &member.spec.node_name;
    let generated = keys.generated.as_ref();
    Node {
        name,
        is_control_plane: is_control_plane(view, member),
        is_present: !view.is_away(name),
        held: keys.held.iter().map(String::as_str).collect(),
        generated: generated
            .filter(|next| Some(next.request.as_str()) == request(view))
            .map(|next| next.id.as_str()),
    }
}

fn is_control_plane(view: &View, member: &EtcdMember) -> bool {
    let node = view.node(&member.spec.node_name);
    node.is_some_and(|node| node.labels().contains_key(CONTROL_PLANE_LABEL))
}
