//! The names of labels, annotations and objects on which several components agree.

/// The label that names the cluster of an EtcdMember, a pod or any other object.
pub const CLUSTER_LABEL: &str = "etcd.database.coreos.com/cluster";
/// The annotation with which an administrator overrides one check. Its value is the reason.
pub const OVERRULE: &str = "etcd.database.coreos.com/overrule";
/// The annotation of an EtcdCluster that names the node whose member should be the leader.
pub const LEADER: &str = "etcd.database.coreos.com/leader";
/// The annotation of an EtcdCluster that requests a defragmentation. Its value is an RFC 3339
/// time: each member that was last defragmented before it is defragmented once.
pub const DEFRAGMENT: &str = "etcd.database.coreos.com/defragment";
/// The name of the continuous EtcdBackup that a new datastore gets.
pub const DEFAULT_BACKUP: &str = "default";
/// The Secret for backups that the controller may read in every installation.
pub const DEFAULT_BACKUP_SECRET: &str = "etcd-backup";
/// The label of that EtcdBackup, which tells it from a user's of the same name.
pub const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "etcd-operator");
/// The name of the Lease that the leading controller holds.
pub const LEASE: &str = "etcd-operator";
/// The annotation of an adopted EtcdCluster with the ID of a removed member that is to be replaced.
pub const REJOIN: &str = "etcd.database.coreos.com/rejoin";
/// The DaemonSet of the agents.
pub const AGENT: &str = "etcd-operator-agent";
/// The ConfigMap with the operator's settings.
pub const CONFIG_MAP: &str = "etcd-operator";
/// The directory on a node for the operator's private keys. `kubeadm reset` erases it.
pub const KEYS_ROOT: &str = "/etc/kubernetes/pki/etcd-operator";

/// The directory in [`KEYS_ROOT`] with a node's own keys for one cluster.
#[must_use]
pub fn keys_dir(namespace: &str, cluster: &str) -> String {
    format!("{KEYS_ROOT}/{namespace}/{cluster}")
}
