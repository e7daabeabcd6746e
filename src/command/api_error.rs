//! What to tell the user about a failed request to the Kubernetes API.

use etcd_operator_client::retry::lacks_permission;

use crate::output::root_cause;

/// The API server's own message, or the innermost cause of a failed connection.
pub fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if lacks_permission(error) => {
            format!("{}; use a kubeconfig with the role cluster-admin", status.message)
        }
        error if is_database_full(error) => {
            "etcd's database has reached its quota, and refuses all writes (alarm NOSPACE). Run \
             `etcd-operator doctor --fix` as root on a control-plane node"
                .into()
        }
        kube::Error::Api(status) => status.message.clone(),
        other => root_cause(other),
    }
}

/// Whether etcd has refused the write. A dry run does not reach etcd, and so passes.
pub fn is_database_full(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.contains("database space exceeded"))
}
