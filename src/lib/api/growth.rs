//! The size of a cluster that grows with its control plane.

/// The annotation of an EtcdCluster whose size no user has chosen. Its value is the size that the
/// operator set last, so any other `spec.size` is a user's choice.
pub const GROWS_FROM: &str = "etcd.database.coreos.com/grows-from";

/// The label of a worker that may run a member. A kubelet cannot set this label.
pub const MEMBER_LABEL: &str = "node-role.kubernetes.io/etcd";
