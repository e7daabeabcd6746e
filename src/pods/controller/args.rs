//! The controller's configuration.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_operator_client::ClientOptions;
use etcd_operator_node::ca_keys::CaKeys;
pub use etcd_operator_plan::RollOutTimers;

use crate::external::AllowList;
use crate::lease::LeaseTimes;
use crate::metrics::Metrics;

/// The controller's configuration.
#[derive(Clone, Debug)]
pub struct ControllerArgs {
    /// The namespace whose objects are reconciled.
    pub namespace: String,
    /// This replica's name, as the holder of the Lease.
    pub holder: String,
    /// How to reach the API.
    pub api: ClientOptions,
    /// The keys of etcd's CAs on this replica's node.
    pub ca_keys: CaKeys,
    /// The repository of etcd's image if `spec.repository` is empty.
    pub default_repository: String,
    /// The object store locations that backups and restores may use. An empty list allows all.
    pub backup_locations: Vec<String>,
    /// Whether an EtcdBackup without recipients may begin under an empty prefix of a bucket.
    pub allows_unencrypted_backups: bool,
    /// What the backups of an external etcd may use.
    pub external: AllowList,
    /// What is reconciled.
    pub scope: Scope,
    /// The timers of the Lease.
    pub lease: LeaseTimes,
    /// How long a learner may make no progress before it is evicted.
    pub learner_timeout: Duration,
    /// How long a voter and its node must be down before another node takes its place.
    pub replace_after: Duration,
    /// How long the stages of a rollout may take.
    pub roll_out: RollOutTimers,
    /// The registry of its metrics.
    pub metrics: Metrics,
    /// The address at which those are served, if any.
    pub metrics_address: Option<SocketAddr>,
    /// Whether clusters without `spec.selfHosted` are managed too.
    pub standalone: bool,
    /// The loopback port of new relays. Without one, no relay is installed, configured or upgraded.
    pub relay_port: Option<u16>,
    /// The SHA-256 of the controller's binary, to which keepers and relays are upgraded. If it is
    /// `None`, [`crate::run`] computes it.
    pub binary: Option<String>,
}

/// What a controller reconciles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// EtcdClusters, EtcdBackups and EtcdRestores.
    #[default]
    Everything,
    /// Only the EtcdBackups of external etcds. The other kinds need not be installed.
    ExternalBackups,
}
