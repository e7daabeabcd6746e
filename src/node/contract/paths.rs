//! The locations of a cluster's files on a node.

use std::path::{Path, PathBuf};

/// The paths of one cluster on a node. No other code builds these paths.
#[derive(Clone, Debug)]
pub struct Paths {
    /// `/var/lib/etcd-operator/<namespace>/<cluster>`
    pub dir: PathBuf,
    /// `/var/lib/etcd/<namespace>/<cluster>`
    pub data: PathBuf,
}

impl Paths {
    /// The paths of a cluster under the two configurable roots.
    #[must_use]
    pub fn new(operator_root: &Path, data_root: &Path, namespace: &str, cluster: &str) -> Self {
        Self {
            dir: operator_root.join(namespace).join(cluster),
            data: data_root.join(namespace).join(cluster),
        }
    }

    /// The agent's order.
    #[must_use]
    pub fn order(&self) -> PathBuf {
        self.dir.join("order.json")
    }

    /// The keeper's state.
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.dir.join("state.json")
    }

    /// The request for a recovery, which needs no controller.
    #[must_use]
    pub fn recovery_request(&self) -> PathBuf {
        self.dir.join("recover.json")
    }

    /// The work directory of a recovery. It is on the data's file system, and holds no member's
    /// data.
    #[must_use]
    pub fn recovery(&self) -> PathBuf {
        self.data.join(".recovery")
    }

    /// The snapshot for [`super::Source::Snapshot`]. The writer of the request puts it there.
    #[must_use]
    pub fn snapshot_to_recover(&self, id: &str) -> PathBuf {
        self.recovery().join(format!("{id}.db"))
    }

    /// The [`super::ImageCheck`] of an image that is about to be rolled out.
    #[must_use]
    pub fn image_check(&self) -> PathBuf {
        self.dir.join("proof.json")
    }

    /// The work directory of a restore test.
    #[must_use]
    pub fn drill(&self) -> PathBuf {
        self.dir.join("drill")
    }

    /// The snapshot for a restore test. The agent writes it.
    #[must_use]
    pub fn drill_snapshot(&self, id: &str) -> PathBuf {
        self.drill().join(format!("{id}.db"))
    }

    /// The [`super::DrillReport`] of a restore test.
    #[must_use]
    pub fn drill_report(&self) -> PathBuf {
        self.drill().join("report.json")
    }

    /// The keys and certificates: `ca.crt` and `{peer,server,client}.{crt,key}`.
    #[must_use]
    pub fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// The keeper's binaries: `keeper`, `keeper.prev` and `keeper.next`.
    #[must_use]
    pub fn bin(&self) -> PathBuf {
        self.dir.join("bin")
    }

    /// The binary that the kubelet starts. The first agent copies its own binary there. After that
    /// only the keeper replaces it, with a binary that has run on this node.
    #[must_use]
    pub fn keeper(&self) -> PathBuf {
        self.bin().join("keeper")
    }

    /// The binary for the next in-place upgrade. The agent writes it.
    #[must_use]
    pub fn keeper_next(&self) -> PathBuf {
        self.bin().join("keeper.next")
    }

    /// The previous [`Paths::keeper`], for a manual rollback. The keeper writes it.
    #[must_use]
    pub fn keeper_prev(&self) -> PathBuf {
        self.bin().join("keeper.prev")
    }

    /// etcd's output, captured when the previous etcd exited soon after its start. etcd writes the
    /// file, and the keeper truncates it.
    #[must_use]
    pub fn etcd_log(&self) -> PathBuf {
        self.dir.join("etcd.log")
    }

    /// The snapshots that were taken on this node.
    #[must_use]
    pub fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// The backups that are stored on this node, in one directory per EtcdBackup.
    #[must_use]
    pub fn backups(&self) -> PathBuf {
        self.dir.join("backups")
    }

    /// A member's `--data-dir`.
    #[must_use]
    pub fn member(&self, member_name: &str) -> PathBuf {
        self.data.join(member_name)
    }

    /// The directory to which data is moved instead of being deleted. It is on the data's file
    /// system.
    #[must_use]
    pub fn archive(&self) -> PathBuf {
        self.data.join("archive")
    }

    /// The file that marks a data directory as created by the agent. An empty mount point has none.
    #[must_use]
    pub fn marker(&self) -> PathBuf {
        self.data.join(".etcd-operator")
    }
}
