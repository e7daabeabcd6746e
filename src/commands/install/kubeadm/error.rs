//! How `adopt` and `release` can fail, and the exit code for each failure.

use etcd_operator_command::runtime::CommandError;
use etcd_operator_node::files::PathError;
use etcd_operator_types::HoldReason;

use super::local::LocalError;
use crate::error::InstallError;

#[derive(Debug, thiserror::Error)]
pub(super) enum KubeadmError {
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("blocked ({reason}): {message}\nThe operator continues once that is resolved.")]
    Blocked { reason: String, message: String },
    #[error("blocked ({reason}): {message}\nRun the command again once that is resolved.")]
    CheckFailed { reason: String, message: String },
    #[error("failed ({reason}): {0}", reason = HoldReason::AdoptionFailed)]
    Failed(String),
    #[error("etcd was not changed, because {0}")]
    NodeLost(String),
    #[error("timed out: {0}\nThe operator continues; run the command again to follow it.")]
    TimedOut(String),
    #[error("interrupted; the operator continues without this command")]
    Interrupted,
    #[error("interrupted; run the command again to continue")]
    Unfinished,
    #[error(transparent)]
    File(#[from] PathError),
    #[error("{0}\nOnce that is resolved, run the command again on this node.")]
    Step(String),
    #[error("rolled back: {0}.\nOnce that is resolved, run the command again on this node.")]
    Undone(String),
    #[error("EtcdCluster {0} was deleted")]
    Deleted(String),
}

impl KubeadmError {
    pub(super) fn refused(why: impl Into<String>) -> Self {
        InstallError::Checks(vec![why.into()]).into()
    }
}

impl CommandError for KubeadmError {
    /// These are the codes of `pivot`.
    fn exit_code(&self) -> u8 {
        match self {
            Self::Install(InstallError::Checks(_)) => 6,
            Self::Install(error) => error.exit_code(),
            Self::Local(_) | Self::File(_) | Self::Step(_) | Self::Deleted(_) => 1,
            Self::Blocked { .. }
            | Self::CheckFailed { .. }
            | Self::Failed(_)
            | Self::Undone(_)
            | Self::NodeLost(_) => 3,
            Self::TimedOut(_) => 4,
            Self::Interrupted | Self::Unfinished => 130,
        }
    }
}

/// Whether `status.reason` says that an attempt has failed. `--retry` starts another attempt only
/// then. Otherwise, running the command again to follow an attempt would hide its later failure.
pub(super) fn has_failed(reason: &str) -> bool {
    reason.parse() == Ok(HoldReason::AdoptionFailed)
}
