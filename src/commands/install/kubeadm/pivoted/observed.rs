//! What the API says about the cluster, and the refusals that follow from that.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::cluster::{EtcdClusterStatus, NEW_CA, Release};
use etcd_operator_api::condition::{ConditionType, is_true};
use etcd_operator_api::growth::MEMBER_LABEL;
use etcd_operator_types::json::optional_text;
use etcd_operator_types::url;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;

use super::config;
use crate::error::InstallError;
use crate::installed::Installed;
use crate::objects::{self, name};

/// kubeadm takes a node's address from this annotation of its API server's pod.
const ADVERTISED: &str = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint";

pub(super) struct Observed {
    pub(super) cluster: EtcdCluster,
    /// kubeadm's ClusterConfiguration, or null.
    pub(super) config: Value,
    /// The control-plane nodes, each with the address of its API server if that has a pod.
    nodes: BTreeMap<String, Option<SocketAddr>>,
    /// The names of the other EtcdClusters.
    other_clusters: Vec<String>,
}

impl Observed {
    pub(super) async fn read(
        client: &Client,
        installed: &Installed,
        cluster: EtcdCluster,
    ) -> Result<Self, InstallError> {
        let pods = Api::<Pod>::namespaced(client.clone(), "kube-system");
        let pods = objects::list(pods, "component=kube-apiserver").await;
        let pods = pods.map_err(InstallError::api("cannot list Pods"))?;
        let address_of = |node: &str| {
            let pod = pods.iter().find(|pod| pod.name_any() == format!("kube-apiserver-{node}"))?;
            pod.annotations().get(ADVERTISED)?.parse().ok()
        };
        let nodes =
            installed.nodes.iter().map(|node| (node.name_any(), address_of(&node.name_any())));
        let is_other =
            |other: &&Value| optional_text(other, "/metadata/uid") != cluster.uid().as_deref();
        Ok(Self {
            config: config::read(client).await?.unwrap_or_default(),
            nodes: nodes.collect(),
            other_clusters: installed
                .clusters
                .iter()
                .filter(is_other)
                .map(|other| name(other).into())
                .collect(),
            cluster,
        })
    }

    /// The progress, once the first node has begun.
    pub(super) fn release(&self) -> Option<&Release> {
        self.cluster.spec.release()
    }

    /// The node that has begun and not finished. One that was deleted never will.
    pub(super) fn current(&self) -> Option<&str> {
        self.release()?.node.as_deref().filter(|node| self.nodes.contains_key(*node))
    }

    /// The nodes that are not released yet.
    pub(super) fn remaining(&self) -> Vec<&str> {
        let is_done =
            |node: &&String| self.release().is_some_and(|release| release.done.contains(node));
        self.nodes.keys().filter(|node| !is_done(node)).map(String::as_str).collect()
    }

    /// The addresses of the API servers on the other nodes.
    pub(super) fn api_servers_without(&self, node: &str) -> Vec<SocketAddr> {
        self.nodes
            .iter()
            .filter(|(name, _)| *name != node)
            .filter_map(|(_, address)| *address)
            .collect()
    }

    /// Whether the API is down while one member restarts.
    pub(super) fn pauses(&self) -> bool {
        self.nodes.len() < 3
    }

    /// Why no release can begin. Once one has, the controller is paused, and its status says nothing.
    pub(super) fn refusals(&self) -> Vec<String> {
        if self.release().is_some() {
            return Vec::new();
        }
        if !config::is_of_boot(&self.config) {
            return vec![
                "this cluster was not created with `etcd-operator boot` and kubeadm: the ConfigMap \
                 kubeadm-config does not name the relay as its external etcd. Another installer's \
                 pivot cannot be undone"
                    .into(),
            ];
        }
        let status = self.cluster.status.clone().unwrap_or_default();
        let namespace = self.cluster.namespace().unwrap_or_default();
        let mut refusals = Vec::from_iter(self.unfinished_work(&status));
        refusals.extend(self.misplaced_members(&status, &namespace));
        refusals.extend(self.other_clusters.iter().map(|other| {
            format!(
                "the EtcdCluster {other} needs the operator; move its data elsewhere, and delete it"
            )
        }));
        refusals
    }

    fn unfinished_work(&self, status: &EtcdClusterStatus) -> Option<String> {
        let has_other_ca =
            status.ca.as_ref().is_some_and(|ca| ca.trusted.iter().any(|id| !ca.chain.contains(id)));
        let is_rotating = self.cluster.annotations().contains_key(NEW_CA)
            || !is_true(&status.conditions, ConditionType::CaCurrent);
        let is_ready = is_true(&status.conditions, ConditionType::Ready)
            && status.reason.is_empty()
            && Some(status.observed_generation) == self.cluster.metadata.generation;
        Some(if self.cluster.spec.paused {
            "the EtcdCluster is paused, so its health is unknown; set spec.paused to false".into()
        } else if status.restore.is_some() {
            "a restore is in progress; wait for its end".into()
        } else if !is_ready {
            let why = if status.message.is_empty() { "" } else { ": " };
            format!(
                "the EtcdCluster is not Ready{why}{}; wait until `kubectl etcd status` says Healthy",
                status.message
            )
        } else if is_rotating || has_other_ca {
            "etcd's CA is being replaced; finish that, so that the members trust only one CA".into()
        } else {
            return None;
        })
    }

    /// kubeadm expects one member on each control-plane node, at the address of its API server.
    fn misplaced_members(&self, status: &EtcdClusterStatus, namespace: &str) -> Vec<String> {
        let (cluster, size) = (self.cluster.name_any(), self.nodes.len());
        let scale = format!("kubectl -n {namespace} scale etcd/{cluster} --replicas={size}");
        let members = &status.member_states;
        let elsewhere = members.iter().filter(|member| !self.nodes.contains_key(&member.node));
        let mut refusals = Vec::from_iter(elsewhere.map(|member| match member.node.as_str() {
            "" => format!("the member {} is on no node; remove it", member.name),
            worker => format!(
                "the worker {worker} has a member, and kubeadm runs none there; run `kubectl label \
                 node {worker} {MEMBER_LABEL}-` and `{scale}`"
            ),
        }));
        let is_served = |ip: &IpAddr| {
            status
                .endpoints
                .iter()
                .filter_map(|endpoint| url::address(endpoint))
                .any(|address| address.ip() == *ip)
        };
        refusals.extend(self.nodes.iter().filter_map(|(node, address)| {
            let Some(member) = members.iter().find(|member| member.node == *node) else {
                return Some(format!("the control-plane node {node} has no member; run `{scale}`"));
            };
            match address.map(|address| address.ip()) {
                None => Some(format!("{node} has no pod of kubeadm's API server; check its kubelet")),
                Some(ip) if member.healthy && !is_served(&ip) => Some(format!(
                    "the member on {node} is not at the address of its API server, where kubeadm \
                     expects it; give the kubelet --node-ip={ip}, and wait until the member has moved"
                )),
                Some(_) => None,
            }
        }));
        refusals
    }
}

#[cfg(test)]
mod tests;
