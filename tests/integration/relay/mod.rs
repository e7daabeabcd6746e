//! The relay's processes, between clients and real etcd members.

mod bench;
mod clients;
pub mod harness;
mod large;
mod lifecycle;
mod local;
mod overload;
mod slow;
mod socket;
mod stream_limit;
mod streams;
mod tls;
mod trust;
mod upgrades;
mod writes;
