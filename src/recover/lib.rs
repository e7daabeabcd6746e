//! What `etcd-operator recover` reads and checks on a node while the Kubernetes API is down. The
//! keeper carries the recovery out.

pub mod certificates;
pub mod collect;
pub mod error;
pub mod preconditions;
pub mod report;
pub mod secret;
pub mod target;
