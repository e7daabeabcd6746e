//! When the controller has last confirmed the status of each EtcdCluster.
//!
//! An idle controller writes no status, so a status cannot show its own age. The controller renews
//! its Lease anyway, so an annotation of that Lease has the times, and costs no further write.

use std::collections::BTreeMap;

use etcd_operator_types::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

const REPORTS: &str = "etcd.database.coreos.com/reports";

/// The annotation of the controllers' Lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Reports {
    /// The controller that wrote the annotation. One that does not know it leaves it in place.
    pub holder: String,
    /// When each cluster was last observed for its status, in RFC 3339 format, by its name.
    pub times: BTreeMap<String, String>,
}

impl Reports {
    /// The annotation of a Lease, if it has one.
    #[must_use]
    pub fn of(lease: &Lease) -> Option<Self> {
        serde_json::from_str(lease.annotations().get(REPORTS)?).ok()
    }

    /// When a cluster's status was last confirmed.
    #[must_use]
    pub fn time_of(&self, cluster: &str) -> Option<Timestamp> {
        Timestamp::parse(self.times.get(cluster)?)
    }

    /// Sets the annotation.
    pub fn annotate(&self, lease: &mut Lease) {
        let text = serde_json::to_string(self).unwrap_or_default();
        lease.annotations_mut().insert(REPORTS.into(), text);
    }
}
