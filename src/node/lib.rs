//! What the agent, the keeper, the relay, the controller and the `recover` command share about a node and its files. No Kubernetes here.

pub mod ask;
pub mod binary;
pub mod clock;
pub mod contract;
pub mod disk;
pub mod files;
pub mod host;
pub mod identity;
pub mod lineage;
pub mod order;
pub mod recover;
pub mod render;

/// Bound of the archive unless set otherwise: some full-size databases (etcd's quota is 2 to 8 GiB).
pub const ARCHIVE_LIMIT: u64 = 32 << 30;
