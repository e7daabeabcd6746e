//! The names of the static pods that an agent writes, and that `release --local` removes.

/// A kind of static pod. A node has at most one of each for a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub enum StaticPod {
    /// Runs the keeper and etcd.
    Member,
    /// Runs the relay between the node's API server and etcd.
    Relay,
    /// Tests the member's pod before an adoption.
    Rehearsal,
    /// Reads when kubeadm's certificates expire.
    Expiry,
    /// Reads the cluster's keys for a backup.
    Keys,
    /// Tests a restore.
    Drill,
    /// Checks that the node can run an image of etcd.
    ImageCheck,
}

impl StaticPod {
    /// The name in the manifest. The kubelet appends the node's name.
    #[must_use]
    pub fn name(self, cluster: &str) -> String {
        let prefix = match self {
            Self::Member => "etcd",
            Self::Relay => "relay-etcd",
            Self::Rehearsal => "rehearsal-etcd",
            Self::Expiry => "expiry-etcd",
            Self::Keys => "keys-etcd",
            Self::Drill => "drill-etcd",
            Self::ImageCheck => "proof-etcd",
        };
        format!("{prefix}-{cluster}")
    }

    /// The name of the manifest in the kubelet's static pod directory.
    #[must_use]
    pub fn file_name(self, cluster: &str) -> String {
        format!("{}.yaml", self.name(cluster))
    }
}
