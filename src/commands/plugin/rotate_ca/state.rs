//! The objects from which each step follows.

use etcd_operator_api::cluster::{CaStatus, NEW_CA};
use etcd_operator_api::condition::{Condition, ConditionType};
use etcd_operator_api::member::{EtcdMember, Role};
use etcd_operator_api::{EtcdCluster, EtcdClusterStatus};
use etcd_operator_tls as tls;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;

use crate::error::KubectlError;
use crate::session::{Session, cluster_selector};

pub(super) struct State {
    pub(super) cluster: EtcdCluster,
    pub(super) secret: Secret,
    /// The EtcdMembers of the nodes that exist.
    pub(super) members: Vec<EtcdMember>,
}

impl State {
    pub(super) async fn of(session: &Session, cluster: EtcdCluster) -> Result<Self, KubectlError> {
        let secret = session.api::<Secret>().get(cluster.spec.ca_secret()).await;
        let secret = secret.map_err(|error| session.explain("secrets", error))?;
        let mut members: Vec<EtcdMember> =
            session.list(&cluster_selector(&cluster.name_any())).await?;
        members.retain(|member| member.spec.role != Role::Boot && !member.spec.node_gone);
        Ok(Self { cluster, secret, members })
    }

    /// The ID of the replacement that is in progress.
    pub(super) fn request(&self) -> Option<&str> {
        self.cluster.annotations().get(NEW_CA).map(String::as_str)
    }

    pub(super) fn status(&self) -> Option<&EtcdClusterStatus> {
        self.cluster.status.as_ref()
    }

    pub(super) fn ca(&self) -> Option<&CaStatus> {
        self.status()?.ca.as_ref()
    }

    pub(super) fn condition(&self, type_: ConditionType) -> Option<&Condition> {
        self.status()?.conditions.iter().find(|condition| condition.type_ == type_.to_string())
    }

    pub(super) fn is_true(&self, type_: ConditionType) -> bool {
        self.condition(type_).is_some_and(|condition| condition.status == "True")
    }

    /// The Secret's `tls.crt`.
    pub(super) fn bundle(&self) -> &[u8] {
        self.entry("tls.crt")
    }

    /// The IDs of the Secret's CAs, in their order.
    pub(super) fn trusted(&self) -> Vec<String> {
        tls::ca_ids(self.bundle())
    }

    pub(super) fn has_key(&self) -> bool {
        !self.entry("tls.key").trim_ascii().is_empty()
    }

    fn entry(&self, name: &str) -> &[u8] {
        let entry = self.secret.data.as_ref().and_then(|data| data.get(name));
        entry.map(|bytes| bytes.0.as_slice()).unwrap_or_default()
    }
}
