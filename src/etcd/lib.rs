//! A narrow client of etcd, and readers of its log and its database. No Kubernetes here.

pub mod client;
pub mod db;
pub mod dial;
pub mod error;
pub mod peer;
pub mod rpc;
pub mod snapshot;
pub mod wal;
