//! The schedule of an EtcdBackup, for its reconciler and for the metrics.

use etcd_operator_api::EtcdBackup;
use etcd_operator_plan::backup::schedule::Policy;

pub(crate) fn policy(backup: &EtcdBackup) -> Policy {
    let policy = backup.spec.backup_policy.clone().unwrap_or_default();
    Policy {
        schedule: policy.schedule,
        time_zone: policy.time_zone,
        interval_seconds: policy.backup_interval_in_second,
    }
}
