//! The version of etcd that a new node gets.

use etcd_operator_types::{EtcdVersion, MinorVersion};

use super::installed_kubeadm;

/// From this version on, kubeadm runs etcd 3.7, and the API server asks it for lists in chunks. etcd
/// 3.6 builds each whole list in memory, which can get a member killed.
const KUBERNETES_WITH_ETCD_3_7: MinorVersion = MinorVersion(1, 37);
const ETCD_3_7: EtcdVersion = EtcdVersion::new(3, 7, 5);
const ETCD_3_6: EtcdVersion = EtcdVersion::new(3, 6, 18);

/// The default for this version of Kubernetes. A label such as `stable`, or no version, stands for
/// that of this node's kubeadm.
pub(super) fn default_for(kubernetes: &str) -> EtcdVersion {
    let minor = minor_of(kubernetes).or_else(|| minor_of(&installed_kubeadm::version()?));
    if minor.is_some_and(|minor| minor >= KUBERNETES_WITH_ETCD_3_7) { ETCD_3_7 } else { ETCD_3_6 }
}

/// Reads kubeadm's forms, such as `v1.38.0` and `stable-1.38`.
fn minor_of(kubernetes: &str) -> Option<MinorVersion> {
    let mut numbers = kubernetes.trim_start_matches(|c: char| !c.is_ascii_digit()).split('.');
    Some(MinorVersion(numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
