//! The API types of `etcd.database.coreos.com/v1beta2`, their validation and conditions. No IO.

pub mod backup;
pub mod boot_command;
pub mod cluster;
pub mod condition;
pub mod extra_args;
pub mod growth;
pub mod keys;
pub mod member;
pub mod quantity;
pub mod relay;
pub mod restore;
mod serde_helpers;
pub mod validate;
pub mod workers;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt as _;

pub use backup::{EtcdBackup, EtcdBackupSpec, EtcdBackupStatus};
pub use cluster::{EtcdCluster, EtcdClusterSpec, EtcdClusterStatus};
pub use member::{EtcdMember, EtcdMemberSpec, EtcdMemberStatus};
pub use restore::{EtcdRestore, EtcdRestoreSpec, EtcdRestoreStatus};

/// The CRDs, each with the name of its file under `crds/`.
#[must_use]
pub fn crds() -> Vec<(&'static str, CustomResourceDefinition)> {
    vec![
        ("etcdbackups.yaml", EtcdBackup::crd()),
        ("etcdclusters.yaml", EtcdCluster::crd()),
        ("etcdmembers.yaml", EtcdMember::crd()),
        ("etcdrestores.yaml", EtcdRestore::crd()),
    ]
}
