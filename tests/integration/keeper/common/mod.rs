//! Real etcds on loopback, with TLS, under real keepers. Dropping a fixture kills its processes.

mod bed;
mod host;
mod node;

pub use bed::Bed;
pub use etcd_operator_test_etcd::ports::port;
pub use etcd_operator_test_etcd::{etcd_bin, kill, other_etcd, pki};
pub use host::{copy_dir, is_etcd, keeper_bin};
pub use node::Node;

pub use crate::wait::{PATIENCE, wait_for};
