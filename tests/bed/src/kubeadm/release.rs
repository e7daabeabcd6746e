//! What a kubeadm binary expects: its version, and the names of its images.

use std::path::Path;

use crate::cmd::run;
use crate::error::{Error, Result};

/// The `imageRepository` of the cluster.
pub(crate) const REPOSITORY: &str = "kube.test";

/// The names under which kubeadm looks for the bed's three images.
#[derive(Debug, Clone)]
pub struct ImageNames {
    /// The API server, the controller manager and the scheduler.
    pub control_plane: Vec<String>,
    /// etcd. The image has the minor version of its tag, and the bed's patch version.
    pub etcd: String,
    /// The sandbox.
    pub pause: String,
}

/// Such as `v1.34.3`.
pub(crate) fn version(kubeadm: &Path) -> Result<String> {
    let printed = run(&[kubeadm.as_os_str(), "version".as_ref(), "--output=short".as_ref()])?;
    Ok(printed.trim().to_owned())
}

impl ImageNames {
    pub(crate) fn of(kubeadm: &Path) -> Result<Self> {
        let listed = run(&[
            &*kubeadm.to_string_lossy(),
            "config",
            "images",
            "list",
            &format!("--image-repository={REPOSITORY}"),
            &format!("--kubernetes-version={}", version(kubeadm)?),
        ])?;
        let find = |name: &str| {
            let prefix = format!("{REPOSITORY}/{name}:");
            let found = listed.lines().find(|line| line.starts_with(&prefix)).map(str::to_owned);
            found.ok_or_else(|| Error::State(format!("kubeadm lists no image {name}")))
        };
        let control_plane = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
        Ok(Self {
            control_plane: control_plane.into_iter().map(find).collect::<Result<_>>()?,
            etcd: find("etcd")?,
            pause: find("pause")?,
        })
    }

    /// The argument of `tests/tools.sh` for that etcd.
    pub(crate) fn etcd_tool(&self) -> &'static str {
        match self.etcd.rsplit_once(':').and_then(|(_, tag)| tag.get(..4)) {
            Some("3.5.") => "etcd-3.5",
            Some("3.7.") => "etcd-3.7",
            _ => "etcd",
        }
    }
}
