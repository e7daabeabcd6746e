//! What decides whether a claim may be made on a history, for writers and for older manifests alike.

use std::time::Duration;

use super::History;
use crate::history::series::Series;
use crate::history::timeline::LONGEST_PAUSE;

/// What a cluster keeps through a restore, as far as it is known.
pub(in crate::history) struct Identity {
    /// The UID of the Namespace kube-system.
    pub(in crate::history) kubernetes: Option<String>,
    /// The UID of the EtcdCluster. A cluster that is released and adopted again gets another one.
    pub(in crate::history) etcd_cluster: Option<String>,
}

impl Identity {
    pub(in crate::history) fn of(history: &History<'_>) -> Self {
        let mut descents = history.series.iter().flat_map(Series::descents);
        let is_managed = history.series.iter().any(|series| !series.newest.cluster.is_empty());
        Self {
            kubernetes: descents.find_map(|descent| descent.kubernetes_uid.clone()),
            etcd_cluster: is_managed.then(|| history.id.cluster.cluster_uid.clone()),
        }
    }

    /// Whether both are of one Kubernetes cluster. Returns `None` if that is unknown.
    pub(in crate::history) fn has_kubernetes_of(&self, other: &Self) -> Option<bool> {
        Some(self.kubernetes.as_ref()? == other.kubernetes.as_ref()?)
    }

    /// Whether nothing shows that the two are different clusters.
    pub(in crate::history) fn may_be(&self, other: &Self) -> bool {
        let has_same_object = || Some(self.etcd_cluster.as_ref()? == other.etcd_cluster.as_ref()?);
        self.has_kubernetes_of(other).or_else(has_same_object).unwrap_or(true)
    }
}

/// For how long after a claim the files of a history may still come. After a restore by the operator
/// another node may record, with another clock.
pub(in crate::history) fn grace(lineage: i64, replaced: &History<'_>) -> Duration {
    if lineage > replaced.id.cluster.lineage { LONGEST_PAUSE } else { Duration::ZERO }
}
