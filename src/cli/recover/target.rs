//! The cluster on this node that a command works on.

use std::path::PathBuf;

use clap::Args;
use etcd_operator_node::contract::{Paths, State};
use etcd_operator_node::files::read;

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
    #[arg(
        long,
        env = "ETCD_OPERATOR_DATA_ROOT",
        default_value = "/var/lib/etcd",
        value_name = "DIR"
    )]
    data_root: PathBuf,
}

impl Target {
    pub(super) fn paths(&self) -> Paths {
        Paths::find(&self.operator_root, &self.data_root, &self.namespace, &self.cluster)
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
