//! Polls every etcd member directly, bypassing the API server.

pub mod poller;
mod wire;
