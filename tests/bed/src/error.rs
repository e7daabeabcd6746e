//! The bed's errors. Each message says what to do about it.

use std::path::{Path, PathBuf};

/// An error of the bed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An external program failed.
    #[error("`{command}` failed ({status}): {output}")]
    Command {
        /// The command line.
        command: String,
        /// Its exit status, or why it could not be started.
        status: String,
        /// The end of what it printed.
        output: String,
    },
    /// A file or folder could not be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// A prerequisite is missing; the text says how to install it.
    #[error("this machine lacks something the bed needs:\n{0}")]
    Missing(String),
    /// A wait timed out.
    #[error("waited {seconds} s for {what}; last seen: {last}\n  look at {hint}")]
    Timeout {
        /// What was waited for.
        what: String,
        /// The timeout.
        seconds: u64,
        /// The probe's last error.
        last: String,
        /// Where to look.
        hint: String,
    },
    /// The request doesn't fit the state of the bed.
    #[error("{0}")]
    State(String),
    /// A certificate could not be made.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A JSON document could not be read or written.
    #[error("JSON of {what}: {source}")]
    Json {
        /// The document's name.
        what: String,
        /// The cause.
        source: serde_json::Error,
    },
    /// Ctrl-C or SIGTERM.
    #[error("interrupted")]
    Interrupted,
}

/// Result of the bed.
pub type Result<T> = std::result::Result<T, Error>;

/// Names the file in an IO error.
pub trait At<T> {
    /// Adds the path to the error.
    ///
    /// # Errors
    /// The same error, with the path.
    fn at(self, path: &Path) -> Result<T>;
}

impl<T> At<T> for std::io::Result<T> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|source| Error::Io { path: path.to_owned(), source })
    }
}
