//! Real etcds on loopback, with TLS, under real keepers. Dropping a fixture kills its processes.

mod bed;
mod binaries;
mod host;
mod node;
pub mod pki;
mod plain;

pub use bed::Bed;
pub use binaries::{etcd_bin, keeper_bin, other_etcd};
pub use host::{copy_dir, is_etcd, kill, port};
pub use node::Node;
pub use plain::{Plain, plain_flags};

pub use crate::wait::{PATIENCE, wait_for};
