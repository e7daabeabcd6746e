//! Real etcd members on loopback, for tests. Start with [`Cluster`].
//!
//! This crate owns their addresses, their directories and the wait for a leader. A stalled machine
//! causes no election among them, unless a test asks for [`Timeouts::Real`].

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

mod cluster;
mod directories;
mod election;
pub mod http;
mod lag;
mod member;
pub mod pki;
pub mod ports;
mod programs;
mod timeouts;
pub mod wait;

pub use cluster::Cluster;
pub use directories::temp_dir;
pub use election::{Voter, elect, find_leader};
pub use lag::Lag;
pub use member::Member;
pub use programs::{etcd_bin, kill, other_etcd, tool};
pub use timeouts::Timeouts;
