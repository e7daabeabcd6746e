//! Explains why the controller has not created the default backup, from its last warning Event.

use etcd_operator_api::EtcdCluster;
use etcd_operator_api::condition::{ConditionType, is_true};
use etcd_operator_types::names::DEFAULT_BACKUP as NAME;
use etcd_operator_types::{DefaultBackupPhase, links};
use kube::Client;

use super::events;

/// The reason of the controller's Event.
pub const NOT_CREATED: &str = "DefaultBackupNotCreated";
/// Stands in for the cause if the Event has expired, or the user may not list it.
pub const NO_EVENT: &str = "the controller's log has the cause";

/// Why the default backup is not created although it is due. It is also Pending during the whole
/// pivot or adoption, which is no fault.
pub async fn why_missing(client: &Client, cluster: &EtcdCluster) -> Option<String> {
    let status = cluster.status.as_ref()?;
    if status.default_backup() != Some(DefaultBackupPhase::Pending) {
        return None;
    }
    let is_due = is_true(&status.conditions, ConditionType::Ready);
    let event = events::last_warning(client, cluster, Some(NOT_CREATED)).await;
    event.or_else(|| is_due.then(|| NO_EVENT.to_owned()))
}

/// The warning of a command, for a cause from [`why_missing`].
pub fn warning(why: &str) -> String {
    let runbook = links::reason(NOT_CREATED);
    format!("Warning: the EtcdBackup {NAME} was not created: {why}. See {runbook}")
}
