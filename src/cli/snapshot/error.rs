//! The errors of `snapshot`. All of them exit with code 1.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use etcd_operator_backup::{SpaceError, UnpackError};

#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{path}: {source}")]
    Snapshot { path: PathBuf, source: etcd_operator_backup::Error },
    #[error("{path} {source}; expected a backup, a snapshot or an intact database of etcd")]
    Database { path: PathBuf, source: etcd_operator_etcd::db::DbError },
    #[error(transparent)]
    Backup(#[from] etcd_operator_backup::Error),
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    #[error(transparent)]
    Space(#[from] SpaceError),
    #[error("--cacert, --cert and --key: {0}")]
    Tls(#[from] etcd_operator_tls::TlsError),
    #[error("a client certificate needs all of --cacert, --cert and --key")]
    IncompleteTls,
    #[error("--endpoint names no member")]
    NoEndpoint,
    /// With one line for each endpoint.
    #[error("{}", .0.join("\n"))]
    NoHealthyEndpoint(Vec<String>),
    #[error("the snapshot is intact but does not match its manifest")]
    ManifestMismatch,
    /// The details have been printed.
    #[error("verification failed")]
    VerificationFailed,
    #[error("{0} already exists; specify a new directory")]
    DataDirExists(PathBuf),
    #[error("{path}: {source}; specify its path with --etcdutl")]
    EtcdutlNotRun { path: PathBuf, source: io::Error },
    #[error("etcdutl snapshot restore: {status}: {stderr}")]
    EtcdutlFailed { status: ExitStatus, stderr: String },
    #[error("interrupted; nothing was created")]
    Interrupted,
    #[error("the terminal was closed; nothing was created")]
    TerminalClosed,
}

impl SnapshotError {
    /// For `map_err`: attaches the path to an IO error.
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}
