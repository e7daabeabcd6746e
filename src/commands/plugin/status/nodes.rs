//! The Nodes that a status depends on. They may know of a failure before the controller reports it.

use std::collections::BTreeMap;

use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_api::{EtcdCluster, EtcdMember, growth};
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt as _};

/// The Nodes by name, with `None` for one that does not exist. One that cannot be read has no entry.
#[derive(Default)]
pub(super) struct Nodes(pub(super) BTreeMap<String, Option<Node>>);

impl Nodes {
    /// Reads the Nodes of the EtcdMembers. A cluster that grows also needs the control-plane Nodes
    /// that have none yet.
    pub(super) async fn read(
        client: &Client,
        cluster: &EtcdCluster,
        members: &[EtcdMember],
    ) -> Self {
        let api = Api::<Node>::all(client.clone());
        let mut all = BTreeMap::new();
        if growth::is_automatic(cluster)
            && let Ok(listed) = api.list(&ListParams::default().labels(CONTROL_PLANE_LABEL)).await
        {
            all.extend(listed.into_iter().map(|node| (node.name_any(), Some(node))));
        }
        let names = members.iter().map(|member| &member.spec.node_name);
        let names =
            Vec::from_iter(names.filter(|name| !name.is_empty() && !all.contains_key(*name)));
        let answers = futures::future::join_all(names.iter().map(|name| api.get_opt(name))).await;
        for (name, answer) in names.into_iter().zip(answers) {
            all.extend(answer.ok().map(|node| (name.clone(), node)));
        }
        Self(all)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Node> {
        self.0.get(name)?.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.0.values().flatten()
    }

    /// Whether a member's Node was deleted. If the Node cannot be read, the EtcdMember decides.
    pub(super) fn is_deleted(&self, member: &EtcdMember) -> bool {
        self.0.get(&member.spec.node_name).map_or(member.spec.node_gone, Option::is_none)
    }
}

pub(super) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}
