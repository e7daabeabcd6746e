//! Why `install` or `uninstall` failed, and the exit code for it.

use etcd_operator_client::ClientError;
use etcd_operator_client::retry::lacks_permission;

use crate::output::root_cause;
use crate::runtime::CommandError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InstallError {
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{action}: {}", describe(.source))]
    Api { action: String, source: Box<kube::Error> },
    #[error("cannot render the manifests: {0}")]
    Manifest(String),
    #[error("nothing was changed, because:{}", list(.0))]
    Checks(Vec<String>),
    #[error(
        "the manifests are applied, but the operator is not running after {seconds} s:{}\nFix the \
         cause and run the command again.",
        list(.problems)
    )]
    NotRunning { seconds: u64, problems: Vec<String> },
}

impl InstallError {
    /// For `map_err`. `action` is a phrase such as "cannot list Nodes".
    pub(crate) fn api(action: impl Into<String>) -> impl FnOnce(kube::Error) -> Self {
        move |source| Self::Api { action: action.into(), source: Box::new(source) }
    }
}

impl CommandError for InstallError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Client(_) | Self::Api { .. } | Self::Manifest(_) => 1,
            Self::Usage(_) => 2,
            Self::Checks(_) => 3,
            Self::NotRunning { .. } => 4,
        }
    }
}

/// The API server's own message, or the innermost cause of a failed connection.
pub(crate) fn describe(error: &kube::Error) -> String {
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
pub(crate) fn is_database_full(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.contains("database space exceeded"))
}

fn list(items: &[String]) -> String {
    items.iter().map(|item| format!("\n  - {item}")).collect()
}
