//! The cluster on this node that a command works on.

use std::path::{Path, PathBuf};

use clap::Args;
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files::read;

const DATA_ROOT: &str = "/var/lib/etcd";

/// Selects the cluster and its directories on this node.
#[derive(Args)]
pub(super) struct Target {
    /// Name of the EtcdCluster.
    #[arg(long, default_value = "kube-etcd", value_name = "NAME")]
    pub(super) cluster: String,
    /// Namespace of the EtcdCluster.
    #[arg(long, default_value = "kube-system")]
    pub(super) namespace: String,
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
    pub(super) fn paths(&self) -> Paths {
        let found =
            Paths::find(&self.operator_root, &self.data_root, &self.namespace, &self.cluster);
        // On a disk that was moved, the path that its node recorded leads to this machine's data.
        if self.data_root != Path::new(DATA_ROOT) && found.kubeadm_flag().exists() {
            return found.with_kubeadm(&self.data_root);
        }
        found
    }

    pub(super) fn node_name(&self) -> String {
        self.node.clone().unwrap_or_else(host_name)
    }
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The keeper's state, or `None` if its file is missing or unusable.
pub(super) fn keeper_state(paths: &Paths) -> Option<State> {
    read(&paths.state()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_root_that_is_given_wins_over_the_one_that_an_adopted_node_recorded() {
        let root = tempfile::tempdir().unwrap();
        let paths = |data_root: &str| {
            let (cluster, namespace) = ("kube-etcd".into(), "kube-system".into());
            let (operator_root, data_root) = (root.path().into(), data_root.into());
            Target { cluster, namespace, node: None, operator_root, data_root }.paths()
        };
        std::fs::create_dir_all(paths(DATA_ROOT).dir).unwrap();
        std::fs::write(paths(DATA_ROOT).kubeadm_flag(), "/data/etcd").unwrap();
        assert_eq!(paths(DATA_ROOT).data, Path::new("/data/etcd"));
        assert_eq!(paths("/mnt/data/etcd").data, Path::new("/mnt/data/etcd"));
    }
}
