//! The Kubernetes resources that the controller has applied for a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use etcd_operator_types::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

#[derive(Default)]
pub(crate) struct Published {
    pub(crate) endpoints: Option<Applied<Vec<String>>>,
    /// The client port and the endpoints behind the Service, and the CAs in the clients' Secret.
    pub(crate) service: Option<Applied<(u16, Vec<String>, String)>>,
    pub(crate) guards: Option<Applied<Guards>>,
    /// The image of the quorum guards. It is empty if the controller runs in no pod.
    pub(crate) guard_image: OnceLock<Option<GuardImage>>,
}

/// What was applied, and when it was last checked.
pub(crate) struct Applied<T> {
    pub(crate) value: T,
    pub(crate) at: Timestamp,
}

impl<T: PartialEq> Applied<T> {
    /// How often a resource is checked for changes by others.
    const RESYNC: Duration = Duration::from_secs(300);

    pub(crate) fn is_current(&self, wanted: &T, now: Timestamp) -> bool {
        self.value == *wanted && now.since(self.at) < Self::RESYNC
    }
}

/// The inputs of a cluster's quorum guards.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Guards {
    pub(crate) cluster: String,
    /// The nodes with a voter, and the port of its keeper's probes.
    pub(crate) nodes: BTreeMap<String, i32>,
    /// These nodes' custom taints. A guard that cannot be scheduled would count as evicted.
    pub(crate) taints: BTreeSet<String>,
    pub(crate) image: GuardImage,
    pub(crate) owners: Option<Vec<OwnerReference>>,
    /// Whether one of the nodes is cordoned, so that the existing guards must not be replaced.
    pub(crate) is_frozen: bool,
    /// Whether some of the nodes no longer have a voter, so that no guard may be evicted.
    pub(crate) is_held: bool,
    /// `spec.size`.
    pub(crate) size: i32,
}

/// The image of the controller's own pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GuardImage {
    pub(crate) image: String,
    pub(crate) pull_secrets: Vec<String>,
}
