//! Reads from etcd's own keys whether the operator runs the cluster, whether it has backups, and
//! whether an API server compacts it. `--fix` leaves a cluster of the operator alone.
//!
//! The operator starts each etcd through a supervisor, the *keeper*. So the cluster is the
//! operator's if a stored EtcdMember has a running keeper for this cluster ID, or if keepers have
//! written their keys below `etcd-operator/marks/`.

use etcd_operator_etcd::error::EtcdError;
use etcd_operator_plan::diagnosis::Facts;
use serde_json::Value;

use super::connections::Cluster;
use crate::sample::Watched;

/// The prefix under which the API server stores the operator's objects.
const STORED_OBJECTS: &str = "/registry/etcd.database.coreos.com";

impl Cluster {
    /// Looks for the operator's objects and records in etcd itself, which works from anywhere.
    pub(super) async fn add_operator(
        &self,
        facts: &mut Facts,
        all: &[&Watched],
    ) -> Result<(), EtcdError> {
        let metrics =
            Vec::from_iter(all.iter().filter_map(|watched| watched.last.metrics.as_ref()));
        facts.has_backup =
            (!metrics.is_empty()).then(|| metrics.iter().any(|metrics| metrics.snapshots > 0));
        let statuses = all.iter().map(|watched| &watched.last.status);
        let newest = statuses.max_by_key(|status| (!status.is_learner, status.applied_index));
        let Some(client) = newest.and_then(|status| self.client_of(status.member_id)) else {
            return Ok(());
        };
        let values = async |prefix: &str| client.values(prefix, self.access.timeout).await;
        let id = self.id.map(|id| id.to_string()).unwrap_or_default();
        let is_run_by_keeper = |json: &Vec<u8>| {
            // An EtcdMember that is encrypted at rest cannot be read, so assume that a keeper runs it.
            let Ok(member) = serde_json::from_slice::<Value>(json) else { return true };
            member.pointer("/status/keeper/phase").is_some_and(|phase| phase == "Running")
                && member
                    .pointer("/spec/seat/order/clusterID")
                    .is_some_and(|cluster| *cluster == *id)
        };
        let members = values(&format!("{STORED_OBJECTS}/etcdmembers/")).await?;
        facts.is_managed = members.iter().any(is_run_by_keeper);
        // The keepers' marks remain after the operator has handed an etcd back to kubeadm. That
        // happens only to Kubernetes's own etcd, which has keys below `/registry/ranges/`. So the
        // marks count only in an etcd without such keys.
        if !facts.is_managed && !values("etcd-operator/marks/").await?.is_empty() {
            facts.is_managed = values("/registry/ranges/").await?.is_empty();
        }
        if !values(&format!("{STORED_OBJECTS}/etcdbackups/")).await?.is_empty() {
            facts.has_backup = Some(true);
        }
        facts.is_compacted_regularly = !values("compact_rev_key").await?.is_empty();
        Ok(())
    }
}
