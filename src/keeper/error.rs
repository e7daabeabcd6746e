//! An I/O error that names its file.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct PathError {
    path: PathBuf,
    source: io::Error,
}

/// Adds the path to an error, for use with `map_err`.
pub fn at(path: &Path) -> impl FnOnce(io::Error) -> PathError {
    move |source| PathError { path: path.to_owned(), source }
}
