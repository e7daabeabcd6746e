//! The pages of the manual that commands refer to.

/// The kubectl plugin, and the permissions it needs.
pub(crate) const KUBECTL_PLUGIN: &str = "docs/reference/kubectl-plugin.md";
/// Backups and their schedules.
pub(crate) const BACKUP: &str = "docs/backup.md";
/// Recovery when etcd has no quorum and the Kubernetes API is down.
pub(crate) const QUORUM_LOST: &str = "docs/runbooks/quorum-lost.md";

const REASONS: &str = "docs/runbooks/reasons.md";
const ALERTS: &str = "docs/runbooks/alerts.md";

/// Where a status reason is explained.
pub(crate) fn reason(name: &str) -> String {
    format!("{name} in {REASONS}")
}

/// Where an alert is explained.
pub(crate) fn alert(name: &str) -> String {
    format!("{name} in {ALERTS}")
}
