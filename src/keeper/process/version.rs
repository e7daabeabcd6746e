//! Runs `etcd --version`, which shows that the image is present and that its etcd runs.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use etcd_operator_node::render::{OLDEST, parse_version_output};
use etcd_operator_types::EtcdVersion;
use tokio::task::{JoinError, spawn_blocking};

use crate::error::{PathError, at};

/// The binary may have to be loaded from a slow disk.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Why the image's etcd cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    #[error(transparent)]
    Spawn(#[from] PathError),
    #[error(transparent)]
    Interrupted(#[from] JoinError),
    #[error("`{0} --version` did not exit within {seconds} s", seconds = TIMEOUT.as_secs())]
    Timeout(PathBuf),
    #[error("`{0} --version` printed no version ({1})")]
    NoVersion(PathBuf, ExitStatus),
    #[error("version {0} is older than {OLDEST}")]
    TooOld(EtcdVersion),
}

/// The version that the binary reports.
pub async fn query(binary: &Path) -> Result<EtcdVersion, VersionError> {
    let path = binary.to_owned();
    let run =
        spawn_blocking(move || Command::new(path).arg("--version").stdin(Stdio::null()).output());
    let Ok(joined) = tokio::time::timeout(TIMEOUT, run).await else {
        return Err(VersionError::Timeout(binary.to_owned()));
    };
    let output = joined?.map_err(at(binary))?;
    parse_version_output(&String::from_utf8_lossy(&output.stdout))
        .filter(|_| output.status.success())
        .ok_or_else(|| VersionError::NoVersion(binary.to_owned(), output.status))
}

/// The binary's version, if it is supported. A pod's image cannot change, so the binary is not run
/// when its version is already known.
pub async fn supported(
    known: Option<EtcdVersion>,
    binary: &Path,
) -> Result<EtcdVersion, VersionError> {
    let version = match known {
        Some(version) => version,
        None => query(binary).await?,
    };
    if version < OLDEST {
        return Err(VersionError::TooOld(version));
    }
    Ok(version)
}
