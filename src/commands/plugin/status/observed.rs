//! The input of `status`.

use std::collections::BTreeMap;

use etcd_operator_api::{EtcdBackup, EtcdCluster, EtcdMember};
use etcd_operator_client::installation::kubeadm::KubeadmEtcd;
use etcd_operator_types::Timestamp;
use kube::ResourceExt as _;

use super::nodes::Nodes;
use crate::recorders::Agents;
use crate::report::Report;
use crate::vacancy::Vacancy;

/// What was read from the API.
pub(super) struct Observed {
    pub(super) cluster: EtcdCluster,
    pub(super) members: Vec<EtcdMember>,
    pub(super) backups: Vec<EtcdBackup>,
    pub(super) report: Report,
    /// Why no controller leads.
    pub(super) vacancy: Option<Vacancy>,
    /// Why admission refuses the objects that the controller writes.
    pub(super) refused_write: Option<String>,
    pub(super) lags: BTreeMap<String, u64>,
    pub(super) agents: Agents,
    /// Why an agent's pod is not ready, by node.
    pub(super) agent_pod_causes: BTreeMap<String, String>,
    /// Why pods of the operator are missing or Pending.
    pub(super) pod_problems: Vec<String>,
    /// Why the default backup was not created.
    pub(super) no_default_backup: Option<String>,
    pub(super) kubeadm_etcd: Option<KubeadmEtcd>,
    pub(super) nodes: Nodes,
    /// The cordoned nodes that still have their quorum guard.
    pub(super) undrained_nodes: Vec<String>,
    /// The time on the cluster's clock.
    pub(super) now: Timestamp,
}

impl Observed {
    pub(super) fn own_backups(&self) -> impl Iterator<Item = &EtcdBackup> {
        self.backups.iter().filter(|backup| backup.spec.cluster_name == self.cluster.name_any())
    }
}
