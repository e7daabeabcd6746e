//! The keeper's configuration.

use std::path::PathBuf;

use etcd_operator_node::contract::Paths;

use crate::clock::Timing;

/// The keeper's command-line arguments.
#[derive(Clone, Debug)]
pub struct KeeperArgs {
    /// `/var/lib/etcd-operator/<namespace>/<cluster>`, with the order, the state and the keys.
    pub dir: PathBuf,
    /// `/var/lib/etcd/<namespace>/<cluster>`, with the members' data, the archive and the marker.
    pub data: PathBuf,
    /// etcd's binary in the image.
    pub etcd: PathBuf,
    /// The loopback port for the pod's probes.
    pub probe_port: u16,
    /// The size limit of the archive, in bytes. See [`etcd_operator_node::ARCHIVE_LIMIT`].
    pub archive_limit: u64,
    /// Intervals and timeouts.
    pub timing: Timing,
}

impl KeeperArgs {
    pub(crate) fn paths(&self) -> Paths {
        Paths { dir: self.dir.clone(), data: self.data.clone() }
    }
}
