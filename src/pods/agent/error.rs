//! The errors that stop the agent.

use std::path::PathBuf;

use etcd_operator_client::ClientError;

/// Why the agent cannot run. Any other failure is retried, or reported in a status.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A flag is missing or invalid.
    #[error("{flag}: {why}")]
    Argument {
        /// The flag.
        flag: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// The credentials or the URLs of the API are unusable.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The signal handlers cannot be installed.
    #[error("cannot wait for signals: {0}")]
    Signals(#[from] std::io::Error),
    /// A mounted directory was deleted or moved on the node. Only a new container sees its replacement.
    #[error("{} was deleted or moved; restart the container", .0.display())]
    DirectoryDeleted(PathBuf),
}
