//! Records in the salvaged etcd which cluster it replaces. The next backup reads that record, and so
//! becomes the latest state without a question.

use std::path::Path;

use etcd_operator_client::clock;
use etcd_operator_etcd::client::CALL_TIMEOUT;
use etcd_operator_etcd::lineage::{KEY, Record};
use etcd_operator_etcd::wal;

use super::pods::Pods;

/// `old_log` is the log of the replaced data, which names its cluster.
pub(super) async fn write(
    pods: &Pods<'_>,
    old_log: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
    let replaced = wal::owner(old_log)?.cluster;
    let etcd = pods.etcd_client().await.ok_or("etcd has stopped responding")?;
    let (cluster_id, stored) = etcd.get(KEY, CALL_TIMEOUT).await?;
    let earlier = stored.and_then(|value| serde_json::from_slice::<Record>(&value).ok());
    let record = Record {
        // Only an EtcdCluster counts its lineages, and this etcd has none.
        lineage: earlier.as_ref().map_or(1, |record| record.lineage),
        ordered_ms: clock::now().as_millis(),
        cluster_id: cluster_id.to_string(),
        supersedes: vec![replaced.to_string()],
        revision: etcd.status(CALL_TIMEOUT).await?.revision,
        ..Record::default()
    };
    let value = serde_json::to_vec(&record.merged_with(earlier))?;
    Ok(etcd.put(KEY, value, CALL_TIMEOUT).await?)
}
