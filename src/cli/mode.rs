//! What differs between a pivoted, an adopted and a standalone cluster. A command decides the mode
//! once, from what it can see, and its other code reads the properties.

use etcd_operator_api::cluster::EtcdClusterSpec;
use etcd_operator_node::contract::{Layout, Paths, State};
use etcd_operator_node::order::is_self_hosted;
use serde_json::Value;

/// The properties of one kind of cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mode {
    /// It is the etcd of the Kubernetes cluster in which the operator runs.
    pub(crate) is_datastore: bool,
    /// `pivot` follows the installation.
    pub(crate) needs_pivot: bool,
    /// The CA is in a Secret, and the operator signs the members' certificates with it.
    pub(crate) manages_certificates: bool,
    /// The operator's pods also use their own node's API server, so their list may be incomplete.
    pub(crate) uses_local_api_server: bool,
    /// How the administrator changes etcd's version.
    pub(crate) etcd_upgraded_with: &'static str,
    /// Why `uninstall` refuses, if another command removes the operator. It follows the cluster's
    /// name.
    pub(crate) uninstall_refusal: Option<&'static str>,
}

impl Mode {
    pub(crate) const PIVOTED: Self = Self {
        is_datastore: true,
        needs_pivot: true,
        manages_certificates: true,
        uses_local_api_server: false,
        etcd_upgraded_with: "spec.version",
        uninstall_refusal: None,
    };
    pub(crate) const ADOPTED: Self = Self {
        is_datastore: true,
        needs_pivot: false,
        manages_certificates: false,
        uses_local_api_server: true,
        etcd_upgraded_with: "`kubeadm upgrade`",
        uninstall_refusal: Some("has adopted kubeadm's etcd; use etcd-operator release"),
    };
    const STANDALONE: Self = Self { is_datastore: false, needs_pivot: false, ..Self::PIVOTED };

    pub(crate) fn of_spec(spec: &EtcdClusterSpec) -> Self {
        Self::of(spec.kubeadm.as_ref(), spec.self_hosted.as_ref())
    }

    /// The mode of an EtcdCluster that this release may be unable to parse.
    pub(crate) fn of_object(cluster: &Value) -> Self {
        Self::of(cluster.pointer("/spec/kubeadm"), cluster.pointer("/spec/selfHosted"))
    }

    fn of<K, S>(kubeadm: Option<K>, self_hosted: Option<S>) -> Self {
        match (kubeadm, self_hosted) {
            (Some(_), _) => Self::ADOPTED,
            (None, Some(_)) => Self::PIVOTED,
            (None, None) => Self::STANDALONE,
        }
    }

    /// The mode according to a node's files, and to its member's client URL if that is known.
    pub(crate) fn of_node(paths: &Paths, client_url: Option<&str>) -> Self {
        match paths.layout {
            Layout::Kubeadm => Self::ADOPTED,
            Layout::PerMember if client_url.is_none_or(is_self_hosted) => Self::PIVOTED,
            Layout::PerMember => Self::STANDALONE,
        }
    }
}

/// Whether the keeper runs its node's member. In an adopted cluster, kubeadm's pod may run it.
pub(crate) fn keeper_runs_member(state: &State) -> bool {
    state.kubeadm.as_ref().is_none_or(|kubeadm| kubeadm.holds)
}
