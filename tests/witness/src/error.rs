//! Errors that keep the witness from running.

use std::path::{Path, PathBuf};

/// Why the witness could not run. A violated invariant is not an error but part of the verdict.
#[derive(Debug, thiserror::Error)]
pub enum WitnessError {
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// A file has invalid content.
    #[error("{path}: {reason}")]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what is expected.
        reason: String,
    },
    /// The API could not be set up for the run.
    #[error("the API server at {server} could not be prepared for the run: {reason}")]
    Setup {
        /// Its address.
        server: String,
        /// Its last response.
        reason: String,
    },
    /// The API server accepts too few resource types.
    #[error(
        "only {types} resource types can be written here, but at least {} are required, because a \
         broken etcd connection of an unused type goes unnoticed; see setup.log for the rejected \
         types",
        crate::catalog::FEWEST_TYPES
    )]
    TooFewTypes {
        /// The number of accepted types.
        types: usize,
    },
}

/// Reads a file, naming it in the error.
pub fn read(path: &Path) -> Result<Vec<u8>, WitnessError> {
    std::fs::read(path).map_err(|source| WitnessError::File { path: path.into(), source })
}
