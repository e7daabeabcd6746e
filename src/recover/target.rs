//! The cluster on this node that a command works on.

use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files::read;

const DATA_ROOT: &str = "/var/lib/etcd";

/// Selects the cluster and its directories on this node.
#[derive(Args)]
pub struct Target {
    /// Name of the EtcdCluster.
    #[arg(long, default_value = "kube-etcd", value_name = "NAME")]
    pub cluster: String,
    /// Namespace of the EtcdCluster.
    #[arg(short, long, default_value = "kube-system")]
    pub namespace: String,
    /// Name of this node. Default: its host name.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Directory for the operator's state and keys.
    #[arg(
        long,
        env = "ETCD_OPERATOR_ROOT",
        default_value = "/var/lib/etcd-operator",
        value_name = "DIR"
    )]
    operator_root: PathBuf,
    /// Directory for etcd's data.
    #[arg(long, env = "ETCD_OPERATOR_DATA_ROOT", default_value = DATA_ROOT, value_name = "DIR")]
    data_root: PathBuf,
}

impl Target {
    /// The cluster's directories.
    pub fn paths(&self) -> Paths {
        let found =
            Paths::find(&self.operator_root, &self.data_root, &self.namespace, &self.cluster);
        // On a disk that was moved, the path that its node recorded leads to this machine's data.
        let is_moved = self.node.is_some() && self.data_root != Path::new(DATA_ROOT);
        if is_moved && found.kubeadm_flag().exists() {
            return found.with_kubeadm(&self.data_root);
        }
        found
    }

    /// The name of this node.
    pub fn node_name(&self) -> String {
        self.node.clone().unwrap_or_else(host_name)
    }
}

/// The name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The keeper's state, or `None` if its file is missing or unusable.
pub fn keeper_state(paths: &Paths) -> Option<State> {
    read(&paths.state()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_moved_disk_is_read_elsewhere_than_its_adopted_node_recorded() {
        let root = tempfile::tempdir().unwrap();
        let paths = |node: Option<&str>, data_root: &str| {
            let (cluster, namespace) = ("kube-etcd".into(), "kube-system".into());
            let (operator_root, data_root) = (root.path().into(), data_root.into());
            Target { cluster, namespace, node: node.map(Into::into), operator_root, data_root }
                .paths()
        };
        std::fs::create_dir_all(paths(None, DATA_ROOT).dir).unwrap();
        std::fs::write(paths(None, DATA_ROOT).kubeadm_flag(), "/data/etcd").unwrap();
        assert_eq!(paths(None, "/mnt/etcd").data, Path::new("/data/etcd"));
        assert_eq!(paths(Some("cp2"), DATA_ROOT).data, Path::new("/data/etcd"));
        assert_eq!(paths(Some("cp2"), "/mnt/etcd").data, Path::new("/mnt/etcd"));
    }
}
