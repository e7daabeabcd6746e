//! The errors of `boot`, and their exit codes.

use std::io;
use std::path::{Path, PathBuf};

use etcd_operator_command::runtime::CommandError;
use etcd_operator_pki::PkiError;

use crate::node_relay::InstallError;

pub(super) type Result<T> = std::result::Result<T, BootError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum BootError {
    #[error("{0}")]
    Usage(String),
    #[error("nothing was changed, because {0}")]
    Refused(String),
    /// A call to kubeadm or to the API has failed.
    #[error("{0}")]
    Call(String),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Relay(#[from] InstallError),
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl BootError {
    /// For `map_err`.
    pub(super) fn writing(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Write(path.to_owned(), error)
    }

    /// For `map_err`, on a check of the relay.
    pub(super) fn refused(error: InstallError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl CommandError for BootError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Call(_) | Self::Write(..) | Self::Relay(_) | Self::Pki(_) => 1,
            Self::Usage(_) => 2,
            Self::Refused(_) => 6,
        }
    }
}
