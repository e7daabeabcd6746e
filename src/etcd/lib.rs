//! A narrow etcd client, and readers of etcd's write-ahead log, database, metrics and output. Of
//! Kubernetes, this crate knows only how the API server names its keys.

pub mod client;
pub mod damage;
pub mod db;
pub mod dial;
pub mod error;
pub mod http;
pub mod log;
mod member;
pub mod metrics;
pub mod overlap;
pub mod peer;
pub mod rpc;
pub mod snapshot;
pub mod usage;
pub mod wal;
