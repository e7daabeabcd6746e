//! `etcd-operator release --local`: gives one member back to kubeadm, without the API.

use std::io;
use std::path::PathBuf;

use clap::Args;
use etcd_operator_node::contract::Paths;
use etcd_operator_node::files;
use etcd_operator_node::kubeadm::{self, MANIFEST, Manifest, ManifestError};

use crate::output::{errln, say};

/// Where the node has the cluster's files.
#[derive(Args, Debug)]
#[command(next_help_heading = "On a node")]
pub(super) struct LocalArgs {
    /// Name of the EtcdCluster
    #[arg(long, default_value = "kube-etcd", value_name = "NAME")]
    cluster: String,
    /// Namespace of the EtcdCluster
    #[arg(long, default_value = "kube-system")]
    namespace: String,
    /// The kubelet's static pod directory
    #[arg(long, default_value = "/etc/kubernetes/manifests", value_name = "DIR")]
    static_pod_path: PathBuf,
    /// Directory for the operator's state
    #[arg(long, default_value = "/var/lib/etcd-operator", value_name = "DIR")]
    operator_root: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LocalError {
    #[error("{0}: {1}")]
    Manifest(PathBuf, #[source] ManifestError),
    #[error("{0}: {1}; run this as root on the node")]
    File(PathBuf, #[source] io::Error),
    #[error("{0} does not exist; move it back, or write it with `kubeadm init phase etcd local`")]
    Missing(PathBuf),
    #[error(
        "{0} has no data, and kubeadm's pod would start an empty cluster there; mount its disk or \
         put its data back. If the data is lost, see docs/runbooks/README.md"
    )]
    NoData(PathBuf),
    #[error(
        "--data-dir in {0} is not in a hostPath volume, so kubeadm's pod would start an empty \
         cluster; make it match the volume's mountPath"
    )]
    NotOnNode(PathBuf),
}

impl LocalArgs {
    pub(super) fn release(&self) -> Result<(), LocalError> {
        let dir = self.operator_root.join(&self.namespace).join(&self.cluster);
        let (paths, file) = (Paths::of(dir, PathBuf::new()), self.static_pod_path.join(MANIFEST));
        let of_manifest = |error| LocalError::Manifest(file.clone(), error);
        let manifest = Manifest::read(&file).map_err(of_manifest)?;
        let manifest = manifest.ok_or_else(|| LocalError::Missing(file.clone()))?;
        let pods = ["etcd", "relay-etcd", "rehearsal-etcd"]
            .map(|pod| self.static_pod_path.join(format!("{pod}-{}.yaml", self.cluster)));
        if !manifest.is_stand_in() && !pods.iter().any(|pod| pod.exists()) {
            say!("kubeadm's own pod runs etcd on this node already.");
            return Ok(());
        }
        let data = manifest.data_dir().ok_or_else(|| LocalError::NotOnNode(file.clone()))?;
        if !data.join("member/wal").is_dir() {
            return Err(LocalError::NoData(data));
        }
        // The flag comes first, or the agent would undo the rest. A failure to write it is only a
        // warning, because a full disk must not block the release.
        let flag = paths.released_flag();
        if let Err(error) = files::write_text(&flag, b"") {
            errln!("Warning: {}: {error}; the agent may adopt this node again", flag.display());
        }
        if manifest.is_stand_in() {
            kubeadm::restore_original(&file, &manifest, &paths).map_err(of_manifest)?;
        }
        for pod in pods {
            let removed = files::remove_if_there(&pod).and_then(|_| files::sync_parent(&pod));
            removed.map_err(|error| LocalError::File(pod, error))?;
        }
        say!(
            "kubeadm's manifest is back, and the kubelet starts its etcd. Without an API that \
             takes about 2 min. Once the API is up, run `etcd-operator release` for the rest."
        );
        Ok(())
    }
}
