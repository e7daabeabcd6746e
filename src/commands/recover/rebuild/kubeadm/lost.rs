//! Finds the objects that describe the lost machines.
//!
//! They are deleted from the data before it serves. Through the API, a Node would first look Ready
//! at its old address, its pods would wait for the garbage collector, and each Lease would have to
//! expire. Workers and their pods are not touched.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use etcd_operator_api::cluster::CONTROL_PLANE_LABEL;
use etcd_operator_backup::datastore::current_values;
use etcd_operator_node::contract::StaticPod;
use etcd_operator_types::json::text;
use etcd_operator_types::names::LEASE;

use crate::rebuild::error::Result;
use crate::rebuild::objects::{Datastore, Objects};
use crate::rebuild::source::Unpacked;
use crate::rebuild::stored::{self, Stored};

const MIRROR: &str = "kubernetes.io/config.mirror";
/// The start of the keys under which the keepers store their records.
const KEEPER_RECORDS: &str = "etcd-operator/";
const KUBEADM_PODS: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// What the backup says about the old control plane.
#[derive(Default)]
pub(super) struct Lost {
    pub(super) nodes: Vec<String>,
    /// The objects of those Nodes.
    pub(super) node_objects: Vec<Stored>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) workers: Vec<String>,
    /// The keys to delete.
    pub(super) keys: BTreeSet<String>,
    /// The static pods that are neither kubeadm's nor the operator's, such as kube-vip.
    pub(super) static_pods: BTreeSet<String>,
    /// One mirror pod of each of kubeadm's components, by the component's name.
    pub(super) mirror_pods: BTreeMap<String, Stored>,
}

impl Lost {
    pub(super) fn find(
        data: &Unpacked,
        objects: &Objects<'_>,
        datastore: Option<&Datastore>,
    ) -> Result<Self> {
        let mut lost = Self::default();
        lost.add_nodes(objects)?;
        lost.add_pods(objects)?;
        // The operator's static pods are named `etcd-CLUSTER` and `PURPOSE-etcd-CLUSTER`.
        for cluster in objects.custom("etcdclusters")?.values() {
            let own = StaticPod::Member.name(text(cluster, "/metadata/name"));
            lost.static_pods.retain(|pod| !pod.ends_with(&own));
        }
        lost.add_leases(objects)?;
        if let Some(datastore) = datastore {
            lost.add_operator(objects, datastore)?;
        }
        // The Service `kubernetes` has an endpoint for each master lease.
        let starts = [
            objects.key("masterleases/"),
            objects.key("peerserverleases/"),
            objects.key("leases/kube-system/apiserver-"),
            KEEPER_RECORDS.to_owned(),
        ];
        let is_record = |key: &str| starts.iter().any(|start| key.starts_with(start));
        lost.keys.extend(current_values(&data.snapshot, is_record)?.into_keys());
        Ok(lost)
    }

    fn add_nodes(&mut self, objects: &Objects<'_>) -> Result<()> {
        // Nodes are stored under `minions`, their name before Kubernetes 1.0.
        for (key, node) in objects.list("minions/")? {
            let name = node.text(stored::NAME);
            if node.entry(stored::LABELS, CONTROL_PLANE_LABEL).is_none() {
                self.workers.push(name);
                continue;
            }
            let addresses = node.texts(stored::NODE_ADDRESSES);
            self.addresses.extend(addresses.iter().filter_map(|ip| ip.parse::<IpAddr>().ok()));
            self.keys.extend([key, objects.key(&format!("csinodes/{name}"))]);
            self.nodes.push(name);
            self.node_objects.push(node);
        }
        Ok(())
    }

    fn add_pods(&mut self, objects: &Objects<'_>) -> Result<()> {
        for (key, pod) in objects.list("pods/")? {
            let node = pod.text(stored::POD_NODE);
            if !self.nodes.contains(&node) {
                continue;
            }
            let name = pod.text(stored::NAME);
            if pod.entry(stored::ANNOTATIONS, MIRROR).is_some() {
                self.note_static_pod(name.strip_suffix(&format!("-{node}")).unwrap_or(&name), &pod);
            }
            self.keys.insert(key);
        }
        Ok(())
    }

    fn note_static_pod(&mut self, name: &str, pod: &Stored) {
        if KUBEADM_PODS.contains(&name) {
            self.mirror_pods.insert(name.to_owned(), pod.clone());
        } else {
            self.static_pods.insert(name.to_owned());
        }
    }

    fn add_operator(&mut self, objects: &Objects<'_>, datastore: &Datastore) -> Result<()> {
        for (key, member) in objects.custom(&format!("etcdmembers/{}", datastore.namespace()))? {
            if text(&member, "/spec/clusterName") == datastore.name() {
                self.keys.insert(key);
            }
        }
        self.keys.insert(objects.key(&format!("leases/{}/{LEASE}", datastore.namespace())));
        Ok(())
    }

    /// By convention, a holder is the name of a host or a pod, which `_` and an ID may follow.
    fn add_leases(&mut self, objects: &Objects<'_>) -> Result<()> {
        for (key, lease) in objects.list("leases/")? {
            let holder = lease.text(stored::LEASE_HOLDER);
            let holder = holder.split('_').next().unwrap_or_default().to_owned();
            // A pod's name is unique only in its namespace.
            let namespace = key.rsplit('/').nth(1).unwrap_or_default();
            let pod = objects.key(&format!("pods/{namespace}/{holder}"));
            if self.nodes.contains(&holder) || self.keys.contains(&pod) {
                self.keys.insert(key);
            }
        }
        // A host's name may differ from that of its Node.
        self.keys.extend([
            objects.key("leases/kube-system/kube-controller-manager"),
            objects.key("leases/kube-system/kube-scheduler"),
        ]);
        Ok(())
    }
}
