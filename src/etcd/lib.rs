//! A narrow etcd client, and readers of etcd's write-ahead log and database. This crate knows
//! nothing about Kubernetes.

pub mod client;
pub mod db;
pub mod dial;
pub mod error;
pub mod peer;
pub mod rpc;
pub mod snapshot;
pub mod wal;
