//! Ends the backoffs that would keep the rebuilt cluster from its first backup.
//!
//! After a failed run, an EtcdBackup waits for up to an hour. The lost cluster's failures say nothing
//! about the new cluster. Neither does a first snapshot that has failed because the operator restarted
//! etcd to take it over.

use std::collections::BTreeSet;

use etcd_operator_api::EtcdBackup;
use kube::ResourceExt as _;
use serde_json::{Value, json};

/// Whether a stored EtcdBackup waits after a failed run.
pub(super) fn is_backing_off(backup: &Value) -> bool {
    backup.pointer("/status/notBefore").is_some()
}

/// Removes the backoff from a stored EtcdBackup.
pub(super) fn end_backoff(backup: &mut Value) {
    if let Some(status) = backup.get_mut("status").and_then(Value::as_object_mut) {
        status.remove("failures");
        status.remove("notBefore");
    }
}

/// The continuous backups whose first snapshot was started again without a backoff.
#[derive(Default)]
pub(super) struct Retried(BTreeSet<String>);

impl Retried {
    /// The patch of the status with which a failed snapshot starts again at once. Each EtcdBackup gets
    /// one such retry, so that a lasting failure still backs off.
    pub(super) fn next_patch(&mut self, backup: &EtcdBackup) -> Option<Value> {
        let has_failed = backup.status.as_ref().is_some_and(|status| status.not_before.is_some());
        // A continuous backup has no schedule. The time of its last run only delays its next run.
        (has_failed && self.0.insert(backup.name_any())).then(
            || json!({"status": {"failures": null, "notBefore": null, "lastExecutionDate": null}}),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(name: &str, status: &Value) -> Value {
        json!({
            "apiVersion": "etcd.database.coreos.com/v1beta2",
            "kind": "EtcdBackup",
            "metadata": {"name": name},
            "spec": {"clusterName": "kube-etcd", "continuous": {}},
            "status": status,
        })
    }

    fn failed() -> Value {
        json!({"etcdRevision": 5, "failures": 7, "notBefore": "2027-01-03T03:00:00Z"})
    }

    #[test]
    fn a_stored_backup_loses_only_its_backoff() {
        let mut backup = stored("default", &failed());
        assert!(is_backing_off(&backup));
        end_backoff(&mut backup);
        assert_eq!(backup, stored("default", &json!({"etcdRevision": 5})));
    }

    #[test]
    fn each_backup_is_retried_once_and_only_after_it_has_failed() {
        let mut retried = Retried::default();
        let mut is_retried = |name: &str, status: Value| {
            let backup = serde_json::from_value(stored(name, &status)).unwrap();
            retried.next_patch(&backup).is_some()
        };
        assert!(!is_retried("default", json!({})));
        assert!(is_retried("default", failed()));
        assert!(!is_retried("default", failed()));
        assert!(is_retried("offsite", failed()));
    }
}
